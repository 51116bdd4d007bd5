//! Deprecated aliases for names that release 0.1.0 exported.

#[doc(hidden)]
pub mod local {
    pub use crate::testing::LocalLocks;
}
