//! Disk space: allocation of inodes and extents (`alloc`), the holes of sparse files (`holes`), and
//! counting (`census`).

pub(crate) mod alloc;
pub(crate) mod census;
mod holes;
pub(crate) mod state;
