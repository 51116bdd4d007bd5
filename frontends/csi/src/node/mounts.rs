//! Publishes and unpublishes claims, and keeps the shared mounts that they need. All calls block.

use std::{
    collections::BTreeSet,
    io,
    os::fd::OwnedFd,
    path::{Path, PathBuf},
    time::Duration,
};

use client::mount_table::read_attribute;
use parking_lot::Mutex;
use runtime::control;
use rustix::io::Errno;
use tonic::Status;
use world::{World, mount_table::Mounted};

use super::{
    bind::{self, MountTable},
    claim,
    daemon::{Daemons, Health},
    records::{Publication, SharedMount, Source, StateDir, ignore_missing},
};
use crate::{handle::Handle, pending::still_running};

const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(super) struct Mounts {
    world: World,
    pub(super) state: StateDir,
    daemons: Daemons,
    pub(super) timeout: Duration,
    /// The keys of the shared mounts whose daemons this process has started.
    started: Mutex<BTreeSet<String>>,
}

impl Mounts {
    pub(super) fn new(world: &World, state: StateDir, daemons: Daemons, timeout: Duration) -> Self {
        Self { world: world.clone(), state, daemons, timeout, started: Mutex::default() }
    }

    pub(super) fn publish(
        &self,
        target: &Path,
        source: &Source,
        wanted: Publication,
        group: Option<u32>,
    ) -> Result<(), Status> {
        let target = self.resolve(target)?.ok_or_else(|| {
            Status::failed_precondition(format!("the parent of {} is missing", target.display()))
        })?;
        // A record of an earlier boot may list the target under another shared mount.
        if let Some((other, _)) = self.state.find(&target)?.filter(|(other, _)| other != source) {
            self.lock(&other)?;
        }
        let mut shared = self.lock(source)?;
        let result = self.add_target(&mut shared, &target, wanted, group);
        if result.is_err() {
            self.release_if_unused(shared);
        }
        result
    }

    fn add_target(
        &self,
        shared: &mut SharedMount,
        target: &Path,
        wanted: Publication,
        group: Option<u32>,
    ) -> Result<(), Status> {
        let (table, handle) = (MountTable::read()?, Handle::parse(&wanted.volume_id)?);
        let group = group.filter(|_| !wanted.flags.read_only);
        let shown = target.display();
        if table.is_mounted(target) {
            let is_same = |found: &Publication| {
                // A pod keeps the flags that were the defaults when it started.
                let flags = |it: &Publication| (it.flags.read_only, it.flags.no_exec);
                found.volume_id == wanted.volume_id && flags(found) == flags(&wanted)
            };
            if !shared.record.targets.get(target).is_some_and(is_same) {
                let message = format!("{shown} has another volume, or other mount options");
                return Err(Status::already_exists(message));
            }
        } else if target.symlink_metadata().is_ok_and(|found| !found.is_dir()) {
            return Err(Status::invalid_argument(format!("{shown} is not a directory")));
        } else {
            self.check_exclusive(&table, &wanted)?;
            shared.record.targets.insert(target.to_owned(), wanted);
            shared.save()?;
        }
        match Health::of(&table, &shared.mountpoint) {
            Health::Serving(_) => {}
            Health::Waiting(cause) => return Err(Status::unavailable(cause)),
            Health::Down(_) => self.start_daemon(shared)?,
        }
        if let Some(group) = group {
            let (mountpoint, own) = (shared.mountpoint.clone(), handle.clone());
            self.ask(&handle, move || match claim::share_with(&mountpoint, &own, group) {
                // The options of the node make all its mounts read-only.
                Err(Errno::ROFS) => Ok(()),
                result => result,
            })?;
        }
        self.bind(shared, target)?;
        // From this the daemon learns the claim's quota, and can later tell whether it is saved.
        let target = target.to_owned();
        let _ = control::with_timeout(self.timeout, move || rustix::fs::statvfs(&target));
        Ok(())
    }

    fn check_exclusive(&self, table: &MountTable, wanted: &Publication) -> Result<(), Status> {
        let conflicts = |(target, other): &(PathBuf, Publication)| {
            other.volume_id == wanted.volume_id
                && (other.is_exclusive || wanted.is_exclusive)
                && table.is_mounted(target)
        };
        match self.state.records()?.into_iter().flat_map(|record| record.targets).find(conflicts) {
            Some((target, _)) => Err(Status::failed_precondition(format!(
                "the access mode allows one pod, and the claim is published on {}",
                target.display()
            ))),
            None => Ok(()),
        }
    }

    /// Makes the recorded `target` a bind mount of its directory in the current shared mount, unless it
    /// is one.
    fn bind(&self, shared: &mut SharedMount, target: &Path) -> Result<(), Status> {
        let Some(publication) = shared.record.targets.get_mut(target) else { return Ok(()) };
        let (handle, flags) = (Handle::parse(&publication.volume_id)?, publication.flags);
        let is_repair = MountTable::read()?.is_mounted(target);
        if is_repair {
            if !self.is_outdated(&shared.mountpoint, target, &handle)? {
                return Ok(());
            }
            publication.was_interrupted = true;
            shared.save()?;
        }
        let directory = self.open_directory(&shared.mountpoint, &handle)?;
        let cannot = |error: io::Error| {
            Status::internal(format!("cannot mount {handle} on {}: {error}", target.display()))
        };
        if !is_repair {
            std::fs::create_dir_all(target).map_err(cannot)?;
        }
        bind::attach(&directory, target, flags).map_err(cannot)?;
        tracing::info!(claim = %handle, ?target, is_repair, "claim published");
        Ok(())
    }

    /// Whether `target` shows an earlier shared mount, or a directory that another has replaced.
    fn is_outdated(
        &self,
        mountpoint: &Path,
        target: &Path,
        handle: &Handle,
    ) -> Result<bool, Status> {
        if MountTable::read()?.is_stale(target, mountpoint) {
            return Ok(true);
        }
        let (directory, target) = (self.open_directory(mountpoint, handle)?, target.to_owned());
        self.ask(handle, move || claim::is_replaced(&directory, &target))
    }

    /// Returns whether `target` was outdated.
    pub(super) fn rebind_if_outdated(
        &self,
        source: &Source,
        target: &Path,
        handle: &Handle,
    ) -> Result<bool, Status> {
        if !self.is_outdated(&self.state.mountpoint(source), target, handle)? {
            return Ok(false);
        }
        // The claim may have been unpublished meanwhile.
        let mut shared = self.lock(source)?;
        let result =
            self.bind(&mut shared, target).map(|()| shared.record.targets.contains_key(target));
        self.release_if_unused(shared);
        result
    }

    pub(super) fn open_directory(
        &self,
        mountpoint: &Path,
        handle: &Handle,
    ) -> Result<OwnedFd, Status> {
        let (mountpoint, names) = (mountpoint.to_owned(), handle.names.clone());
        self.ask(handle, move || bind::open_beneath(&mountpoint, &names))
    }

    /// Runs `call`, which sends requests about `handle` to a daemon, with a time limit.
    pub(super) fn ask<T: Send + 'static>(
        &self,
        handle: &Handle,
        call: impl FnOnce() -> Result<T, Errno> + Send + 'static,
    ) -> Result<T, Status> {
        match control::with_timeout(self.timeout, call) {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::XDEV)) => {
                Err(handle.not_found())
            }
            Ok(Err(error)) => Err(Status::unavailable(format!("cannot open {handle}: {error}"))),
            Err(error) => Err(Status::unavailable(format!("cannot open {handle}: {error}"))),
        }
    }

    pub(super) fn unpublish(&self, target: &Path, volume_id: &str) -> Result<(), Status> {
        let Some(target) = self.resolve(target)? else { return Ok(()) };
        let (table, shown) = (MountTable::read()?, target.display());
        let found = self.state.find(&target)?;
        match &found {
            _ if !table.is_mounted(&target) => {}
            Some((_, publication)) if publication.volume_id != volume_id => {
                return Err(Status::not_found(format!("{shown} has another volume")));
            }
            Some((_, publication)) if publication.flags.read_only => {}
            Some((source, _)) if !table.is_stale(&target, &self.state.mountpoint(source)) => {
                if !self.can_leave_write_back(source, &target)? {
                    self.write_back(&self.state.mountpoint(source))?;
                }
            }
            _ if table.on(&target).iter().all(Mounted::is_plumeria) => self.write_back(&target)?,
            _ => {
                return Err(Status::failed_precondition(format!(
                    "{shown} is not a Plumeria mount"
                )));
            }
        }
        let shared = found.map(|(source, _)| self.lock(&source)).transpose()?;
        // `remove_dir` cannot remove files, even if a mount appears again.
        let removed =
            bind::detach_all(&target).and_then(|()| ignore_missing(std::fs::remove_dir(&target)));
        if let Some(shared) = shared {
            self.release_if_unused(shared);
        }
        removed.map_err(|error| Status::internal(format!("cannot remove {shown}: {error}")))?;
        tracing::info!(claim = volume_id, ?target, "claim unpublished");
        Ok(())
    }

    /// Whether the claim on `target` has no unsaved changes, and another keeps the mount. A write-back
    /// would wait for the changes of that one, and take the error about its losses.
    fn can_leave_write_back(&self, source: &Source, target: &Path) -> Result<bool, Status> {
        let mut records = self.state.records()?.into_iter();
        let is_shared = records.any(|it| it.source == *source && it.targets.len() > 1);
        let is_saved = || read_attribute(target, fs::control::SAVED, self.timeout);
        Ok(is_shared && matches!(is_saved(), Some(Ok(_))))
    }

    /// Fails if the mount on `path` still has changes that it may write later.
    fn write_back(&self, path: &Path) -> Result<(), Status> {
        match control::sync(path, self.timeout) {
            Ok(()) => Ok(()),
            Err(error @ (control::Error::Dead | control::Error::Failed)) => {
                tracing::warn!(?path, %error, "unpublishing a claim without write-back");
                Ok(())
            }
            Err(error) => Err(Status::unavailable(format!("the claim stays mounted: {error}"))),
        }
    }

    /// Whether [`Self::repair`] has work on this shared mount.
    pub(super) fn needs_repair(
        &self,
        source: &Source,
        targets: &[PathBuf],
    ) -> Result<bool, Status> {
        let (table, mountpoint) = (MountTable::read()?, self.state.mountpoint(source));
        let is_wrong =
            |target: &PathBuf| !table.is_mounted(target) || table.is_stale(target, &mountpoint);
        Ok(match Health::of(&table, &mountpoint) {
            Health::Waiting(_) => false,
            Health::Down(_) => true,
            Health::Serving(_) => {
                targets.is_empty() || targets.iter().any(is_wrong) || !self.has_started(source)
            }
        })
    }

    /// Removes the shared mount if it is unused. Otherwise replaces a dead or failed mount and its
    /// targets, or the daemon of an earlier driver.
    pub(super) fn repair(&self, source: &Source) -> Result<(), Status> {
        let mut shared = self.lock(source)?;
        if shared.record.targets.is_empty() {
            return self.release(shared);
        }
        let mut result = match Health::of(&MountTable::read()?, &shared.mountpoint) {
            Health::Waiting(_) => return Ok(()),
            Health::Serving(_) if self.has_started(source) => Ok(()),
            // If this fails, the old daemon goes on serving.
            Health::Serving(_) => self.start_daemon(&shared),
            Health::Down(cause) => {
                tracing::warn!(mountpoint = ?shared.mountpoint, cause, "mounting a volume again");
                self.start_daemon(&shared)?;
                Ok(())
            }
        };
        for target in shared.record.targets.clone().keys() {
            let bound = self.bind(&mut shared, target);
            let is_late = bound.as_ref().is_err_and(|it| it.code() == tonic::Code::Unavailable);
            result = result.and(bound);
            if is_late {
                break;
            }
        }
        result
    }

    fn has_started(&self, source: &Source) -> bool {
        self.started.lock().contains(&source.key())
    }

    fn start_daemon(&self, shared: &SharedMount) -> Result<(), Status> {
        if !MountTable::read()?.is_mounted(&shared.mountpoint) {
            std::fs::create_dir_all(&shared.mountpoint)?;
        }
        self.daemons.start(shared)?;
        self.started.lock().insert(shared.record.source.key());
        tracing::info!(mountpoint = ?shared.mountpoint, "daemon of a shared mount started");
        Ok(())
    }

    /// A failure is not the caller's, and [`Self::repair`] tries again.
    fn release_if_unused(&self, mut shared: SharedMount) {
        let result = match forget_unmounted_targets(&mut shared) {
            Ok(()) if shared.record.targets.is_empty() => self.release(shared),
            other => other.map_err(Status::from),
        };
        if let Err(status) = result {
            tracing::warn!(error = status.message(), "cannot remove an unused shared mount yet");
        }
    }

    fn release(&self, shared: SharedMount) -> Result<(), Status> {
        if MountTable::read()?.is_mounted(&shared.mountpoint) {
            self.daemons.stop(&shared)?;
        }
        self.started.lock().remove(&shared.record.source.key());
        Ok(shared.remove()?)
    }

    /// Waits for the lock of a shared mount. Its record then lists only targets that are mounted.
    #[expect(clippy::disallowed_methods, reason = "mounts exist only outside any simulation")]
    fn lock(&self, source: &Source) -> Result<SharedMount, Status> {
        let deadline = self.world.clock.now() + self.timeout;
        while self.world.clock.now() < deadline {
            if let Some(mut shared) = self.state.try_lock(source)? {
                forget_unmounted_targets(&mut shared)?;
                return Ok(shared);
            }
            std::thread::sleep(LOCK_POLL_INTERVAL);
        }
        Err(still_running(&format!("the mount of volume {}", source.volume)))
    }

    /// The path of `target` in the mount table, or `None` if its parent is missing. A symbolic link in
    /// its last component is not followed.
    pub(super) fn resolve(&self, target: &Path) -> Result<Option<PathBuf>, Status> {
        let invalid =
            || Status::invalid_argument(format!("{} cannot be a target", target.display()));
        let parent = target.parent().filter(|_| target.is_absolute());
        let (parent, name) = parent.zip(target.file_name()).ok_or_else(invalid)?;
        match parent.canonicalize().map(|parent| parent.join(name)) {
            Ok(resolved) if self.state.overlaps(&resolved) => Err(invalid()),
            Ok(resolved) => Ok(Some(resolved)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}

fn forget_unmounted_targets(shared: &mut SharedMount) -> io::Result<()> {
    let (table, count) = (MountTable::read()?, shared.record.targets.len());
    shared.record.targets.retain(|target, _| table.is_mounted(target));
    if shared.record.targets.len() < count { shared.save() } else { Ok(()) }
}
