//! Deprecated aliases for names that an earlier release exported.
//!
//! Renamed trait methods keep their aliases in the trait. Where an implementation may override the
//! old name, the new method defaults to the old one, and the real implementation defines both.

use crate::World;

#[doc(hidden)]
pub use crate::rng::Rng as Dice;

#[doc(hidden)]
#[deprecated(note = "renamed to `Metadata`")]
pub type Look = crate::Metadata;

#[doc(hidden)]
pub use crate::FileKind as What;

#[doc(hidden)]
pub mod dice {
    pub use crate::rng::Rng as Dice;
}

pub(crate) mod task_aliases {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `DedicatedWork`")]
    pub type Apart = crate::task::DedicatedWork;
}

impl World {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `fault_point`")]
    pub async fn pass(&self, point: &'static str) {
        self.fault_point(point).await;
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `run_user_code`")]
    pub async fn foreign<T, F>(&self, work: F) -> Result<T, &'static str>
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        self.run_user_code(work).await
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `spawn_dedicated`")]
    pub fn apart<F, R>(&self, name: &'static str, make: F)
    where
        F: FnOnce(Self) -> R + Send + 'static,
        R: Future<Output = ()> + Send + 'static,
    {
        self.spawn_dedicated(name, make);
    }
}
