//! Releases the snapshot barrier while the mount is idle, so that a snapshot for read replicas stops
//! no writer.

use std::{sync::Arc, time::Duration};

use lockservice::Span;

use crate::{barrier::Barrier, layout::geometry::LOCK_BARRIER};

/// A mount is idle after this time without a change.
const IDLE_TIME: Duration = Duration::from_millis(250);

impl Barrier {
    /// Starts a task that flushes and releases the barrier at the next pause between changes.
    pub(crate) fn release_when_idle(&self) {
        let mut seen = {
            let mut state = self.ctx.state.lock();
            if std::mem::replace(&mut state.barrier.is_waiting_for_idle, true) {
                return;
            }
            state.counters.changes
        };
        let weak = self.weak_self.clone();
        let clock = Arc::clone(&self.ctx.world.clock);
        self.ctx.world.spawn("release the barrier when idle", async move {
            loop {
                clock.sleep(IDLE_TIME).await;
                let Some(this) = weak.upgrade() else { return };
                if !this.is_held() || this.flush_if_idle(seen).await {
                    this.ctx.state.lock().barrier.is_waiting_for_idle = false;
                    if this.is_held() {
                        // After an error the publisher revokes the barrier instead.
                        let _ = this.ctx.locks.give_up(Span::one(LOCK_BARRIER)).await;
                    }
                    return;
                }
                seen = this.ctx.state.lock().counters.changes;
            }
        });
    }

    /// Flushes if the count of changes is still `seen`. Returns whether the flush succeeded and the
    /// mount stayed idle. A writer that resumes during the flush does not wait.
    async fn flush_if_idle(&self, seen: u64) -> bool {
        let is_idle = || self.ctx.state.lock().counters.changes == seen;
        is_idle() && self.flush_once().await.is_ok() && is_idle()
    }
}
