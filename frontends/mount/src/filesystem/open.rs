//! Opens files, and chooses between the page cache and direct I/O for each
//! (`docs/internals/kernel-caches.md#direct-io`).
//!
//! The kernel opens a file with two requests: a lookup, then an open or a create. Another mount may
//! remove or create the file in between. On `ESTALE` the kernel starts over, but only once, so the
//! retry must not lose the same race.

use std::sync::Arc;

use fs::Fs;
use fuse::{Entry, Ino, NewNode, OpenFlags, Opened, Result, can_inspect, current_call};

use super::{MountedFs, calling_process};
use crate::{
    convert::{creator_in, ino_in, ino_out},
    descriptors::{DIRECT, NOT_SYNCHRONOUS, WRITABLE},
    kernel_cache::{range::FileRange, rights::rules::Change},
};

pub(super) const fn is_direct(handle: u64) -> bool {
    handle & DIRECT != 0
}

pub(super) const fn is_writable(handle: u64) -> bool {
    handle & WRITABLE != 0
}

/// Whether a file opened with `flags` can be written through a mapping, which the kernel does not
/// report.
pub(super) const fn can_map(flags: OpenFlags) -> bool {
    flags.read && flags.write
}

impl MountedFs {
    /// Allocates a handle and chooses the caching mode. Cached pages are kept, because they stay
    /// valid until they are invalidated.
    fn opened(&self, fs: &Arc<Fs>, ino: Ino, flags: OpenFlags, is_new: bool) -> Opened {
        // The page cache splits a write at page boundaries, so another mount's append could land in
        // between.
        let appends = flags.write && flags.append;
        // Caching a new write-only file is useless: the kernel drops the pages when it sees the new
        // mtime.
        let write_only_new = is_new && !flags.read && self.kernel.abilities().drops_before_writing;
        // A descriptor that can write keeps the cache, since direct writes race with mappings.
        let avoids_races = !flags.write && self.reads_directly(ino);
        let direct = flags.direct || appends || write_only_new || avoids_races;
        self.lookups.with(ino, |inode| {
            inode.note_open(flags.read && !direct);
            if is_new {
                inode.sharing.note_own_change(self.world.clock.now());
            }
        });
        let is_deferred = current_call().is_some_and(|call| !call.opens_synchronous);
        let bits = [(direct, DIRECT), (flags.write, WRITABLE), (is_deferred, NOT_SYNCHRONOUS)];
        self.new_handle(fs, ino, bits.iter().map(|(is_set, bit)| u64::from(*is_set) * bit).sum())
    }

    /// Allocates a handle for an inode that was opened on `fs`.
    pub(super) fn new_handle(&self, fs: &Arc<Fs>, ino: Ino, handle_flags: u64) -> Opened {
        let handle = self.locks.owners.next_handle() | handle_flags;
        let current = self.sessions.fs.read();
        self.sessions.descriptors.add(ino, handle, !Arc::ptr_eq(&current, fs));
        // Every close must be reported, since closing any descriptor ends a process's POSIX locks.
        Opened { handle, keep_cache: true, direct: is_direct(handle), skip_flush: false }
    }

    /// Whether a read-only descriptor should avoid the races of the page cache.
    fn reads_directly(&self, ino: Ino) -> bool {
        if self.kernel.direct_read {
            return true;
        }
        let now = self.world.clock.wall();
        let is_changing =
            self.lookups.with(ino, |inode| inode.sharing.is_changing(now)) == Some(true);
        let (is_snapshot, is_replica) = {
            let fs = self.sessions.fs.read();
            (fs.is_snapshot(), fs.is_follower())
        };
        let may_shrink = !ino_in(ino).is_in_snapshots() && (is_replica || !is_snapshot);
        // For a hidden reader, the mount would have to open the file itself to lower the kernel's size.
        let abilities = self.kernel.abilities();
        let is_hidden = || !abilities.shows_all_callers && !can_inspect(calling_process());
        may_shrink && abilities.maps_direct_files && (is_changing && !is_replica || is_hidden())
    }

    pub(super) async fn open_file(&self, ino: Ino, flags: OpenFlags) -> Result<Opened> {
        if ino_in(ino).is_in_snapshots() {
            Box::pin(self.check_snapshot_open(ino, flags)).await?;
        }
        // A revocation may have missed an inode that the kernel had not instantiated yet.
        if self.lookups.with(ino, |inode| inode.file.is_all_invalid()) == Some(true) {
            Box::pin(self.pages.invalidate_pages(ino, FileRange::ALL)).await;
        }
        let open = |fs: Arc<Fs>| async move {
            let ino = ino_in(ino);
            if flags.write {
                self.sessions.check_caller().await?;
                // The kernel does not know the immutable and append-only flags.
                fs.check_open_for_write(ino, flags.append).await?;
            }
            if can_map(flags) { fs.open_mapped(ino).await } else { fs.open(ino, false).await }
        };
        let run = || self.sessions.retry_on(std::slice::from_ref(&ino), open);
        let (fs, ()) = if flags.write {
            Box::pin(self.rights.guard(calling_process(), Change::OpenForWriting, |_| run()))
                .await?
        } else {
            self.stale.check(run().await)?
        };
        let opened = self.opened(&fs, ino, flags, false);
        self.replies.shorten_lifetime(ino);
        Ok(opened)
    }

    pub(super) async fn create_unnamed_file(
        &self,
        parent: Ino,
        new: NewNode,
        flags: OpenFlags,
    ) -> Result<(Entry, Opened)> {
        let new = &new;
        let create = |fs: Arc<Fs>| async move {
            fs.create_unnamed(ino_in(parent), u32::from(new.mode), creator_in(new)).await
        };
        let (fs, made) = self.stale.check(self.sessions.retry_on(&[parent], create).await)?;
        if can_map(flags) {
            fs.map(made.attributes.ino);
        }
        self.replies.note_created(&made);
        Ok((self.replies.entry(&made), self.opened(&fs, ino_out(made.attributes.ino), flags, true)))
    }

    pub(super) async fn create_file(
        &self,
        parent: Ino,
        name: &[u8],
        new: NewNode,
        flags: OpenFlags,
    ) -> Result<(Entry, Opened)> {
        let request = self.replies.name_request(parent, name);
        let (new, mode) = (&new, u32::from(new.mode));
        let create = |fs: Arc<Fs>| async move {
            let (parent, creator) = (ino_in(parent), creator_in(new));
            if flags.exclusive {
                return fs.create(parent, name, mode, creator).await;
            }
            match fs.create_or_open(parent, name, mode, creator, flags.truncate).await {
                // Another mount created the file first. The kernel must retry, to check that the
                // caller may open it.
                Err(fs::Error::Exists) => Err(fs::Error::Stale),
                made => made,
            }
        };
        let (fs, mut made) = self.stale.check(self.sessions.retry_on(&[parent], create).await)?;
        self.commit_if_sync(&fs).await?;
        if can_map(flags) {
            // The inode's lock is already held exclusively.
            fs.map(made.attributes.ino);
        }
        // Another mount may have created the file, which the kernel may know by another name.
        self.pages.announce_unconditional(&mut made).await;
        let entry = self.replies.created_entry(request, &made);
        Ok((entry, self.opened(&fs, ino_out(made.attributes.ino), flags, true)))
    }

    /// Ends the effects of a lock that `handle` has lost. The stores that its holders have made through
    /// mappings are refused first.
    pub(super) async fn release_lost_lock(&self, handle: u64) {
        // A reconnection that has found this handle's lock records the loss under the write lock.
        drop(self.sessions.fs.read());
        let Some(mappable) = self.sessions.lost_locks.close(handle) else { return };
        for ino in mappable.iter() {
            Box::pin(self.pages.invalidate_pages(*ino, FileRange::ALL)).await;
        }
        self.sessions.lost_locks.remove(handle);
    }
}
