//! Job input: finding files, planning splits, decoding them, and parsing records.

pub(crate) mod bzip2;
pub(crate) mod checksums;
pub(crate) mod csv;
mod decode;
pub(crate) mod detect;
pub(crate) mod find;
pub(crate) mod glob;
pub(crate) mod limit;
pub(crate) mod links;
pub(crate) mod nline;
pub(crate) mod options;
pub(crate) mod plan;
pub(crate) mod probe;
pub(crate) mod read;
pub(crate) mod record;
pub(crate) mod scan;
pub(crate) mod text;
mod utf16;
pub(crate) mod version;
