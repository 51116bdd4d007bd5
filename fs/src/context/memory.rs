//! Starts the work that frees cache memory, and admits writers. `state::memory` sets the shares.

use blockstore::Direction;
use world::Time;

use crate::{
    cache::state::{Cache, read_ahead_limit::DistanceLimit},
    context::Context,
    journal::state::MAX_UNCOMMITTED_BYTES,
    state::State,
};

/// The estimate of uncommitted bytes at which the estimate is refined. If half of it remains, a
/// commit starts early.
const EARLY_COMMIT_BYTES: u64 = MAX_UNCOMMITTED_BYTES / 2;

impl Context {
    /// Signals the tasks whose work has become due through a transaction.
    pub(crate) fn signal_due_work(&self, state: &mut State) {
        if state.journal.uncommitted_bytes() > EARLY_COMMIT_BYTES {
            state.journal.refine_estimate(&mut state.cache);
            if state.journal.uncommitted_bytes() > EARLY_COMMIT_BYTES / 2 {
                self.signals.commit.notify_one();
            }
        }
        if state.reclaim.has_work() {
            self.signals.reclaim.notify_one();
        }
        self.balance_memory(state);
    }

    /// Admits waiting writers, and signals the task for each kind of dirty state that exceeds its
    /// share of the cache.
    pub(crate) fn balance_memory(&self, state: &mut State) {
        let capacity = self.config.cache_bytes;
        self.admit_writers(state);
        if state.has_dirty_pressure(capacity) {
            self.signals.write_back.notify_one();
        }
        let share = state.available(capacity) / 8;
        if state.journal.uncommitted_cost() > share || state.written.bytes() > 2 * share {
            self.signals.commit.notify_one();
        }
        if state.journal.checkpoint_cost() > share {
            self.signals.checkpoint.notify_one();
        }
    }

    /// Admits the waiting writers if there is room. Called whenever dirty data may have shrunk.
    pub(crate) fn admit_writers(&self, state: &mut State) {
        state.throttle.follow(self.disk.flow(Direction::Write));
        if state.throttle.has_waiters()
            && state.throttle.has_room(state.dirty_cost(), state.available(self.config.cache_bytes))
        {
            state.throttle.admit_waiters();
            self.signals.state_changed.notify_waiters();
        }
    }

    pub(crate) fn read_ahead_limit(&self, cache: &Cache) -> DistanceLimit {
        cache.read_ahead_limit.pages(self.cache_capacity(), self.disk.flow(Direction::Read))
    }

    /// Implements [`crate::Fs::last_write_back_progress`].
    pub(crate) fn last_write_back_progress(&self) -> Option<Time> {
        self.state.lock().throttle.last_progress()
    }
}
