//! How mounts share an inode without moving its lock for each access.

mod appends;
mod loans;
pub(crate) mod message;
mod peer;
