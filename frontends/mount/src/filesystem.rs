//! Implements [`fuse::FileSystem`] on top of [`Fs`].

mod attributes;
mod copy;
mod links;
mod open;
pub(crate) mod snapshots;
mod write;
mod xattrs;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use fs::{Fs, LockOwner, permissions::READ};
use fuse::{
    Allocate, Attributes, Caller, CopyRange, DirEntry, Entry, FileLock, FileSystem, Found, Ino,
    Interrupted, NewNode, OpenFlags, Opened, Operation, Process, RenameFlags, Result,
    SetAttributes, Space, Whence, WriteOptions, XattrMode,
};
use parking_lot::Mutex;
use world::{Wall, World};

use crate::{
    advisory_locks::AdvisoryLocks,
    convert::{caller_in, creator_in, error_out, ino_in, ino_out, kind_in, kind_out},
    descriptors::OpenFile,
    kernel_cache::{
        inodes::{CachedInode, LookupCounts, aliases::Aliases},
        kernel::Kernel,
        listings::{Listings, PendingLookup},
        names::Target,
        pages::{PageCache, Pages},
        range::FileRange,
        replies::Replies,
        rights::{Rights, rules::Change},
        stale_retries::StaleRetries,
    },
    monitoring::Monitor,
    sessions::Sessions,
    teardown::Teardown,
    tool_requests::ToolRequests,
};

/// Passes each kernel request to the file system, and through the parts that it concerns. A part
/// calls only those above it.
pub(crate) struct MountedFs {
    pub(crate) world: World,
    pub(crate) kernel: Arc<Kernel>,
    pub(crate) monitor: Arc<Monitor>,
    pub(crate) lookups: Arc<LookupCounts>,
    pub(crate) sessions: Arc<Sessions>,
    pub(crate) stale: Arc<StaleRetries>,
    pub(crate) pages: Arc<PageCache>,
    pub(crate) rights: Arc<Rights>,
    pub(crate) replies: Replies,
    pub(crate) locks: AdvisoryLocks,
    pub(crate) tools: ToolRequests,
    pub(crate) listings: Arc<Mutex<Listings>>,
    /// Notified for each write of mapped pages.
    pub(crate) mapped_writes: Arc<tokio::sync::Notify>,
    pub(crate) recent_readers: snapshots::RecentReaders,
    pub(crate) teardown: Teardown,
    /// Every change is made durable before its reply.
    pub(crate) synchronous: bool,
    /// The directory of the volume that is mounted.
    pub(crate) root: fs::InodeNo,
}

impl MountedFs {
    pub(crate) fn fs(&self) -> Arc<Fs> {
        self.sessions.fs()
    }

    /// As [`Sessions::retry`], for a change. On a synchronous mount, also makes the change durable.
    async fn change<T, F>(
        &self,
        inodes: &[Ino],
        call: impl Fn(Arc<Fs>) -> F + Send + Sync,
    ) -> Result<T>
    where
        F: Future<Output = std::result::Result<T, fs::Error>> + Send,
        T: Send,
    {
        let (fs, result) = self.stale.check(self.sessions.retry_on(inodes, call).await)?;
        self.commit_if_sync(&fs).await?;
        Ok(result)
    }

    /// As [`Self::change`], for one that the kernel may have allowed by old attributes.
    async fn guarded_change<T, F>(
        &self,
        change: Change,
        inodes: &[Ino],
        call: impl Fn(Arc<Fs>) -> F + Send + Sync,
    ) -> Result<T>
    where
        F: Future<Output = std::result::Result<T, fs::Error>> + Send,
        T: Send,
    {
        let run = |_| self.sessions.retry_on(inodes, &call);
        let (fs, result) = self.rights.guard(calling_process(), change, run).await?;
        self.commit_if_sync(&fs).await?;
        Ok(result)
    }

    /// On a synchronous mount, makes the changes on `fs` durable.
    async fn commit_if_sync(&self, fs: &Fs) -> Result<()> {
        if self.synchronous {
            fs.sync_metadata().await.map_err(error_out)?;
        }
        Ok(())
    }

    /// Adds the result of a read to the mount's metrics.
    fn count_read(&self, read: Result<Vec<Bytes>>) -> Result<Vec<Bytes>> {
        read.inspect(|buffers| {
            self.monitor.read_bytes.add(buffers.iter().map(|it| it.len() as u64).sum());
        })
    }
}

fn calling_process() -> Process {
    fuse::current_call().map_or(Process::UNKNOWN, |call| call.process)
}

#[deny(clippy::missing_trait_methods, reason = "the defaults suit only test doubles")]
impl FileSystem for MountedFs {
    fn poll_cancelled<T>(&self, poll: impl FnOnce() -> T) -> T {
        Fs::poll_cancelled(poll)
    }

    fn progress(&self) -> u64 {
        self.fs().last_write_back_progress().map_or(0, |time| time.0)
    }

    fn failing_early(&self, call: fuse::Call) {
        // The kernel assumes that a failed copy has changed nothing.
        let copied = (call.operation == Operation::CopyRange).then_some(FileRange::ALL);
        if let Some(range) = self.pages.in_flight.take_write(call.ino, call.id).or(copied) {
            drop(Pages::new(&self.pages, call.ino, range).drop_for_write(&self.world));
        }
    }

    fn completed(&self, request: &fuse::Completed) {
        self.monitor.record(request);
    }

    async fn lookup(&self, parent: Ino, name: &[u8]) -> Result<Found> {
        if let Some(entry) =
            self.replies.walks.on_lookup().and_then(|it| self.replies.expiring_entry(it))
        {
            return Ok(Found::Entry(entry));
        }
        if let Some(alias) = self.kernel.notifier.get().and_then(|it| it.take_alias(name)) {
            return Box::pin(self.replies.alias_entry(alias?)).await.map(Found::Entry);
        }
        let request = self.replies.name_request(parent, name);
        let _pending = PendingLookup::begin(&self.listings, parent, request.received);
        let lookup = self.stale.lookup_name(parent, name).await?;
        self.require_present_search(parent, &lookup).await?;
        Ok(match lookup {
            fs::Lookup::Found(mut entry) => {
                self.replies.refresh_owner(&mut entry, calling_process()).await;
                self.pages.announce(&mut entry).await;
                self.replies.note_fetched(&entry, request.received);
                Found::Entry(self.replies.found_entry(request, &entry))
            }
            fs::Lookup::Absent { valid_until } => {
                Found::Nothing(self.replies.name_lifetime(request, Target::Absent, valid_until))
            }
        })
    }

    async fn lookup_inode(&self, ino: Ino) -> Result<Entry> {
        // The kernel compares the generation with that in the file handle.
        let lookup = |fs: Arc<Fs>| async move { fs.lookup_inode(ino_in(ino), None).await };
        let mut found = self.sessions.retry(&[], lookup).await.map_err(error_out)?;
        self.pages.announce(&mut found).await;
        let entry = self.replies.entry(&found);
        self.lookups.with(ino, |inode| inode.aliases = Aliases::Many);
        Ok(entry)
    }

    async fn lookup_parent(&self, ino: Ino) -> Result<Entry> {
        let found = self
            .sessions
            .retry(&[ino], |fs| async move { fs.lookup_parent(ino_in(ino)).await })
            .await;
        Ok(self.replies.entry(&found.map_err(error_out)?))
    }

    fn forget(&self, ino: Ino, count: u64) {
        self.lookups.forget(ino, count);
        self.sessions.after_held_writes(ino, move |sessions| sessions.forget(ino, count));
        if self.lookups.has_older_generations(ino) {
            self.rights.release_if_forgotten(ino, &self.sessions);
        }
    }

    async fn getattr(
        &self,
        ino: Ino,
        handle: Option<u64>,
        process: Process,
    ) -> Result<(Attributes, Duration)> {
        self.get_attributes(ino, handle, process).await
    }

    async fn statx(
        &self,
        ino: Ino,
        _: Option<u64>,
    ) -> Result<(Attributes, Option<Wall>, Duration)> {
        self.attributes_with_birth_time(ino).await
    }

    async fn inode_flags(&self, ino: Ino) -> Result<u32> {
        let found =
            self.sessions.retry(&[ino], |fs| async move { fs.statx(ino_in(ino)).await }).await;
        Ok(self.stale.check(found)?.flags.bits())
    }

    async fn set_inode_flags(&self, ino: Ino, flags: u32) -> Result<()> {
        self.set_flags(ino, flags).await
    }

    async fn setattr(
        &self,
        ino: Ino,
        process: Process,
        set: SetAttributes,
        clear_set_id: bool,
    ) -> Result<(Attributes, Duration)> {
        self.set_attributes(ino, process, set, clear_set_id).await
    }

    async fn readlink(&self, ino: Ino) -> Result<Bytes> {
        let read = |fs: Arc<Fs>| async move { fs.readlink(ino_in(ino)).await };
        self.stale.check(self.sessions.retry(&[ino], read).await)
    }

    async fn make(&self, parent: Ino, name: &[u8], new: NewNode) -> Result<Entry> {
        let node = fs::Node {
            kind: kind_in(new.kind),
            mode: u32::from(new.mode),
            rdev: new.rdev,
            target: Bytes::new(),
        };
        let request = self.replies.name_request(parent, name);
        let (node, new) = (&node, &new);
        let make = |fs: Arc<Fs>| async move {
            fs.make(ino_in(parent), name, node.clone(), creator_in(new)).await
        };
        self.change(&[parent], make).await.map(|entry| self.replies.created_entry(request, &entry))
    }

    async fn create(
        &self,
        parent: Ino,
        name: &[u8],
        new: NewNode,
        flags: OpenFlags,
    ) -> Result<(Entry, Opened)> {
        self.create_file(parent, name, new, flags).await
    }

    async fn create_unnamed(
        &self,
        parent: Ino,
        new: NewNode,
        flags: OpenFlags,
    ) -> Result<(Entry, Opened)> {
        self.create_unnamed_file(parent, new, flags).await
    }

    async fn symlink(
        &self,
        parent: Ino,
        name: &[u8],
        target: &[u8],
        caller: Caller,
    ) -> Result<Entry> {
        let request = self.replies.name_request(parent, name);
        let make = |fs: Arc<Fs>| async move {
            let node = fs::Node::symlink(Bytes::copy_from_slice(target));
            fs.make(ino_in(parent), name, node, caller_in(caller)).await
        };
        self.change(&[parent], make).await.map(|entry| self.replies.created_entry(request, &entry))
    }

    async fn link(&self, ino: Ino, parent: Ino, name: &[u8]) -> Result<Entry> {
        self.add_link(ino, parent, name).await
    }

    async fn unlink(&self, parent: Ino, name: &[u8]) -> Result<()> {
        let unlink = |fs: Arc<Fs>| async move { fs.unlink(ino_in(parent), name).await };
        self.guarded_change(Change::Removal, &[parent], unlink).await?;
        self.replies.name_removed((parent, name));
        Ok(())
    }

    async fn rmdir(&self, parent: Ino, name: &[u8]) -> Result<()> {
        let rmdir = |fs: Arc<Fs>| async move { fs.rmdir(ino_in(parent), name).await };
        self.guarded_change(Change::Removal, &[parent], rmdir).await?;
        self.replies.name_removed((parent, name));
        Ok(())
    }

    async fn rename(&self, from: (Ino, &[u8]), to: (Ino, &[u8]), flags: RenameFlags) -> Result<()> {
        self.rename_entry(from, to, flags).await
    }

    async fn rename_whiteout(
        &self,
        from: (Ino, &[u8]),
        to: (Ino, &[u8]),
        flags: RenameFlags,
        caller: Caller,
    ) -> Result<()> {
        self.rename_with_whiteout(from, to, flags, caller).await
    }

    async fn open(&self, ino: Ino, flags: OpenFlags) -> Result<Opened> {
        self.open_file(ino, flags).await
    }

    async fn release(&self, ino: Ino, handle: u64, flags: OpenFlags) -> Result<()> {
        self.release_lost_lock(handle).await;
        self.lookups.with(ino, CachedInode::note_release);
        let can_map = open::can_map(flags);
        self.sessions.after_held_writes(ino, move |it| it.close_handle(ino, handle, can_map));
        Ok(())
    }

    async fn read(&self, ino: Ino, handle: u64, offset: u64, length: u32) -> Result<Vec<Bytes>> {
        let range = FileRange::at(offset, length.into());
        self.count_read(self.sessions.read(OpenFile { ino, handle }, offset, range.len()).await)
    }

    async fn read_into_cache(
        &self,
        ino: Ino,
        handle: u64,
        offset: u64,
        length: u32,
        process: Process,
    ) -> Result<Vec<Bytes>> {
        let range = FileRange::at(offset, length.into());
        self.count_read(self.pages.read_pages(OpenFile { ino, handle }, range, process).await)
    }

    async fn write(
        &self,
        ino: Ino,
        handle: u64,
        offset: u64,
        bytes: Bytes,
        options: WriteOptions,
        process: Process,
    ) -> Result<u64> {
        self.monitor.written_bytes.add(bytes.len() as u64);
        self.write_file(OpenFile { ino, handle }, offset, bytes, options, process).await
    }

    async fn flush(&self, ino: Ino, handle: u64) -> Result<()> {
        self.locks.owners.records.lock().note_close(ino, handle, self.world.clock.now());
        if !open::is_writable(handle) {
            return Ok(());
        }
        self.sessions.descriptors.check(ino, handle)?;
        self.fs().note_close(ino_in(ino)).map_err(error_out)
    }

    fn check_handle(&self, ino: Ino, handle: u64) -> Result<()> {
        self.sessions.descriptors.check(ino, handle)
    }

    async fn getlk(&self, ino: Ino, lock: FileLock) -> Result<Option<FileLock>> {
        self.locks.test_lock(ino, lock).await
    }

    async fn setlk(
        &self,
        ino: Ino,
        handle: u64,
        lock: FileLock,
        wait: Option<Interrupted>,
    ) -> Result<()> {
        self.locks.set_record_lock(ino, handle, lock, wait).await
    }

    async fn flock(
        &self,
        ino: Ino,
        handle: u64,
        lock: FileLock,
        wait: Option<Interrupted>,
    ) -> Result<()> {
        self.locks.set_flock(ino, handle, lock, wait).await
    }

    async fn unlock(&self, ino: Ino, owner: Option<u64>, handle: Option<u64>) -> Result<()> {
        match (handle, owner) {
            (Some(handle), _) => {
                // The program goes on after its close, while the unlock waits for the lock service.
                self.sessions.lost_locks.close(handle);
                self.locks.unlock_at_release(ino, handle).await
            }
            (None, Some(owner)) => self.locks.unlock_at_close(ino, LockOwner(owner)).await,
            (None, None) => Ok(()),
        }
    }

    async fn fsync(&self, ino: Ino, _data_only: bool) -> Result<()> {
        let synced =
            self.sessions.retry(&[ino], |fs| async move { fs.fsync(ino_in(ino)).await }).await;
        self.sessions.finish_fsync(ino, synced)
    }

    async fn opendir(&self, ino: Ino) -> Result<Opened> {
        self.require_present_rights(ino, READ).await?;
        let open = |fs: Arc<Fs>| async move { fs.open(ino_in(ino), false).await };
        let (fs, _) = self.stale.check(self.sessions.retry_on(&[ino], open).await)?;
        Ok(self.new_handle(&fs, ino, 0))
    }

    async fn readdir(
        &self,
        ino: Ino,
        cookie: u64,
        max: usize,
        attributes: bool,
    ) -> Result<Vec<DirEntry>> {
        let request = self.replies.name_request(ino, b"");
        let attributes = attributes
            && !self.replies.names.lock().is_contended(ino, request.received)
            && self.listings.lock().wants_attributes(ino, cookie);
        let read =
            |fs: Arc<Fs>| async move { fs.readdir(ino_in(ino), cookie, max, attributes).await };
        let mut entries = self.sessions.retry(&[ino], read).await.map_err(error_out)?;
        self.pages.announce_listing(&mut entries).await;
        if attributes {
            self.listings.lock().note_reply(ino, self.world.clock.now());
        }
        let dirent = |dirent: fs::DirEntry| DirEntry {
            ino: ino_out(dirent.ino),
            kind: kind_out(dirent.kind),
            cookie: dirent.cookie,
            entry: dirent
                .entry
                .map(|entry| self.replies.found_entry(request.with_name(&dirent.name), &entry)),
            name: dirent.name.into(),
        };
        Ok(entries.into_iter().map(dirent).collect())
    }

    async fn releasedir(&self, ino: Ino, handle: u64) -> Result<()> {
        self.sessions.close_handle(ino, handle, false);
        Ok(())
    }

    async fn fsyncdir(&self, ino: Ino) -> Result<()> {
        let synced =
            self.sessions.retry(&[ino], |fs| async move { fs.fsyncdir(ino_in(ino)).await }).await;
        self.sessions.finish_fsync(ino, synced)
    }

    async fn syncfs(&self) -> Result<()> {
        self.sessions.sync_mount().await?;
        self.sessions.descriptors.check_syncfs()
    }

    async fn destroy(&self) -> Result<()> {
        // `Mount::unmount` does the write-back and reports its errors.
        self.teardown.request().await;
        Ok(())
    }

    async fn space(&self, ino: Ino) -> Result<Space> {
        let stat =
            self.sessions.retry(&[], |fs| async move { fs.statfs_at(ino_in(ino)).await }).await;
        let stat = stat.map_err(error_out)?;
        Ok(Space {
            block_size: stat.block_size,
            blocks: stat.blocks,
            free: stat.free,
            inodes: stat.inodes,
            free_inodes: stat.free_inodes,
        })
    }

    async fn getxattr(&self, ino: Ino, name: &[u8]) -> Result<Bytes> {
        self.get_xattr(ino, name).await
    }

    async fn listxattr(&self, ino: Ino) -> Result<Vec<Vec<u8>>> {
        let list = |fs: Arc<Fs>| async move { fs.listxattr(ino_in(ino)).await };
        self.sessions.retry(&[ino], list).await.map_err(error_out)
    }

    async fn setxattr(
        &self,
        ino: Ino,
        name: &[u8],
        value: &[u8],
        mode: XattrMode,
        process: Process,
    ) -> Result<()> {
        self.set_xattr(ino, name, value, mode, process).await
    }

    async fn removexattr(&self, ino: Ino, name: &[u8]) -> Result<()> {
        self.remove_xattr(ino, name).await
    }

    async fn allocate(
        &self,
        ino: Ino,
        offset: u64,
        length: u64,
        mode: Allocate,
        process: Process,
    ) -> Result<()> {
        self.allocate_range(ino, offset, length, mode, process).await
    }

    async fn copy_range(&self, copy: CopyRange) -> Result<u32> {
        copy::copy_range(self, copy).await
    }

    async fn seek(&self, ino: Ino, offset: u64, whence: Whence) -> Result<u64> {
        self.seek_data_or_hole(ino, offset, whence).await
    }
}
