//! The cache.

pub(crate) mod allocation;
pub(crate) mod evict;
pub(crate) mod file_pages;
pub(crate) mod stream;
