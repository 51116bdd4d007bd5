//! Checks a mount point before mounting, and prepares the replacement of a dead or failed mount.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use client::failure::{Failure, Kind, OrFail as _, Outcome};
use fuse::Mounted;
use runtime::{control, mount_state::Condition};
use world::World;

/// A dead connection fails at once. The timeout covers a killed daemon that is still exiting.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the canonical mount point if a mount can be made there. `needed` is the data directory
/// or configuration file of the cluster, which the mount must not hide.
///
/// A dead or failed Plumeria mount passes and stays in place until the new one is made: while the
/// daemon connects to the cluster, programs get errors instead of writing to the directory underneath.
pub fn check(path: &Path, needed: &Path) -> Outcome<PathBuf> {
    if let Some(existing) = plumeria_mount(path)? {
        match probe(&existing) {
            Err(control::Error::Dead) | Ok(Condition::Failed { .. }) => return Ok(existing.path),
            Ok(Condition::Waiting { cause, .. }) => {
                return Err(Failure::usage(format!(
                    "{} is already mounted, and waits for {cause}; it continues by itself, and \
                     `plumeria umount --force` detaches it",
                    existing.path.display()
                )));
            }
            _ => {}
        }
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

/// Leaves at most one dead Plumeria mount on `mountpoint`, which the new mount replaces. Ends the
/// daemon of a failed mount. With `drop_cache`, lets the superblock of the dead mount go at once.
pub(crate) fn prepare(world: &World, mountpoint: &Path, drop_cache: bool) -> Outcome {
    let cannot = || format!("cannot remove the old mount on {}", mountpoint.display());
    if plumeria_mount(mountpoint)?.is_some()
        && let Ok(state) = control::state(mountpoint, PROBE_TIMEOUT)
        && state.condition.has_failed()
    {
        fuse::abort(mountpoint).or_fail(Kind::Failed, cannot)?;
    }
    while let Some(dead) = dead_mount(mountpoint)? {
        tracing::warn!(?mountpoint, "replacing a dead mount");
        let covers_directory = |below: &Mounted| below.is_plumeria() || fuse::is_placeholder(below);
        if !mounts_on(&dead.path)?.iter().rev().nth(1).is_some_and(covers_directory) {
            if drop_cache && let Err(error) = fuse::renew_dead_mount(world, &dead) {
                tracing::debug!(%error, "cannot drop the cache of the dead mount");
            }
            break;
        }
        unmount_exactly(&dead, true).or_fail(Kind::Failed, cannot)?;
    }
    Ok(())
}

/// Covers `path` with a placeholder, which later mounts cover in turn. While none does, calls fail
/// instead of reaching the directory. Does nothing if `path` has a placeholder or a live mount.
pub fn add_placeholder(world: &World, path: &Path) -> Outcome {
    let top = fuse::mounted(path).or_fail(Kind::Failed, || "cannot list the mounts".into())?;
    let path = match top {
        Some(top) if mounts_on(&top.path)?.iter().any(fuse::is_placeholder) => return Ok(()),
        Some(top) if top.is_plumeria() && dead_mount(path)?.is_none() => return Ok(()),
        Some(top) => top.path,
        None => fuse::check(path, true).map_err(|error| Failure::from_error(Kind::Usage, error))?,
    };
    fuse::mount_placeholder(world, &path).map_err(|error| Failure::from_error(Kind::Failed, error))
}

/// Removes the placeholder from `path`, unless a mount covers it.
pub fn remove_placeholder(path: &Path) -> Outcome {
    let cannot = || format!("cannot remove the placeholder from {}", path.display());
    match fuse::mounted(path).or_fail(Kind::Failed, cannot)?.filter(fuse::is_placeholder) {
        Some(placeholder) => unmount_exactly(&placeholder, true).or_fail(Kind::Failed, cannot),
        None => Ok(()),
    }
}

/// The mounts on the canonical `path`, from the bottom to the top.
fn mounts_on(path: &Path) -> Outcome<Vec<Mounted>> {
    let mut mounts = fuse::mounts().or_fail(Kind::Failed, || "cannot list the mounts".into())?;
    mounts.retain(|mount| mount.path == path);
    Ok(mounts)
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

/// The topmost mount on `path`, if it is a Plumeria mount that has neither died nor failed.
pub fn live_mount(path: &Path) -> Outcome<Option<Mounted>> {
    let is_live = |found: &Mounted| match probe(found) {
        Ok(condition) => !condition.has_failed(),
        Err(error) => error != control::Error::Dead,
    };
    Ok(plumeria_mount(path)?.filter(is_live))
}

fn dead_mount(path: &Path) -> Outcome<Option<Mounted>> {
    Ok(plumeria_mount(path)?.filter(|found| matches!(probe(found), Err(control::Error::Dead))))
}

/// Asks a mount for its condition. If its daemon was killed but cannot exit, aborts the connection,
/// as the exit would have.
fn probe(mount: &Mounted) -> Result<Condition, control::Error> {
    let state = control::state(&mount.path, PROBE_TIMEOUT);
    if matches!(state, Err(control::Error::Timeout(_)))
        && fuse::has_killed_daemon(mount.connection)
        && plumeria_mount(&mount.path).is_ok_and(|top| top.as_ref() == Some(mount))
        && fuse::abort(&mount.path).is_ok()
    {
        tracing::warn!(mountpoint = ?mount.path, "aborted the connection of a killed daemon");
        return Err(control::Error::Dead);
    }
    state.map(|state| state.condition)
}

/// `path`, absolute, with symbolic links resolved as far as the path exists.
fn resolve_existing_part(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let resolve = |base: &Path| Some(base.canonicalize().ok()?.join(path.strip_prefix(base).ok()?));
    path.ancestors().find_map(resolve).unwrap_or_else(|| path.clone())
}

/// The cause and the remedy, if this user cannot open the FUSE device.
pub fn fuse_problem() -> Option<(String, &'static str)> {
    let error = std::fs::File::options().read(true).write(true).open("/dev/fuse").err()?;
    let remedy = if error.raw_os_error() == Some(rustix::io::Errno::ACCESS.raw_os_error()) {
        "run as root, or as a user in the group that owns the device"
    } else {
        "load the module with `modprobe fuse`, or give the container the device"
    };
    Some((format!("/dev/fuse: {error}"), remedy))
}
