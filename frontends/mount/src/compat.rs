//! Deprecated aliases for renamed items.

use std::sync::Arc;

use fs::Fs;

use crate::{Mount, Stats};

#[doc(hidden)]
#[deprecated(note = "renamed to `Stats`")]
pub type Numbers = Stats;

#[doc(hidden)]
pub use crate::Restriction as Without;

impl Mount {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `replace_fs`")]
    pub async fn go_on(&self, next: Arc<Fs>) -> Result<(), fs::Error> {
        self.replace_fs(next).await
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `stats`")]
    #[must_use]
    pub fn numbers(&self) -> Stats {
        self.stats()
    }
}
