//! Persistent state: the Raft log that all groups of a process share, and each group's checkpoints.

pub(crate) mod checkpoint;
pub(crate) mod log;
