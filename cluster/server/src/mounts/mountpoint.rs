//! Checks a mount point before mounting, and removes a dead mount from it.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use client::failure::{Failure, Kind, OrFail as _, Outcome};
use fuse::Mounted;
use runtime::control;

/// A dead connection fails at once. The timeout covers a killed daemon that is still exiting.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the canonical mount point if a mount can be made there. `needed` is the data directory
/// or configuration file of the cluster, which the mount must not hide.
///
/// A dead Plumeria mount passes and stays in place until the new one is made: while the daemon
/// connects to the cluster, programs get errors instead of writing to the directory underneath.
pub fn check(path: &Path, needed: &Path) -> Outcome<PathBuf> {
    if let Some(dead) = dead_mount(path)? {
        return Ok(dead.path);
    }
    let mountpoint = fuse::check(path, true).map_err(|error| {
        let kind = match error {
            fuse::Error::NoFuse | fuse::Error::DeviceDenied(_) | fuse::Error::Io { .. } => {
                Kind::Failed
            }
            _ => Kind::Usage,
        };
        Failure::from_error(kind, error)
    })?;
    let shown = mountpoint.display();
    if resolve_existing_part(needed).starts_with(&mountpoint) {
        return Err(Failure::usage(format!(
            "a mount on {shown} would hide {}, which the mount needs: choose another mount point",
            needed.display()
        )));
    }
    if mountpoint.join("plumeria.toml").is_file() && mountpoint.join("lock").is_file() {
        return Err(Failure::usage(format!(
            "the mount point {shown} is a Plumeria data directory: are the arguments swapped?"
        )));
    }
    Ok(mountpoint)
}

/// Logs a warning if a mount on `mountpoint` would hide files.
pub fn warn_if_not_empty(mountpoint: &Path) {
    if mountpoint.read_dir().is_ok_and(|mut entries| matches!(entries.next(), Some(Ok(_)))) {
        tracing::warn!(
            ?mountpoint,
            "the mount point is not empty; its files are hidden until it is unmounted"
        );
    }
}

/// Detaches the Plumeria mounts on `mountpoint` whose daemons are gone.
pub(crate) fn remove_dead_mounts(mountpoint: &Path) -> Outcome {
    while let Some(dead) = dead_mount(mountpoint)? {
        tracing::warn!(?mountpoint, "replacing a dead mount");
        unmount_exactly(&dead, true).or_fail(Kind::Failed, || {
            format!("cannot remove the dead mount on {}", mountpoint.display())
        })?;
    }
    Ok(())
}

/// Unmounts `mounted` if it is still the topmost mount on its path. If another process removed it
/// first, a file system underneath it must stay.
pub fn unmount_exactly(mounted: &Mounted, detach: bool) -> Result<(), fuse::Error> {
    if fuse::mounted(&mounted.path)?.as_ref() != Some(mounted) {
        return Ok(());
    }
    fuse::unmount(&mounted.path, detach)
}

/// The topmost mount on `path`, if it is a Plumeria mount.
pub fn plumeria_mount(path: &Path) -> Outcome<Option<Mounted>> {
    let found = fuse::mounted(path).or_fail(Kind::Failed, || "cannot list the mounts".into())?;
    Ok(found.filter(Mounted::is_plumeria))
}

fn dead_mount(path: &Path) -> Outcome<Option<Mounted>> {
    let is_dead =
        |found: &Mounted| control::daemon(&found.path, PROBE_TIMEOUT) == Err(control::Error::Dead);
    Ok(plumeria_mount(path)?.filter(is_dead))
}

/// `path`, absolute, with symbolic links resolved as far as the path exists.
fn resolve_existing_part(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let resolve = |base: &Path| Some(base.canonicalize().ok()?.join(path.strip_prefix(base).ok()?));
    path.ancestors().find_map(resolve).unwrap_or_else(|| path.clone())
}
