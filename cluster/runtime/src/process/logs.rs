//! Chooses the log file of a background mount. The pid file is next to the log.

use std::{
    fs::DirBuilder,
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _},
    path::{Path, PathBuf},
};

use client::failure::{Failure, Kind, Outcome};
use rustix::{
    fs::{Access, access},
    process::geteuid,
};

use super::launch;
use crate::log_file;

/// Keeps the log's name within the limit of 255 bytes.
const MAX_NAME_CHARS: usize = 56;

/// A writable log for a mount on `mountpoint`: next to the configuration file `source` if
/// possible, otherwise in the first usable fallback directory.
pub fn for_mount(source: &Path, mountpoint: &Path) -> Outcome<PathBuf> {
    let name = mountpoint.file_name().map_or("root".into(), |name| name.to_string_lossy());
    let name = format!("mount-{}", name.chars().take(MAX_NAME_CHARS).collect::<String>());
    let usable = |dir: &Path| {
        access(dir, Access::WRITE_OK).ok()?;
        let log = launch::unused_log(dir, &name);
        close_earlier_logs(dir);
        log_file::open(&log).ok().map(|_| log)
    };
    let beside = source.parent().and_then(usable);
    let elsewhere =
        || fallbacks().iter().filter(|dir| ensure_private_dir(dir)).find_map(|dir| usable(dir));
    beside.or_else(elsewhere).ok_or_else(|| {
        Failure::new(
            Kind::Failed,
            "no writable directory for the mount's log: set XDG_STATE_HOME, or mount without --detach",
        )
    })
}

/// Makes the logs of all mounts in `dir` private.
fn close_earlier_logs(dir: &Path) {
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let name = name.as_encoded_bytes();
        if name.starts_with(b"mount-") && (name.ends_with(b".log") || name.ends_with(b".log.1")) {
            log_file::make_private(&entry.path());
        }
    }
}

/// The directories for logs that cannot be beside the configuration file.
pub fn fallbacks() -> Vec<PathBuf> {
    let variable =
        |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let defaults = if geteuid().is_root() {
        [Some("/var/log".into()), Some("/run".into())]
    } else {
        [variable("HOME").map(|home| home.join(".local/state")), variable("XDG_RUNTIME_DIR")]
    };
    let bases = std::iter::once(variable("XDG_STATE_HOME")).chain(defaults).flatten();
    let temporary = std::env::temp_dir().join(format!("plumeria-{}", geteuid().as_raw()));
    bases.map(|base| base.join("plumeria")).chain([temporary]).collect()
}

/// Creates `dir` if needed. Returns whether this user owns it and others cannot write to it.
pub fn ensure_private_dir(dir: &Path) -> bool {
    let _ = DirBuilder::new().recursive(true).mode(0o700).create(dir);
    dir.symlink_metadata().is_ok_and(|found| {
        found.is_dir() && found.uid() == geteuid().as_raw() && found.mode() & 0o002 == 0
    })
}
