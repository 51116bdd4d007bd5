//! Deprecated aliases for names that an earlier release exported.

use crate::{ClusterId, Version, Versions};

#[doc(hidden)]
#[deprecated(note = "renamed to `ServerHandle`")]
pub type Serving = crate::ServerHandle;

impl ClusterId {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `random`")]
    #[must_use]
    pub fn fresh(rng: &dyn world::Rng) -> Self {
        Self::random(rng)
    }
}

impl Versions {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `contains`")]
    #[must_use]
    pub fn know(self, version: Version) -> bool {
        self.contains(version)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `explain_unsupported`")]
    #[must_use]
    pub fn refusal(self, version: Version) -> String {
        self.explain_unsupported(version)
    }
}
