//! Virtual extended attributes through which tools reach the daemon of a mount.
//!
//! The kernel forwards `getxattr` of a `system.` name without a permission check, so a request on
//! the mount point needs no cluster lock and works across network and PID namespaces. The
//! attributes exist on every file and are never listed.

use crate::{
    ExtentInfo, FileLayout, InodeNo,
    quota::{Limits, Quota},
};

/// The common prefix of the names below.
pub const PREFIX: &[u8] = b"system.plumeria.";

/// Reading this attribute writes back everything the mount has changed. The value is empty.
/// `ESHUTDOWN` means that unwritten changes were lost since the last such read; after any other
/// error the changes are still in the daemon's cache.
pub const SYNC: &str = "system.plumeria.sync";

/// The value is the daemon's description of itself.
pub const DAEMON: &str = "system.plumeria.daemon";

/// The value says, as JSON, whether the mount can serve and which files have lost changes. Only the
/// root of the mount names those files.
pub const STATE: &str = "system.plumeria.state";

/// The value is the current path, within the volume, of the directory that is mounted. A mount of a
/// snapshot fails with `EROFS`.
pub const ROOT: &str = "system.plumeria.root";

/// As [`ROOT`], for the directory that has the attribute. Other files fail with `ENOTDIR`.
pub const PATH: &str = "system.plumeria.path";

/// The value is the lag of a read replica in seconds, as decimal text. Other mounts do not have this
/// attribute.
pub const LAG: &str = "system.plumeria.lag";

/// The value says where the file is stored; see [`decode_layout`]. Reading it takes the file's lock
/// in shared mode.
pub const LAYOUT: &str = "system.plumeria.layout";

/// The value describes the quota that the file is charged to; see [`decode_quota`]. It is empty if
/// there is none. Reading it makes every mount publish its usage.
pub const QUOTA: &str = "system.plumeria.quota";

/// Stands for an absent limit in the value of [`QUOTA`].
const NO_LIMIT: &str = "none";

/// Words between spaces: the directory's inode, the used bytes and their limit, the used inodes and
/// their limit, whether the quota is complete, and `path`, which may be empty or contain spaces.
#[must_use]
pub fn encode_quota(quota: &Quota, path: &str) -> String {
    let Quota { root, limits, used_bytes, used_inodes, is_complete } = quota;
    let [bytes, inodes] = [limits.bytes, limits.inodes]
        .map(|limit| limit.map_or_else(|| NO_LIMIT.to_owned(), |limit| limit.to_string()));
    format!("{} {used_bytes} {bytes} {used_inodes} {inodes} {is_complete} {path}", root.0)
}

/// Decodes a value of [`QUOTA`] into the quota and the path of its directory, if that is known.
#[must_use]
pub fn decode_quota(value: &[u8]) -> Option<(Quota, Option<String>)> {
    let words: Vec<&str> = str::from_utf8(value).ok()?.splitn(7, ' ').collect();
    let [root, used_bytes, bytes, used_inodes, inodes, is_complete, path] = words[..] else {
        return None;
    };
    let limit =
        |word: &str| if word == NO_LIMIT { Some(None) } else { word.parse().ok().map(Some) };
    let quota = Quota {
        root: InodeNo(root.parse().ok()?),
        limits: Limits { bytes: limit(bytes)?, inodes: limit(inodes)? },
        used_bytes: used_bytes.parse().ok()?,
        used_inodes: used_inodes.parse().ok()?,
        is_complete: is_complete.parse().ok()?,
    };
    Some((quota, (!path.is_empty()).then(|| path.to_owned())))
}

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

/// An attribute with an empty value. A directory has it only while it [is saved](crate::Fs::is_saved).
pub const SAVED: &str = "system.plumeria.saved";

/// As [`SYNC`], but a loss stays unreported, because the caller may have stopped waiting.
pub const WRITE_BACK: &str = "system.plumeria.write_back";

/// Reading this attribute acknowledges the loss that [`WRITE_BACK`] has returned. It never waits.
pub const ACKNOWLEDGE_LOSS: &str = "system.plumeria.acknowledge_loss";
