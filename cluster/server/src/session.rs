//! The sessions of commands that work on a volume without a mount.

pub mod backup_source;
pub(crate) mod export;
pub mod reader;
pub mod snapshots;
pub mod writer_lock;
