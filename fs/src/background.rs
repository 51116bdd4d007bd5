//! The background tasks of a mount.
//!
//! A call that needs a write-back, commit or checkpoint signals a task or spawns one, and then
//! waits. A timeout or a cancellation of the call therefore cannot interrupt those writes.

use std::{pin::pin, sync::Arc, time::Duration};

use futures_util::future::{Either, select};
use tokio::sync::Notify;
use world::background;

use crate::{
    context::signals::Signals,
    error::Error,
    fs::Fs,
    timing::{RELEASE_UNUSED_LOCKS_AFTER, SAVE_AFTER},
};

/// How often the background tasks check for due work.
const TICK: Duration = Duration::from_secs(1);
/// How often unused ranges are dropped from the write intents.
const INTENTS_TRIM_INTERVAL: Duration = Duration::from_secs(30);
/// How often the inodes that were not used since the last time are packed.
const PACK_INTERVAL: Duration = Duration::from_secs(10);
/// How long orphans accumulate before they are freed together.
const RECLAIM_DELAY: Duration = Duration::from_millis(200);
/// While each such delay adds this many orphans, a program is removing a tree, and freeing would slow it.
const BUSY_REMOVAL: usize = 100;
/// Other mounts may be short of space, so that postpones the freeing by at most this many delays.
const MAX_RECLAIM_DELAYS: u32 = 10;

/// Starts the background tasks. They end when the mount stops or is dropped.
pub(crate) fn start(fs: &Arc<Fs>) {
    let commit_interval = fs.ctx.config.log_push_after;
    let retry_interval = fs.ctx.config.data_push_after.max(TICK);
    spawn_loop(fs, "journal commit", |s| &s.commit, commit_interval, commit_task);
    spawn_loop(fs, "write-back", |s| &s.write_back, TICK, write_back_task);
    spawn_loop(fs, "maintenance", |s| &s.never, TICK, maintenance_task);
    spawn_loop(fs, "pack inodes", |s| &s.never, PACK_INTERVAL, pack_task);
    spawn_loop(fs, "checkpoint", |s| &s.checkpoint, TICK, checkpoint_task);
    spawn_loop(fs, "reclaim", |s| &s.reclaim, TICK, reclaim_task);
    spawn_loop(fs, "write intents", |s| &s.never, INTENTS_TRIM_INTERVAL, intents_task);
    spawn_loop(fs, "write-back retry", |s| &s.never, retry_interval, retry_write_back_task);
    spawn_loop(fs, "release the barrier", |s| &s.release_barrier, TICK, barrier_task);
    spawn_loop(fs, "release unused locks", |s| &s.never, TICK, unused_locks_task);
    if fs.ctx.config.saves_when_idle {
        spawn_loop(fs, "save when idle", |s| &s.never, TICK, save_task);
    }
    if fs.journal.uses_quorum() {
        spawn_loop(fs, "journal replicas", |s| &s.journal_replicas, TICK, replicas_task);
    }
}

/// Spawns a task that runs `work` whenever `signal` is sent or `interval` has passed. The
/// second argument of `work` is `true` after a signal.
fn spawn_loop<F>(
    fs: &Arc<Fs>,
    name: &'static str,
    signal: fn(&Signals) -> &Notify,
    interval: Duration,
    work: fn(Arc<Fs>, bool) -> F,
) where
    F: Future<Output = ()> + Send + 'static,
{
    let weak = Arc::downgrade(fs);
    let signals = Arc::clone(&fs.ctx.signals);
    let world = fs.ctx.world.clone();
    background::spawn(&fs.ctx.world, name, async move {
        loop {
            let signalled = {
                let notified = pin!(signal(&signals).notified());
                matches!(select(notified, world.clock.sleep(interval)).await, Either::Left(_))
            };
            let Some(fs) = weak.upgrade() else { return };
            if fs.ctx.state.lock().status.is_stopped() {
                return;
            }
            work(fs, signalled).await;
        }
    });
}

async fn commit_task(fs: Arc<Fs>, _signalled: bool) {
    if let Err(error) = fs.journal.run_commit().await {
        fs.ctx.fail(error);
    }
}

/// Periodic work that must not wait behind a busy write-back.
async fn maintenance_task(fs: Arc<Fs>, _signalled: bool) {
    {
        let state = &mut *fs.ctx.state.lock();
        state.external_memory.locks = fs.ctx.locks.memory();
        state.scans.tick();
        state.intents.settle(&state.allocator, state.journal.checkpointed());
        state.loan_hints.tick(fs.ctx.world.clock.now());
        state.forwarded_appends.tick(fs.ctx.world.clock.now());
        if !state.gates.is_empty() {
            let held = fs.ctx.locks.all_held();
            state.gates.sweep(|span, mode| {
                held.iter().any(|held| held.span.overlaps(span) && held.mode >= mode)
            });
        }
    }
    while fs.ctx.state.lock().cache.sweep_clock() {}
    fs.space_grant.review();
    world::buffer::release_if_unused();
    fs.advisory.release_idle_turn_locks();
    fs.prefetcher.release_unused_upgrades();
    fs.sharing.recall_expired_loans();
    fs.sharing.commit_former_lenders();
    fs.snapshots.close_idle(fs.ctx.world.clock.now());
    fs.retained.lock().expire(&fs.ctx);
    let snapshot_bytes = fs.snapshot_cache_bytes();
    fs.ctx.state.lock().external_memory.snapshots = snapshot_bytes;
    // A safety net: a missing wake-up delays a call until the next tick, not until its deadline.
    fs.ctx.signals.state_changed.notify_waiters();
}

/// Waits until no call has changed anything for `time`.
async fn wait_for_pause(fs: &Fs, time: Duration) {
    let clock = &fs.ctx.world.clock;
    let due = || fs.ctx.state.lock().last_change + time;
    while clock.now() < due() {
        clock.sleep_until(due()).await;
    }
}

async fn save_task(fs: Arc<Fs>, _signalled: bool) {
    wait_for_pause(&fs, SAVE_AFTER).await;
    // An error stays with its file, or stops the mount.
    let _ = fs.writeback.save().await;
}

async fn unused_locks_task(fs: Arc<Fs>, _signalled: bool) {
    wait_for_pause(&fs, RELEASE_UNUSED_LOCKS_AFTER).await;
    fs.prefetcher.downgrade_extra_locks().await;
}

async fn barrier_task(fs: Arc<Fs>, _signalled: bool) {
    fs.barrier.release_if_idle().await;
}

async fn pack_task(fs: Arc<Fs>, _signalled: bool) {
    while fs.ctx.state.lock().cache.pack_unused_inodes() {}
}

async fn write_back_task(fs: Arc<Fs>, _signalled: bool) {
    fs.writeback.write_back_due().await;
}

async fn retry_write_back_task(fs: Arc<Fs>, _signalled: bool) {
    fs.writeback.retry_failed().await;
}

async fn checkpoint_task(fs: Arc<Fs>, signalled: bool) {
    fs.journal.checkpoint_if_due(signalled).await;
}

async fn replicas_task(fs: Arc<Fs>, _signalled: bool) {
    fs.journal.maintain_replicas().await;
}

async fn intents_task(fs: Arc<Fs>, _signalled: bool) {
    background::record(&fs.writeback.trim_intents().await);
}

async fn wait_for_pause_in_removals(fs: &Fs) {
    let orphans = || fs.ctx.state.lock().reclaim.orphan_count();
    for _ in 0..MAX_RECLAIM_DELAYS {
        let before = orphans();
        fs.ctx.world.clock.sleep(RECLAIM_DELAY).await;
        if orphans() < before + BUSY_REMOVAL {
            return;
        }
    }
}

async fn reclaim_task(fs: Arc<Fs>, signalled: bool) {
    if signalled {
        wait_for_pause_in_removals(&fs).await;
    }
    let has_work = {
        let mut state = fs.ctx.state.lock();
        state.reclaim.requeue_due(fs.ctx.world.clock.now());
        state.reclaim.has_work()
    };
    if has_work
        && let Err(error) = fs.reclaim.run().await
        && error != Error::Closed
    {
        background::failed(&error);
        tracing::warn!(%error, "cannot free deleted files; will retry");
    } else {
        background::succeeded();
    }
    if fs.quotas.take_reclaim_awaited() {
        // A separate task, because on a full disk the commit waits for further reclaim.
        fs.ctx.world.clone().spawn("publish quota usage", async move {
            if let Err(error) = fs.quotas.publish_usage().await {
                tracing::debug!(%error, "cannot publish quota usage");
            }
        });
    }
}
