//! Releases the snapshot barrier while the mount is idle. A snapshot then stops no writer, and does
//! not need the session of a mount that has fallen silent.

use std::time::Duration;

use lockservice::{Mode, Span};

use crate::{
    barrier::{Barrier, state::BarrierHold},
    layout::geometry::{LOCK_BARRIER, LOCK_BEFORE_BARRIER, LOCK_UNCHANGED},
    timing::{RELEASE_BARRIER_AFTER, RELEASE_WANTED_BARRIER_AFTER},
};

impl Barrier {
    /// Asks for the release of the barrier at the next short pause between changes.
    pub(crate) fn release_when_idle(&self) {
        let mut state = self.ctx.state.lock();
        state.barrier.is_wanted = state.barrier.hold == BarrierHold::Held;
        self.ctx.signals.release_barrier.notify_one();
    }

    /// Releases all locks that a snapshot needs, if that is due. After an error, the snapshot revokes
    /// them instead.
    pub(crate) async fn release_if_idle(&self) {
        while self.ctx.state.lock().barrier.is_wanted {
            self.ctx.world.clock.sleep(RELEASE_WANTED_BARRIER_AFTER).await;
            if !self.is_held() || self.release_after(RELEASE_WANTED_BARRIER_AFTER).await {
                self.ctx.state.lock().barrier.is_wanted = false;
            }
        }
        if !self.ctx.config.saves_when_idle
            || !self.is_idle_for(RELEASE_BARRIER_AFTER)
            || self.is_held() && !self.release_after(RELEASE_BARRIER_AFTER).await
        {
            return;
        }
        let _guard = self.barrier_mutex.lock().await;
        for name in [LOCK_BEFORE_BARRIER, LOCK_UNCHANGED] {
            let is_released = self.ctx.state.lock().barrier.hold == BarrierHold::Released;
            if is_released && self.ctx.locks.held(name, Mode::Shared).is_some() {
                let _ = self.ctx.locks.give_up(Span::one(name)).await;
            }
        }
    }

    /// Flushes and releases the barrier if the mount is idle for `time`, and returns whether it did. A
    /// writer that resumes during the flush does not wait.
    async fn release_after(&self, time: Duration) -> bool {
        self.is_idle_for(time)
            && self.flush_once().await.is_ok()
            && self.is_idle_for(time)
            && self.is_held()
            && self.ctx.locks.give_up(Span::one(LOCK_BARRIER)).await.is_ok()
    }

    fn is_idle_for(&self, time: Duration) -> bool {
        let state = self.ctx.state.lock();
        self.ctx.world.clock.now().since(state.last_change.max(state.barrier.acquired)) >= time
    }
}
