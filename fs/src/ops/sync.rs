//! `fsync` and its relatives, and the reporting of write-back errors.

use metrics::waits::Cause;
use world::Time;

use crate::{
    bug::Bug, cache::state::entry::CachedInode, error::Error, fs::Fs, layout::geometry::InodeNo,
};
use bytes::Bytes;
use lockservice::Span;

impl Fs {
    /// Makes the data, the inode and its names durable, whichever mount changed them, and every
    /// name that this mount has changed or seen. That excludes another mount's rename of an
    /// ancestor until this mount has looked it up.
    ///
    /// # Errors
    /// An unreported write-back error of the file, or a disk error.
    #[world::compile_once]
    pub async fn fsync(&self, ino: InodeNo) -> Result<(), Error> {
        if ino.is_in_snapshots() || self.is_follower() {
            return Ok(());
        }
        if !(Bug::SyncUnderLoan.is_enabled() && self.ctx.state.lock().borrowed.get(ino).is_some()) {
            self.driver.acquire_shared(ino).await?;
        }
        if let Some(cached) = self.ctx.state.lock().cache.inode_mut(ino) {
            cached.was_synced = true;
        }
        let mut deadline = self.ctx.new_deadline();
        self.wait_for_data(&mut deadline, self.writeback.write_for_commit(ino)).await?;
        self.take_writeback_error(ino)?;
        if Bug::SyncUnlogged.is_enabled() {
            return Ok(());
        }
        self.wait_for_commit(&mut deadline).await
    }

    /// Does the part of [`Fs::fsync`] that can run out of space, without the commit. The data that
    /// this mount has written to `ino` is then durable after the next [`Fs::sync_metadata`].
    ///
    /// # Errors
    /// As [`Fs::fsync`].
    #[world::compile_once]
    pub async fn write_back(&self, ino: InodeNo) -> Result<(), Error> {
        let mut deadline = self.ctx.new_deadline();
        self.wait_for_data(&mut deadline, self.writeback.write_for_commit(ino)).await?;
        self.take_writeback_error(ino)
    }

    /// Makes the directory's entries, attributes and name durable, whichever mount changed them.
    /// Its ancestors are as for [`Fs::fsync`].
    ///
    /// # Errors
    /// If the disk fails.
    #[world::compile_once]
    pub async fn fsyncdir(&self, ino: InodeNo) -> Result<(), Error> {
        if ino.is_in_snapshots() || self.is_follower() {
            return Ok(());
        }
        self.driver.acquire_shared(ino).await?;
        self.sync_metadata().await
    }

    /// Makes all changes of names and attributes on this mount durable, and the names that this
    /// mount has seen through loans.
    ///
    /// # Errors
    /// If the disk fails.
    pub async fn sync_metadata(&self) -> Result<(), Error> {
        let mut deadline = self.ctx.new_deadline();
        self.wait_for_commit(&mut deadline).await
    }

    /// For `close(2)` of a descriptor that may have written. The kernel releases the handle only later.
    ///
    /// # Errors
    /// As [`Fs::take_writeback_error`].
    pub fn note_close(&self, ino: InodeNo) -> Result<(), Error> {
        {
            let state = &mut *self.ctx.state.lock();
            state.writeback.note_close(&state.cache, ino);
        }
        self.take_writeback_error(ino)
    }

    /// Reports, once, an error of an earlier write-back of `ino`. Does no I/O.
    ///
    /// # Errors
    /// The write-back error, if there is one.
    pub fn take_writeback_error(&self, ino: InodeNo) -> Result<(), Error> {
        let mut state = self.ctx.state.lock();
        let failed = state.cache.inode_mut(ino).and_then(|cached| cached.error.take());
        let failed = failed.or_else(|| state.open_files.take_error(ino));
        failed.map_or(Ok(()), Err)
    }

    /// Makes everything durable that was done on this mount before the call.
    ///
    /// # Errors
    /// If the disk fails. The write-back error of a file is reported again by its `fsync` or
    /// `close`.
    #[world::compile_once]
    pub async fn sync(&self) -> Result<(), Error> {
        let dirty: Vec<InodeNo> = self.ctx.state.lock().writeback.files().collect();
        let mut deadline = self.ctx.new_deadline();
        self.wait_for_data(&mut deadline, self.writeback.write_back(dirty.clone())).await?;
        self.wait_for_commit(&mut deadline).await?;
        let state = self.ctx.state.lock();
        let files = dirty.iter().filter_map(|ino| state.cache.inode(*ino));
        let mut failed = files
            .filter(|cached| cached.needs_write_back())
            .filter_map(|cached| cached.error.as_ref());
        failed.next().map_or(Ok(()), |error| Err(error.clone()))
    }

    async fn wait_for_data(
        &self,
        deadline: &mut Time,
        write_back: impl Future<Output = Result<(), Error>> + Send,
    ) -> Result<(), Error> {
        let _timer = self.ctx.time_wait(Cause::WriteBack, None);
        self.ctx.while_progressing(deadline, "the virtual disk", write_back).await
    }

    async fn wait_for_commit(&self, deadline: &mut Time) -> Result<(), Error> {
        let _timer = self.ctx.time_wait(Cause::Journal, None);
        self.ctx.while_progressing(deadline, "the journal", self.journal.commit_for_sync()).await?;
        self.ctx.while_progressing(deadline, "another mount", self.sharing.commit_lenders()).await
    }

    /// Releases the locks of `inodes`, so that no other client waits for them if this one stalls.
    ///
    /// # Errors
    /// If the session has ended, or a release takes too long.
    pub async fn release_locks(&self, inodes: &[InodeNo]) -> Result<(), Error> {
        let locked = inodes.iter().filter(|ino| ino.is_valid() && !ino.is_in_snapshots());
        let releases = locked.map(|ino| self.ctx.locks.give_up(Span::one(ino.lock())));
        futures_util::future::try_join_all(releases).await?;
        Ok(())
    }

    /// [`Fs::write_mapped`] and [`Fs::fsync`], which a revocation counts as one write.
    ///
    /// # Errors
    /// As those two.
    pub async fn write_mapped_durably(
        &self,
        ino: InodeNo,
        offset: u64,
        data: Bytes,
    ) -> Result<(), Error> {
        let _writing = self.invalidator.begin_mapped_write(ino);
        self.write_mapped(ino, offset, data).await?;
        self.fsync(ino).await
    }

    /// Whether all that the file system has changed below `directory` is certainly durable. It takes no lock, so that it
    /// can answer in an outage. Other changes count too, unless `statfs` has found a quota on `directory`.
    #[must_use]
    pub fn is_saved(&self, directory: InodeNo) -> bool {
        let state = self.ctx.state.lock();
        let roots = state.quota_roots.iter();
        let own: Vec<u32> = roots.filter(|it| *it.1 == directory).map(|it| it.0.get()).collect();
        let current = state.cache.inode(directory).map(|cached| cached.inode.quota);
        // The new files of a removed quota have no number.
        let may_be_below = |quota: u32| {
            own.is_empty() || own.contains(&quota) || quota == 0 || Some(quota) == current
        };
        let has_unsaved_data = |cached: &CachedInode| {
            (cached.busy || cached.needs_write_back()) && may_be_below(cached.inode.quota)
        };
        !state.status.is_stopped()
            && !state.journal.uncommitted_quotas().any(may_be_below)
            && !state.cache.inodes_in(..).any(|(_, cached)| has_unsaved_data(cached))
    }
}
