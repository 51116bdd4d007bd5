//! Answers the daemon's own calls, and makes the kernel take a changed owner with one
//! (`docs/internals/kernel-caches.md#the-daemons-own-calls`).
//!
//! The kernel may discard the reply to a LOOKUP or a GETATTR, or apply it while another call has
//! already passed its check. It always applies the reply to a SETATTR, and does so under the lock that
//! `chmod`, `chown` and `setfacl` hold from their check to their end.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use fs::Fs;
use fuse::{Entry, Errno, Ino, Process, Result, SetAttributes, SetTime};
use parking_lot::Mutex;
use tokio::sync::watch;
use world::Wall;

use super::Replies;
use crate::{
    bug::Bug,
    convert::{error_out, ino_out},
    kernel_cache::kernel::{Alias, Notifier},
};

/// The most threads that refreshes leave waiting for locks of the kernel.
const MAX_REFRESHES: usize = 64;

/// The SETATTR of the daemon that is on its way to each inode.
pub(crate) type OwnerRefreshes = Arc<Mutex<BTreeMap<Ino, Refresh>>>;

pub(crate) struct Refresh {
    /// Identifies the request, also if the daemon cannot recognize its own threads.
    atime: Wall,
    /// Changes while the call waits for a lock of the kernel, and is closed at its end.
    blocked: watch::Receiver<()>,
}

impl Replies {
    /// Call this before replying to `process` with `entry`. If the owner or the group has changed,
    /// waits until the kernel has taken them, or until that needs a lock that `process` may hold.
    pub(crate) async fn refresh_owner(&self, entry: &mut fs::Entry, process: Process) {
        let file = &entry.attributes;
        let ino = ino_out(file.ino);
        if self.lookups.with_rights(ino, |it| it.needs_refresh(file)) != Some(true) {
            return;
        }
        let Some(kernel) = self.kernel.notifier.get() else { return };
        // A READ that lowers the kernel's size may be waiting for this reply.
        let is_lowering = self.lookups.with(ino, |inode| inode.file.is_lowering) == Some(true);
        if Bug::SentOwnerTrusted.is_enabled()
            || is_lowering
            || kernel.is_daemon(process)
            || self.lookups.is_reused(ino, file.generation)
        {
            return;
        }
        let Some(mut blocked) = self.begin_refresh(kernel, file) else { return };
        blocked.mark_unchanged();
        let _ = blocked.changed().await;
        // The lock may have moved meanwhile.
        entry.valid_until = self.world.clock.now();
    }

    /// Starts a refresh, unless `file` has one.
    fn begin_refresh(
        &self,
        kernel: &Notifier,
        file: &fs::Attributes,
    ) -> Option<watch::Receiver<()>> {
        let ino = ino_out(file.ino);
        let inode = self.walked_inode(ino);
        self.lookups.with_rights(ino, |it| it.cannot_refresh = false);
        let mut refreshes = self.owner_refreshes.lock();
        if refreshes.contains_key(&ino) || refreshes.len() >= MAX_REFRESHES {
            return refreshes.get(&ino).map(|it| it.blocked.clone());
        }
        let atime = self.world.clock.wall();
        let (signal, blocked) = watch::channel(());
        refreshes.insert(ino, Refresh { atime, blocked: blocked.clone() });
        let is_directory = file.kind == fs::Kind::Directory;
        let (kernel, lookups) = (Arc::clone(kernel), Arc::clone(&self.lookups));
        let refreshes = Arc::clone(&self.owner_refreshes);
        self.world.spawn("refresh owner", async move {
            let is_done = kernel.set_atime(inode, is_directory, atime, &signal).await;
            lookups.with_rights(ino, |it| it.cannot_refresh = !is_done);
            refreshes.lock().remove(&ino);
        });
        Some(blocked)
    }

    /// Whether `set` is the daemon's own request, which must change nothing.
    pub(crate) fn is_refresh(&self, ino: Ino, set: &SetAttributes) -> bool {
        let request =
            |atime| SetAttributes { atime: Some(SetTime::At(atime)), ..Default::default() };
        set.mtime.is_none()
            && self.owner_refreshes.lock().get(&ino).is_some_and(|it| *set == request(it.atime))
    }

    /// The reply to the daemon's lookup of an alias.
    pub(crate) async fn alias_entry(&self, Alias { file, is_for_size }: Alias) -> Result<Entry> {
        let lookup = |fs: Arc<Fs>| async move {
            // Taking the lock would end a loan, and make the kernel discard the pending replies.
            let found = fs.getattr(file.ino).await?;
            if found.attributes.generation == file.generation && fs.add_reference(file.ino) {
                return Ok(found);
            }
            fs.lookup_inode(file.ino, Some(file.generation)).await
        };
        let mut found = self.sessions.retry(&[], lookup).await.map_err(error_out)?;
        if is_for_size {
            // With a new size, the kernel would wait for the locked pages. This makes it discard the
            // attributes, as it then does those of every other pending request.
            self.kernel.notifier.get().ok_or(Errno::STALE)?.expire_attributes(ino_out(file.ino));
        } else {
            self.pages.announce(&mut found).await;
        }
        Ok(Entry { attributes_for: Duration::ZERO, ..self.entry(&found) })
    }
}
