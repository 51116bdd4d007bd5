//! The volume of a job. Like the formats, it is stored among the job's properties.

use wire::rights::MAIN_VOLUME;

use super::JobSpec;

/// The name of the volume. Without it, the job uses the main one.
const VOLUME: &str = "plumeria.job.volume";

impl JobSpec {
    /// Makes the paths of the job refer to the volume `name`. Only workers of that volume run it.
    #[must_use]
    pub fn with_volume(mut self, name: &str) -> Self {
        self.properties.insert(VOLUME.to_owned(), name.to_owned());
        self
    }

    /// The volume that was given to [`Self::with_volume`].
    #[must_use]
    pub fn given_volume(&self) -> Option<&str> {
        self.properties.get(VOLUME).map(String::as_str)
    }

    /// The name of the volume that the job's paths refer to.
    pub(crate) fn volume(&self) -> &str {
        self.given_volume().unwrap_or(MAIN_VOLUME)
    }
}
