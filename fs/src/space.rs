//! Disk space: allocation of inodes and extents (`alloc`), space grants from the volume map
//! (`grant`), the holes of sparse files (`holes`), freeing (`reclaim`), and counting (`census`).

mod alloc;
pub(crate) mod census;
mod holes;
