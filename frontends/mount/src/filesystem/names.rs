//! Keeps the kernel's name cache coherent: records the names in replies, and removes changed names
//! before the kernel resolves a path through a directory whose lock was revoked.

use std::{sync::Arc, time::Duration};

use fs::{Fs, internal::FileError};
use fuse::{Entry, Ino, Result, StaleName};
use metrics::waits::Cause;
use world::Time;

use super::MountedFs;
use crate::{
    convert::{ino_in, ino_out, kind_out},
    names::{REPLY_DELAY, Reply, Snapshot, Target},
};

/// The least time given to a removal, even of names that should have timed out already.
const MIN_REMOVAL_WAIT: Duration = Duration::from_millis(20);

/// The name that a request is about, and when the request arrived.
#[derive(Clone, Copy)]
pub(super) struct NameRequest<'a> {
    directory: Ino,
    name: &'a [u8],
    received: Time,
}

impl NameRequest<'_> {
    /// The same request, for another name in the directory.
    pub(super) const fn with_name(self, name: &[u8]) -> NameRequest<'_> {
        NameRequest { directory: self.directory, name, received: self.received }
    }
}

impl MountedFs {
    /// Call this before the operation, so that a revocation during the operation is noticed.
    pub(super) fn name_request<'a>(&self, directory: Ino, name: &'a [u8]) -> NameRequest<'a> {
        NameRequest { directory, name, received: self.world.clock.now() }
    }

    /// The reply for a name that exists.
    pub(super) fn named_entry(&self, request: NameRequest<'_>, found: &fs::Entry) -> Entry {
        let mut entry = self.entry(found);
        let target = Target::Inode(entry.attributes.ino, entry.attributes.kind);
        let name = (request.directory, request.name);
        self.monitor.paths.lock().record(name, entry.attributes.ino, target.is_directory());
        entry.name_for = self.name_lifetime(request, target, found.valid_until);
        entry
    }

    /// The reply for a name that this mount has just created.
    pub(super) fn created_entry(&self, request: NameRequest<'_>, made: &fs::Entry) -> Entry {
        self.names.lock().modified(request.directory, request.received);
        self.named_entry(request, made)
    }

    /// Notes that this mount has removed a name.
    pub(super) fn name_removed(&self, name: (Ino, &[u8])) {
        self.names.lock().removed(name, self.world.clock.now());
        self.monitor.paths.lock().removed(name);
    }

    /// How long the kernel may cache the name.
    pub(super) fn name_lifetime(
        &self,
        NameRequest { directory, name, received }: NameRequest<'_>,
        target: Target,
        valid_until: Time,
    ) -> Duration {
        // The kernel asks for these two only to decode a file handle, and caches neither.
        if name == b"." || name == b".." {
            return Duration::ZERO;
        }
        let reply =
            Reply { directory, name, target, received, lease: self.cache_lifetime(valid_until) };
        self.names.lock().record(reply, self.world.clock.now())
    }

    /// How long the kernel may cache the attributes of `entry`.
    pub(super) fn attribute_lifetime(&self, entry: &fs::Entry) -> Duration {
        let is_unverified = entry.attributes.kind == fs::Kind::Directory
            && self.names.lock().is_unverified(ino_out(entry.attributes.ino));
        // The kernel then names the handle before each read, also of cached pages.
        let has_faults = self.sessions.descriptors.has_faults(ino_out(entry.attributes.ino));
        if is_unverified || has_faults {
            Duration::ZERO
        } else {
            self.cache_lifetime(entry.valid_until)
        }
    }

    /// Returns once the kernel trusts no name in `directory` that changed before this call.
    pub(super) async fn verify_names(&self, directory: Ino) -> Result<()> {
        let Some(verification) = self.names.lock().verification(directory) else { return Ok(()) };
        // Boxed, to keep the future of the common case small.
        Box::pin(async {
            let _exclusive = verification.lock().await;
            let Some(mut snapshot) = self.names.lock().snapshot(directory) else { return Ok(()) };
            self.keep_changed(directory, &mut snapshot).await?;
            let started = self.world.clock.now();
            self.remove_names(directory, &snapshot).await;
            metrics::waits::record(Cause::Kernel, self.world.clock.now().since(started), None);
            self.names.lock().verified(directory, &snapshot, self.world.clock.now());
            Ok(())
        })
        .await
    }

    /// Reduces `snapshot` to the names that now resolve differently.
    async fn keep_changed(&self, directory: Ino, snapshot: &mut Snapshot) -> Result<()> {
        for (name, record) in std::mem::take(&mut snapshot.names) {
            let looked_up = &*name;
            let resolve =
                |fs: Arc<Fs>| async move { fs.resolve_name(ino_in(directory), looked_up).await };
            let found = match self.sessions.retry(&[], resolve).await {
                // The directory was removed. The caller reports that.
                Err(FileError::Fs(fs::Error::Stale | fs::Error::NotDirectory)) => None,
                found => self.check_stale(found)?,
            };
            let current = found.map(|(ino, kind)| Target::Inode(ino_out(ino), kind_out(kind)));
            if current.unwrap_or(Target::Absent) != record.target {
                snapshot.names.push((name, record));
            }
        }
        Ok(())
    }

    /// Removes the names from the kernel, or else waits until they have timed out there.
    ///
    /// The kernel revalidates an existing name without the directory's lock, so a reply that is
    /// applied late could renew a name that was only expired. Names of files are therefore
    /// unhashed. Names of directories are expired after a delay instead, so that mounts below a
    /// renamed directory can move with it.
    async fn remove_names(&self, directory: Ino, changed: &Snapshot) {
        let records = || changed.names.iter().map(|(_, record)| record);
        let Some(timeout) = records().map(|record| record.deadline).max() else { return };
        let Some(notifier) = self.notifier.read().clone() else { return };
        let clock = &self.world.clock;
        let directories = records().filter(|record| record.target.is_directory());
        if let Some(replied) = directories.map(|record| record.replied).max() {
            clock.sleep((replied + REPLY_DELAY).since(clock.now())).await;
        }
        let names = changed.names.iter().map(|(name, record)| StaleName {
            name: name.clone(),
            expire_only: record.target == Target::Absent || record.target.is_directory(),
        });
        let deadline = timeout.max(clock.now() + MIN_REMOVAL_WAIT);
        if notifier.invalidate_names(directory, names.collect(), deadline).await.is_err() {
            tracing::debug!(?directory, "the directory stayed locked until its names timed out");
        }
    }
}
