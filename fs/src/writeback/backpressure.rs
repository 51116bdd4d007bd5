//! Makes writers wait while there is too much dirty data. `writeback::state::throttle` decides the
//! limit.

use crate::{error::Error, writeback::Writeback};

impl Writeback {
    /// Waits until one write is admitted.
    ///
    /// Only dirty data counts. Clean pages are evicted by the operations that need their memory, so
    /// a writer that waited for eviction would wait for itself.
    pub(crate) async fn wait_for_admission(&self) -> Result<(), Error> {
        let capacity = self.ctx.config.cache_bytes;
        let round = self.ctx.state.lock().throttle.enqueue();
        self.ctx
            .wait_until(|state| {
                self.ctx.admit_writers(state);
                if state.throttle.round() > round {
                    return true;
                }
                // The job that was writing the dirty files until now may have been an fsync's.
                if state.writeback.files().any(|ino| state.writeback.can_start(&state.cache, ino)) {
                    self.ctx.signals.write_back.notify_one();
                }
                state.has_room_beside_failed_files(capacity)
            })
            .await
    }
}
