//! Which of the kernel's mounts are ours, and which one holds a path.

use std::{
    ffi::OsString,
    os::unix::ffi::{OsStrExt as _, OsStringExt as _},
    path::{Path, PathBuf},
};

use crate::failure::{Kind, OrFail as _, Outcome};

/// A mount of Plumeria on this machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Ours {
    /// Where.
    pub(crate) mountpoint: PathBuf,
    /// The client configuration file of its cluster.
    pub(crate) source: PathBuf,
}

/// All mounts of Plumeria, in the order of the kernel's table.
pub(crate) fn all() -> Outcome<Vec<Ours>> {
    let all = fuse::mounts().or_fail(Kind::Failed, || "cannot list the mounts".into())?;
    let ours = all.into_iter().filter(fuse::Mounted::is_plumeria);
    Ok(ours.map(|one| Ours { mountpoint: one.path, source: decode_source(&one.source) }).collect())
}

/// The innermost mount of ours that holds `path` (absolute, without links).
pub(crate) fn holding(path: &Path) -> Outcome<Option<Ours>> {
    let holders = all()?.into_iter().filter(|ours| path.starts_with(&ours.mountpoint));
    Ok(holders.max_by_key(|ours| ours.mountpoint.components().count()))
}

/// The source string of a mount whose configuration file is `path`. A source must be text, so a
/// path that is not UTF-8 is percent-encoded.
pub(crate) fn encode_source(path: &Path) -> String {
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
