//! Test support: an in-process lock service for other crates, and this crate's own test tools.

#[cfg(test)]
pub(crate) mod clock;
mod local;
#[cfg(test)]
mod transcripts;

pub use local::LocalLocks;
