//! Deprecated aliases for names that an earlier release exported.

#[doc(hidden)]
pub mod log {
    pub use crate::journal::{Log, Purpose, RING, Refused};
}
