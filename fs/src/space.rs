//! Disk space: allocation of inodes and extents, space grants from the volume map, and reclaim.

mod alloc;
pub(crate) mod census;
mod grant;
mod reap;
