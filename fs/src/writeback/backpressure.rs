//! Makes writers wait while there is too much dirty data. `state::throttle` decides the limit.

use world::Time;

use crate::{
    error::Error,
    fs::Fs,
    state::{State, throttle::hard_limit},
};

impl Fs {
    /// Waits until one write is admitted.
    ///
    /// Only dirty data counts. Clean pages are evicted by the operations that need their memory, so
    /// a writer that waited for eviction would wait for itself.
    pub(crate) async fn wait_for_admission(&self) -> Result<(), Error> {
        let capacity = self.config.cache_bytes;
        let round = self.state.lock().throttle.enqueue();
        self.wait_until(|state| {
            self.admit_writers(state);
            if state.throttle.round() > round {
                return true;
            }
            // The job that was writing the dirty files until now may have been an fsync's.
            if state.writeback.files().any(|ino| state.writeback.can_start(&state.cache, ino)) {
                self.signals.write_back.notify_one();
            }
            // Files whose write-back failed do not drain, so only the hard limit applies.
            state.dirty_cost() < hard_limit(capacity) && state.writeback.all_failed(&state.cache)
        })
        .await
    }

    /// Admits the waiting writers if there is room. Called whenever dirty data may have shrunk.
    pub(crate) fn admit_writers(&self, state: &mut State) {
        if state.throttle.has_waiters()
            && state.throttle.has_room(state.dirty_cost(), self.config.cache_bytes)
        {
            state.throttle.admit_waiters();
            self.signals.state_changed.notify_waiters();
        }
    }

    /// When write-back last brought file data to stable storage. A call that waits for write-back
    /// is slow rather than stuck as long as this advances.
    #[must_use]
    pub fn last_write_back_progress(&self) -> Option<Time> {
        self.state.lock().throttle.last_progress()
    }
}
