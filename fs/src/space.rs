//! Disk space: allocation of inodes and extents (`alloc`), the holes of sparse files (`holes`), and
//! counting (`census`). `orphans` and `dirty_segments` find space that no mount will free.

pub(crate) mod alloc;
pub(crate) mod census;
pub mod dirty_segments;
mod holes;
pub mod orphans;
pub(crate) mod state;
