//! The sessions of commands that work on a volume without a mount.

pub mod export;
pub mod reader;
pub mod snapshots;
pub mod writer_lock;
