//! Write-back jobs. A job claims its files, plans their writes, makes the data durable, and then
//! records the result in the inodes and bitmaps.

use std::collections::{BTreeMap, BTreeSet};

use blockstore::Offset;
use bytes::Bytes;
use futures_util::future::try_join_all;
use lockservice::Span;
use tokio::sync::oneshot;

use crate::{
    cache::state::{INODE_COST, entry::CachedInode},
    disk::{WhenFull, coalesce::coalesce_runs},
    error::Error,
    layout::geometry::{Extent, InodeNo},
    state::State,
    txn::Access,
    writeback::{Writeback, plan::Plan, stall::Outcome},
};

/// The most files that are planned or finished in one transaction.
const MAX_BATCH_FILES: usize = 128;

impl Writeback {
    /// Waits until the data written to `inos` before the call is durable, and their cached inodes
    /// refer to it. A write error is not returned: it stays with the file until fsync or close
    /// reports it.
    pub(crate) async fn write_back(&self, inos: Vec<InodeNo>) -> Result<(), Error> {
        let mut remaining = inos;
        let mut pause = None;
        loop {
            let (claimed, mut busy) = self.claim_dirty(&remaining);
            drop(pause.replace(self.ctx.pause_write_back(&busy)));
            // The commit waits for renamed files. They get their own job, because the other files
            // may in turn have to wait for the commit.
            let (renamed, others): (Vec<_>, Vec<_>) = {
                let state = self.ctx.state.lock();
                claimed.into_iter().partition(|ino| state.journal.waits_for(*ino))
            };
            let groups = [renamed, others].into_iter().filter(|inos| !inos.is_empty());
            let jobs: Vec<_> = groups.map(|inos| self.start_job(inos)).collect::<Result<_, _>>()?;
            for job in jobs {
                busy.extend(job.await.unwrap_or_default());
            }
            if busy.is_empty() {
                return self.ctx.state.lock().status.check();
            }
            self.ctx.wait_until(|state| busy.iter().all(|ino| is_available(state, *ino))).await?;
            remaining = busy;
        }
    }

    /// Starts a job for claimed files. The receiver completes when the job has released them. It
    /// yields the files if the job was detached, because they then need another one.
    fn start_job(&self, inos: Vec<InodeNo>) -> Result<oneshot::Receiver<Vec<InodeNo>>, Error> {
        let this = self.weak_self.upgrade().ok_or(Error::Closed)?;
        let (sender, receiver) = oneshot::channel();
        self.ctx.world.spawn("write-back job", async move {
            let mut sender = Some(sender);
            // The caller may have stopped waiting.
            let mut report = |unwritten| drop(sender.take().map(|it| it.send(unwritten)));
            let result = this.run_job(&inos, || report(inos.clone())).await;
            if result != Ok(Outcome::Detached) {
                this.release_inodes(&inos, result.as_ref().err());
                report(Vec::new());
            }
        });
        Ok(receiver)
    }

    /// Claims the idle files among `inos` that need write-back. Returns them, and the busy files.
    fn claim_dirty(&self, inos: &[InodeNo]) -> (Vec<InodeNo>, Vec<InodeNo>) {
        let state = &mut *self.ctx.state.lock();
        let mut claimed = Vec::new();
        let mut busy = Vec::new();
        for ino in inos {
            let epoch = state.cache.next_sequence();
            let Some(cached) = state.cache.inode_mut(*ino) else { continue };
            if cached.busy {
                busy.push(*ino);
            } else if cached.needs_write_back() {
                state.writeback.claim(cached);
                // A load in flight may return data that this job is about to overwrite.
                cached.disk_epoch = epoch;
                claimed.push(*ino);
            }
        }
        (claimed, busy)
    }

    /// Makes claimed inodes idle again, and wakes the calls that wait for them.
    pub(crate) fn release_inodes(&self, inos: &[InodeNo], error: Option<&Error>) {
        let now = self.ctx.world.clock.now();
        {
            let state = &mut *self.ctx.state.lock();
            state.writeback.release(&mut state.cache, inos, error, now);
        }
        self.ctx.signals.state_changed.notify_waiters();
    }

    async fn run_job(
        &self,
        inos: &[InodeNo],
        on_detached: impl FnOnce() + Send,
    ) -> Result<Outcome, Error> {
        self.journal.wait_for_snapshot().await?;
        let mut plans = Vec::with_capacity(inos.len());
        for batch in inos.chunks(MAX_BATCH_FILES) {
            match self.plan_batch(batch).await {
                Ok(planned) => plans.extend(planned),
                Err(error) => {
                    self.abandon_plans(&plans);
                    return Err(error);
                }
            }
        }
        let written = self.write_plans(inos, &plans, on_detached).await;
        if written != Ok(Outcome::Durable) {
            self.abandon_plans(&plans);
            return written;
        }
        // The allocation maps of several files may not fit in one journal record.
        plans.sort_by_key(|plan| plan.edits_map);
        let (plain, sparse) = plans.split_at(plans.partition_point(|plan| !plan.edits_map));
        let mut finished = 0;
        for batch in plain.chunks(MAX_BATCH_FILES).chain(sparse.chunks(1)) {
            if let Err(error) =
                self.driver.run_as(Access::Finish, |tx| tx.finish_plans(batch)).await
            {
                self.abandon_plans(&plans[finished..]);
                return Err(error);
            }
            finished += batch.len();
        }
        Ok(Outcome::Durable)
    }

    async fn write_plans(
        &self,
        inos: &[InodeNo],
        plans: &[Plan],
        on_detached: impl FnOnce() + Send,
    ) -> Result<Outcome, Error> {
        let new_bitmaps: BTreeSet<Offset> =
            plans.iter().flat_map(|plan| plan.new_bitmaps.iter().copied()).collect();
        if !new_bitmaps.is_empty() {
            self.journal.commit_new_bitmaps(&Vec::from_iter(new_bitmaps)).await?;
        }
        self.write_or_detach(inos, plans, on_detached).await
    }

    /// Performs `discards` and the writes of `plans`, and flushes them.
    pub(super) async fn write_pages(
        &self,
        plans: &[Plan],
        discards: &[(Offset, u64)],
    ) -> Result<(), Error> {
        try_join_all(
            discards
                .iter()
                .map(|(at, length)| self.ctx.retry_io(move || self.ctx.disk.discard(*at, *length))),
        )
        .await?;
        let planned = plans.iter().flat_map(|plan| &plan.runs);
        let mut runs: Vec<(Offset, Bytes)> =
            planned.map(|it| (it.at, it.run.bytes.clone())).collect();
        runs.sort_unstable_by_key(|(at, _)| *at);
        let new_extents: BTreeMap<Offset, u64> = plans
            .iter()
            .flat_map(Plan::new_extents)
            .map(|extent| (extent.address(), extent.bytes()))
            .collect();
        let writes = coalesce_runs(&runs, &new_extents);
        let bytes: u64 = runs.iter().map(|(_, bytes)| bytes.len() as u64).sum();
        let cost = bytes + plans.len() as u64 * INODE_COST;
        self.write_durably(&writes, cost, !discards.is_empty()).await
    }

    /// Gives up the extents of unfinished plans. They may hold data, so they stay reserved until they
    /// are discarded.
    fn abandon_plans(&self, plans: &[Plan]) {
        let extents: Vec<Extent> = plans.iter().flat_map(Plan::new_extents).collect();
        let Some(this) = self.weak_self.upgrade() else { return };
        self.ctx.world.spawn("discard after a failed write-back", async move {
            for extent in extents {
                // With snapshots a discard can need space, and nothing else would repeat it.
                let discard = || this.ctx.disk.discard(extent.address(), extent.bytes());
                let discarded = this.ctx.retry_io_with(WhenFull::Wait, discard).await;
                if discarded.is_ok() && this.ctx.retry_io(|| this.ctx.disk.flush()).await.is_ok() {
                    this.ctx.state.lock().unreserve(extent);
                    this.ctx.signals.state_changed.notify_waiters();
                }
            }
        });
    }
}

/// Whether a new job for `ino` would not have to wait for an earlier one.
fn is_available(state: &State, ino: InodeNo) -> bool {
    let is_dirty = state.cache.inode(ino).is_some_and(CachedInode::needs_write_back);
    !(state.cache.is_busy(ino) || is_dirty && state.stalls.has_detached_in(Span::one(ino.lock())))
}
