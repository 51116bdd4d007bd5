//! Test support: an in-process lock service for other crates, and this crate's own test tools.

mod local;
#[cfg(test)]
mod transcripts;

pub use local::LocalLocks;
