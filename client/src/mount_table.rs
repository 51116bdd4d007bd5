//! Finds Plumeria mounts in the kernel's mount table, and the volumes that they show.

use std::{
    ffi::{OsStr, OsString},
    os::unix::ffi::{OsStrExt as _, OsStringExt as _},
    path::{Path, PathBuf},
    time::Duration,
};

use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use wire::{auth::check_volume_name, rights::MAIN_VOLUME};
use world::mount_table::{MOUNTINFO, Row};

use crate::failure::{Failure, Kind, OrFail as _, Outcome};

/// How long a daemon gets to name its volume.
const ORIGIN_TIMEOUT: Duration = Duration::from_secs(5);
/// The kernel's limit on the value of an extended attribute.
const MAX_VALUE_BYTES: usize = 64 << 10;

/// A Plumeria mount on this machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MountEntry {
    /// The mount point.
    pub mountpoint: PathBuf,
    /// Whether this is a bind mount of a part of another mount.
    pub is_partial: bool,
    /// The source in the table. For a mount from fstab it need not name the volume.
    source: PathBuf,
}

/// What a mount shows: a volume of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// See [`encode_source`].
    config: String,
    /// The name of the volume.
    pub volume: String,
}

impl Origin {
    /// The volume `volume` of the cluster whose client configuration file is `config`.
    pub fn new(config: &Path, volume: &str) -> Self {
        Self { config: encode_source(config), volume: volume.to_owned() }
    }

    /// What a source of the form `PATH` or `PATH#VOLUME` says by itself.
    pub fn of_source(source: &Path) -> Self {
        let (config, volume) = split_volume(source);
        Self::new(config, volume.unwrap_or(MAIN_VOLUME))
    }

    /// The client configuration file, or the directory that has it.
    pub fn config(&self) -> PathBuf {
        decode_source(&self.config)
    }
}

impl MountEntry {
    /// The cluster and the volume. Unless the source names the volume, this asks the daemon.
    pub fn origin(&self) -> Outcome<Origin> {
        #[derive(Deserialize)]
        struct Description {
            origin: Origin,
        }
        let of_source = Origin::of_source(&self.source);
        if split_volume(&self.source).1.is_some() {
            return Ok(of_source);
        }
        match read_attribute(&self.mountpoint, fs::control::DAEMON, ORIGIN_TIMEOUT) {
            Some(Ok(value)) => {
                Ok(serde_json::from_slice::<Description>(&value).map_or(of_source, |it| it.origin))
            }
            Some(Err(_)) | None => Err(Failure::new(
                Kind::Failed,
                format!(
                    "the daemon of {} does not answer, so its volume is unknown: pass {} instead",
                    self.mountpoint.display(),
                    self.source.display()
                ),
            )),
        }
    }

    /// The client configuration file or its directory, without a request to the daemon.
    pub(crate) fn config(&self) -> &Path {
        split_volume(&self.source).0
    }
}

/// Reads an extended attribute. Returns `None` if the mount does not answer within `timeout`.
pub fn read_attribute(
    path: &Path,
    name: &'static str,
    timeout: Duration,
) -> Option<Result<Vec<u8>, Errno>> {
    let path = path.to_owned();
    with_timeout(timeout, move || {
        let mut value = vec![0; MAX_VALUE_BYTES];
        let length = rustix::fs::getxattr(&path, name, &mut value[..])?;
        value.truncate(length);
        Ok(value)
    })
}

/// Runs a call that may block on a mount. After `timeout` its thread is abandoned; the kernel
/// interrupts the call when this process exits.
#[expect(clippy::disallowed_methods, reason = "mounts exist only outside any simulation")]
pub fn with_timeout<T: Send + 'static>(
    timeout: Duration,
    call: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let (sender, receiver) = std::sync::mpsc::sync_channel(1);
    std::thread::spawn(move || drop(sender.send(call())));
    receiver.recv_timeout(timeout).ok()
}

/// Removes `#NAME` from the end of `path`, unless a file of that name exists.
pub(crate) fn split_volume(path: &Path) -> (&Path, Option<&str>) {
    let bytes = path.as_os_str().as_bytes();
    let split = bytes.iter().rposition(|byte| *byte == b'#').and_then(|at| {
        let name =
            str::from_utf8(&bytes[at + 1..]).ok().filter(|it| check_volume_name(it).is_ok())?;
        let before = Path::new(OsStr::from_bytes(&bytes[..at]));
        (!path.exists()).then_some((before, Some(name)))
    });
    split.unwrap_or((path, None))
}

/// All Plumeria mounts, in the order of the mount table.
pub fn all() -> Outcome<Vec<MountEntry>> {
    Ok(rows()?.iter().filter_map(entry).collect())
}

/// The Plumeria mount that contains `path`, which must be canonical. `None` if another file system
/// covers that part of the mount.
pub fn containing(path: &Path) -> Outcome<Option<MountEntry>> {
    let mut rows = rows()?;
    rows.retain(|row| path.starts_with(&row.mounted.path));
    let parent_of = |row: &Row| rows.iter().find(|it| it.id == row.parent && it.id != row.id);
    // Like the kernel, this enters the first mount on the way, which covers those further down.
    let enter = |from: Option<&Row>| {
        let children = rows.iter().filter(|row| parent_of(row) == from);
        children.min_by_key(|row| row.mounted.path.as_os_str().len())
    };
    let entered = std::iter::successors(enter(None), |row| enter(Some(row)));
    Ok(entered.take(rows.len()).last().and_then(entry))
}

fn rows() -> Outcome<Vec<Row>> {
    let cannot = || format!("cannot list the mounts in {MOUNTINFO}");
    world::mount_table::rows().or_fail(Kind::Failed, cannot)
}

fn entry(row: &Row) -> Option<MountEntry> {
    row.mounted.is_plumeria().then(|| MountEntry {
        mountpoint: row.mounted.path.clone(),
        is_partial: row.is_partial,
        source: decode_source(&row.mounted.source),
    })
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
