//! The journal of a mount.

mod commit;
mod inline;
pub(crate) mod recover;
pub(crate) mod ring;

pub use self::ring::{AppendError, Journal, Purpose, RING_BYTES};
