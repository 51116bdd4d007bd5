//! Removes changed names from the kernel before it resolves a path through a directory whose lock was
//! revoked (`docs/internals/kernel-caches.md#names`).

use std::{future::pending, sync::Arc, time::Duration};

use fs::{FileId, Fs};
use fuse::{Attributes, Entry, Errno, Ino, Result, Route, StaleName, WalkedInode};
use metrics::waits::Cause;
use tokio::sync::oneshot;
use world::Wall;

use super::Replies;
use crate::{
    bug::Bug,
    convert::{ino_in, ino_out, kind_out},
    kernel_cache::{
        lifetimes::Expiry,
        names::{Compared, Record, Records, SHORT_LIFETIME, Target, Verification},
        timing::REPLY_DELAY,
    },
};

/// A notification is taken to be blocked after this time, plus the second value for each name.
const NOTIFICATION_TIME: Duration = Duration::from_millis(1);
const TIME_PER_NAME: Duration = Duration::from_micros(10);
/// How long calls wait for a blocked notification if nothing else can end a long lifetime.
const BLOCKED_TIMEOUT: Duration = Duration::from_secs(1);

impl Replies {
    /// Returns the result of `get`, which reads the attributes of `ino`, once the kernel trusts no name in
    /// `ino` that changed before this call. The kernel checks the permissions of a directory before it
    /// uses any cached name in it.
    pub(crate) async fn verified<T, F: Future<Output = Result<T>>>(
        &self,
        ino: Ino,
        get: impl Fn() -> F,
    ) -> Result<T> {
        // This comes first: the mount may only now find that its lease or a loan has ended.
        let found = get().await?;
        if self.walks.on_getattr(ino)? {
            return Ok(found);
        }
        let Some(verification) = self.names.lock().verification(ino) else { return Ok(found) };
        // Boxed, to keep the future of the common case small.
        Box::pin(async {
            self.verify(ino, &verification).await?;
            get().await
        })
        .await
    }

    async fn verify(&self, directory: Ino, verification: &Verification) -> Result<()> {
        let clock = &self.world.clock;
        let arrived = clock.now();
        let mut failed_at = verification.lock().await;
        let Some(revision) = self.names.lock().revision(directory) else { return Ok(()) };
        if *failed_at > arrived {
            return Err(Errno::STALE);
        }
        let compared = self.compare(directory).await?;
        let started = clock.now();
        let is_removed = self.remove_names(directory, &compared.changed).await;
        metrics::waits::record(Cause::Kernel, clock.now().since(started), None);
        if !is_removed {
            // One of the waiting calls holds the lock. Those with a path start over by themselves.
            tracing::warn!(?directory, "cannot remove changed names; failing the waiting calls");
            *failed_at = clock.now();
            return Err(Errno::STALE);
        }
        let unchanged = self.names.lock().verified(directory, revision, compared, clock.now());
        self.expire_names(directory, unchanged).await;
        Ok(())
    }

    /// Expires `records`, so that the next verification need not compare them. Returns early if the
    /// notification is blocked.
    async fn expire_names(&self, directory: Ino, records: Records) {
        let notifier = self.kernel.notifier.get().cloned().filter(|_| !records.is_empty());
        let Some(notifier) = notifier else { return };
        let (world, names) = (self.world.clone(), Arc::clone(&self.names));
        let now = world.clock.now();
        let blocked_at = now + NOTIFICATION_TIME + TIME_PER_NAME * records.len() as u32;
        let deadline = now + self.kernel.invalidate_timeout;
        let (running, has_ended) = oneshot::channel::<()>();
        self.world.spawn("expire names", async move {
            let expiry = Expiry { world: &world, notifier: &notifier, names: &names };
            // After a timeout the names keep their records.
            let _ = expiry.expire(directory, records, deadline).await;
            drop(running);
        });
        let _ = self.world.until(blocked_at, has_ended).await;
    }

    /// Compares the names that may have changed with the directory.
    async fn compare(&self, directory: Ino) -> Result<Compared> {
        let read = |fs: Arc<Fs>| async move { fs.removal_stamp(ino_in(directory)).await };
        // An error recurs for the names.
        let stamp = self.sessions.retry(&[], read).await.ok().flatten();
        let records = self.names.lock().to_compare(directory, stamp);
        let mut compared = Compared::default();
        for (name, record) in records {
            let looked_up = &*name;
            let resolve =
                |fs: Arc<Fs>| async move { fs.resolve_name(ino_in(directory), looked_up).await };
            let found = match self.sessions.retry(&[], resolve).await {
                // The directory was removed. The caller reports that.
                Err(fs::Error::Stale | fs::Error::NotDirectory) => None,
                found => self.stale.check(found)?,
            };
            // The generation would need the file's lock. Each request on the file compares it instead.
            let current = found.map(|(ino, kind)| (ino, kind_out(kind)));
            if current != record.target.entry() && !Bug::ChangedNameKept.is_enabled() {
                compared.changed.push((name, record));
            } else {
                compared.unchanged.push((name, record));
            }
        }
        Ok(compared)
    }

    /// Returns whether the kernel has stopped trusting the `changed` names: through a notification,
    /// through a [walk](crate::kernel_cache::names::walks) if that is blocked, or because they have timed out.
    ///
    /// The kernel revalidates an existing name without the directory's lock, so a reply that is
    /// applied late could renew a name that was only expired. Names of files are therefore
    /// unhashed. Names of directories are expired after a delay instead, so that mounts below a
    /// renamed directory can move with it.
    async fn remove_names(&self, directory: Ino, changed: &Records) -> bool {
        let records = || changed.iter().map(|(_, record)| record);
        let Some(timeout) = records().map(|record| record.deadline).max() else { return true };
        let Some(notifier) = self.kernel.notifier.get().cloned() else { return true };
        let (world, clock) = (&self.world, &self.world.clock);
        let directories = records().filter(|record| record.target.is_directory());
        if let Some(replied) = directories.map(|record| record.replied).max() {
            clock.sleep((replied + REPLY_DELAY).since(clock.now())).await;
        }
        let names = changed.iter().map(|(name, record)| StaleName {
            name: name[..].into(),
            expire_only: record.target == Target::Absent || record.target.is_directory(),
        });
        let (names, deadline) = (names.collect(), clock.now() + self.kernel.invalidate_timeout);
        let mut notified =
            Box::pin(
                async move { notifier.invalidate_names(directory, names, deadline).await.is_ok() },
            );
        let without_lock = async {
            clock.sleep(NOTIFICATION_TIME + TIME_PER_NAME * changed.len() as u32).await;
            let walked = self.walked_inode(directory);
            let walk = async {
                if self.walks.revalidate(world, &walked, changed).await.is_some() {
                    return true;
                }
                if timeout.since(clock.now()) <= SHORT_LIFETIME + REPLY_DELAY {
                    return pending().await;
                }
                clock.sleep(BLOCKED_TIMEOUT).await;
                false
            };
            world.until(timeout, walk).await.unwrap_or(true)
        };
        let is_removed = tokio::select! {
            biased;
            is_removed = &mut notified => return is_removed,
            is_removed = without_lock => is_removed,
        };
        // The notification stays queued, against replies that are applied late.
        world.spawn("remove names", async move { _ = notified.await });
        is_removed
    }

    pub(super) fn walked_inode(&self, ino: Ino) -> WalkedInode {
        // In a mount of a subdirectory, the path begins with dots.
        let route =
            |path: String| Route::Path(path.trim_start_matches('.').trim_start_matches('/').into());
        WalkedInode {
            ino,
            generation: self.lookups.with(ino, |inode| inode.generation).unwrap_or(0),
            route: self.monitor.paths.lock().path(ino).map(route),
        }
    }

    /// The reply with which a walker only expires the name of `record`, if that is safe. The true answer
    /// unhashes the name, but leaves the walker's thread waiting for the directory's lock.
    pub(crate) fn expiring_entry(&self, record: Record) -> Option<Entry> {
        let Target::Inode(FileId { ino, generation }, kind) = record.target else { return None };
        let ino = ino_out(ino);
        // A directory has only one name, and a reply that is applied late would undo the expiry.
        if record.target.is_directory() || self.world.clock.now() < record.replied + REPLY_DELAY {
            return None;
        }
        let notifier = self.kernel.notifier.get().cloned()?;
        let is_unused =
            self.lookups.with(ino, |it| it.is_closed() && it.generation == generation)?;
        if !is_unused || !self.sessions.fs.read().add_reference(ino_in(ino)) {
            return None;
        }
        self.lookups.add(ino, generation);
        // The inode may be gone. After this, the kernel compares only its number, type and generation.
        notifier.expire_attributes(ino);
        let never = Wall::default();
        let attributes = Attributes {
            ino,
            generation,
            kind,
            mode: 0,
            links: 1,
            uid: 0,
            gid: 0,
            rdev: 0,
            size: 0,
            blocks: 0,
            atime: never,
            mtime: never,
            ctime: never,
        };
        Some(Entry { attributes, name_for: Duration::ZERO, attributes_for: Duration::ZERO })
    }
}
