//! The header of a metadata block: its type and version.
//!
//! A version is the pair (highest grant number of the session, per-session counter). Versions
//! therefore never decrease when a block's lock moves to another session, and a new block can be
//! written without reading the old contents.

use super::{
    Damaged,
    bytes::{get_u32, get_u64, put_u32, put_u64},
};

/// A metadata version. Replay keeps the block with the higher version.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct Version {
    /// The newest exclusive grant of the session that made the change.
    pub grant: u64,
    /// The number of changes that the session had made.
    pub counter: u64,
}

impl Version {
    /// The version of a block that was never written.
    pub const ZERO: Self = Self { grant: 0, counter: 0 };
}

/// The type of a metadata block, stored as a magic number in its first four bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u32)]
pub enum Kind {
    /// An inode, in use or freed.
    Inode = 0x504c_5501,
    /// A page of a directory.
    Directory = 0x504c_5502,
    /// A bitmap page for inodes, orphans or extents.
    Bitmap = 0x504c_5503,
    /// A page that belonged to a freed metadata extent.
    Freed = 0x504c_5504,
    /// A page with a long symlink target or extended attributes.
    Text = 0x504c_5505,
}

/// The size of a metadata block's header.
pub const HEADER_BYTES: usize = 24;

/// Reads the type and version of `block`; `None` if the block was never written.
///
/// # Errors
/// If `block` is not a metadata block.
pub fn read_header(block: &[u8]) -> Result<Option<(Kind, Version)>, Damaged> {
    if block.len() < HEADER_BYTES {
        return Err(Damaged("metadata block: too short"));
    }
    let version = Version { grant: get_u64(block, 8), counter: get_u64(block, 16) };
    let kind = match get_u32(block, 0) {
        0 if version == Version::ZERO => return Ok(None),
        n if n == Kind::Inode as u32 => Kind::Inode,
        n if n == Kind::Directory as u32 => Kind::Directory,
        n if n == Kind::Bitmap as u32 => Kind::Bitmap,
        n if n == Kind::Freed as u32 => Kind::Freed,
        n if n == Kind::Text as u32 => Kind::Text,
        _ => return Err(Damaged("metadata block: unknown block type")),
    };
    Ok(Some((kind, version)))
}

/// The version of `block`; [`Version::ZERO`] if it was never written.
///
/// # Errors
/// If `block` is not a metadata block.
pub fn version_of(block: &[u8]) -> Result<Version, Damaged> {
    Ok(read_header(block)?.map_or(Version::ZERO, |(_, version)| version))
}

/// Writes the header of a metadata block.
///
/// # Panics
/// If `block` is shorter than [`HEADER_BYTES`].
pub fn write_header(block: &mut [u8], kind: Kind, version: Version) {
    put_u32(block, 0, kind as u32);
    put_u32(block, 4, 0);
    put_u64(block, 8, version.grant);
    put_u64(block, 16, version.counter);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_order_by_grant_first() {
        let old = Version { grant: 1, counter: 900 };
        let new = Version { grant: 2, counter: 3 };
        assert!(Version::ZERO < old && old < new);
    }

    #[test]
    fn block_header_round_trip() {
        let mut block = [0; 512];
        assert_eq!(read_header(&block), Ok(None));
        let version = Version { grant: 7, counter: 9 };
        write_header(&mut block, Kind::Directory, version);
        assert_eq!(read_header(&block), Ok(Some((Kind::Directory, version))));
        block[0] ^= 0xff;
        assert!(read_header(&block).is_err() && read_header(&block[..9]).is_err());
    }
}
