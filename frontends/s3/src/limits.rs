//! The limits of the protocol. They equal those of Amazon's service, except for the last one.

/// The size of one PUT, part or copy.
pub(crate) const MAX_PUT_BYTES: u64 = 5 << 30;
/// The size of an object that is assembled from parts.
pub(crate) const MAX_OBJECT_BYTES: u64 = 5 << 40;
/// The least size of each part but the last.
pub(crate) const MIN_PART_BYTES: u64 = 5 << 20;
/// The highest part number.
pub(crate) const MAX_PARTS: u32 = 10_000;
/// The length of a key.
pub(crate) const MAX_KEY_BYTES: usize = 1024;
/// The names and values of an object's user metadata.
pub(crate) const MAX_METADATA_BYTES: usize = 2 << 10;
/// All headers that are stored with an object, user metadata included.
pub(crate) const MAX_STORED_HEADER_BYTES: usize = 8 << 10;
/// The entries in a page of a listing, and the keys in a bulk delete.
pub(crate) const MAX_KEYS: usize = 1000;
/// The XML body of a request.
pub(crate) const MAX_XML_BYTES: usize = 4 << 20;
