//! The mounts through which the submitter has named a job's paths.

use super::JobSpec;
use crate::{data::input::links::Mounts, error::Error};

/// The property that holds the mounts as JSON, unless [`JobSpec::mountpoint`] describes them.
pub(super) const MOUNTS: &str = "plumeria.job.mounts";

impl JobSpec {
    pub(crate) fn mounts(&self) -> Result<Mounts, Error> {
        if let Some(encoded) = self.properties.get(MOUNTS) {
            let invalid = |error| Error::Spec(format!("the property {MOUNTS} is invalid: {error}"));
            return serde_json::from_str(encoded).map_err(invalid);
        }
        let mut mounts = Mounts::default();
        if !self.mountpoint.is_empty() {
            mounts.add(self.mountpoint.clone(), String::new());
        }
        Ok(mounts)
    }

    /// Makes the links in the input of `spec` mean what they mean in `mounts`.
    pub fn set_mounts(&mut self, mounts: &Mounts) {
        mounts.whole_volume().clone_into(&mut self.mountpoint);
        if !mounts.is_simple() {
            let encoded = serde_json::to_string(mounts).expect("the mounts consist of strings");
            self.properties.insert(MOUNTS.to_owned(), encoded);
        }
    }
}
