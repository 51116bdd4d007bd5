//! Finds Plumeria mounts in the kernel's mount table.

use std::{
    ffi::OsString,
    os::unix::ffi::{OsStrExt as _, OsStringExt as _},
    path::{Path, PathBuf},
};

use world::mount_table::{MOUNTINFO, Mounted, rows};

use crate::failure::{Kind, OrFail as _, Outcome};

/// A Plumeria mount on this machine.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MountEntry {
    /// The mount point.
    pub mountpoint: PathBuf,
    /// The client configuration file of its cluster, and `#NAME` if a volume was named.
    pub source: PathBuf,
}

/// All Plumeria mounts, in the order of the mount table.
pub fn all() -> Outcome<Vec<MountEntry>> {
    let rows = rows().or_fail(Kind::Failed, || format!("cannot list the mounts in {MOUNTINFO}"))?;
    let mounts = rows.into_iter().map(|row| row.mounted).filter(Mounted::is_plumeria);
    Ok(mounts
        .map(|entry| MountEntry { mountpoint: entry.path, source: decode_source(&entry.source) })
        .collect())
}

/// The innermost Plumeria mount that contains `path`, which must be canonical.
pub fn containing(path: &Path) -> Outcome<Option<MountEntry>> {
    let candidates = all()?.into_iter().filter(|mount| path.starts_with(&mount.mountpoint));
    Ok(candidates.max_by_key(|mount| mount.mountpoint.components().count()))
}

/// The source string of a mount whose configuration file is `path`. A source must be text, so a
/// path that is not UTF-8 is percent-encoded.
pub fn encode_source(path: &Path) -> String {
    if let Some(text) = path.to_str() {
        return text.to_owned();
    }
    let encode = |byte: &u8| match byte {
        b'%' | 0x80.. => format!("%{byte:02X}"),
        _ => char::from(*byte).to_string(),
    };
    path.as_os_str().as_bytes().iter().map(encode).collect()
}

/// Reverses [`encode_source`].
fn decode_source(source: &str) -> PathBuf {
    let mut parts = source.split('%');
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        let byte = part.get(..2).and_then(|digits| u8::from_str_radix(digits, 16).ok());
        let Some(byte) = byte else { return source.into() };
        bytes.push(byte);
        bytes.extend_from_slice(&part.as_bytes()[2..]);
    }
    // Only paths that are not UTF-8 were encoded, but a UTF-8 path may contain `%FF` literally.
    let is_encoded = std::str::from_utf8(&bytes).is_err() && !Path::new(source).exists();
    if is_encoded { OsString::from_vec(bytes).into() } else { source.into() }
}
