//! The data layer: file access, compression, input splits and records, the shuffle formats and
//! counters.

pub(crate) mod codec;
pub(crate) mod counters;
pub(crate) mod files;
pub(crate) mod input;
pub(crate) mod shuffle;
