//! Job input: finding files, planning splits, reading them, and parsing records.

pub(crate) mod bzip2;
pub(crate) mod glob;
mod links;
pub(crate) mod plan;
pub(crate) mod read;
pub(crate) mod record;
