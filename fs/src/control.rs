//! Virtual extended attributes through which tools reach the daemon of a mount.
//!
//! The kernel forwards `getxattr` of a `system.` name without a permission check, so a request on
//! the mount point needs no cluster lock and works across network and PID namespaces. The
//! attributes exist on every file and are never listed.

use crate::{ExtentInfo, FileLayout};

/// The common prefix of the names below.
pub const PREFIX: &[u8] = b"system.plumeria.";

/// Reading this attribute writes back everything the mount has changed. The value is empty.
/// `ESHUTDOWN` means that unwritten changes were lost since the last such read; after any other
/// error the changes are still in the daemon's cache.
pub const SYNC: &str = "system.plumeria.sync";

/// The value is the daemon's description of itself.
pub const DAEMON: &str = "system.plumeria.daemon";

/// The value is the current path, within the volume, of the directory that is mounted. A mount of
/// the whole volume does not have this attribute, and a mount of a snapshot fails with `EROFS`.
pub const SUBDIR: &str = "system.plumeria.subdir";

/// The value is the lag of a read replica in seconds, as decimal text. Other mounts do not have this
/// attribute.
pub const LAG: &str = "system.plumeria.lag";

/// The value says where the file is stored; see [`decode_layout`]. Reading it takes the file's lock
/// in shared mode.
pub const LAYOUT: &str = "system.plumeria.layout";

/// Decimal numbers between spaces: the dirty bytes, then the offset, length and address of each
/// extent.
#[must_use]
pub fn encode_layout(layout: &FileLayout) -> String {
    let extents = layout.extents.iter().flat_map(|it| [it.offset, it.length, it.address]);
    let numbers = std::iter::once(layout.dirty_bytes).chain(extents);
    numbers.map(|number| number.to_string()).collect::<Vec<_>>().join(" ")
}

/// Decodes the value of [`LAYOUT`].
#[must_use]
pub fn decode_layout(value: &[u8]) -> Option<FileLayout> {
    let numbers = str::from_utf8(value).ok()?.split(' ').map(|word| word.parse().ok());
    let numbers: Vec<u64> = numbers.collect::<Option<_>>()?;
    let (dirty_bytes, rest) = numbers.split_first()?;
    let (extents, []) = rest.as_chunks() else { return None };
    let extent = |&[offset, length, address]: &[u64; 3]| ExtentInfo { offset, length, address };
    Some(FileLayout { extents: extents.iter().map(extent).collect(), dirty_bytes: *dirty_bytes })
}
