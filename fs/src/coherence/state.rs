//! What a mount keeps about open files and advisory locks.

pub(crate) mod advisory;
pub(crate) mod mappable_pages;
pub(crate) mod open_files;
