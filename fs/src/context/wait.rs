//! The ways in which a call waits: for a condition on the state, under a fixed deadline, or under a
//! deadline that progress extends.

use std::{pin::pin, time::Duration};

use metrics::waits::Cause;
use world::Time;

use crate::{context::Context, error::Error, layout::geometry::InodeNo, state::State};

/// While this guard lives, background write-back starts no new job for its files. Otherwise a file
/// that is written continuously would be in another job before the waiter could run.
pub(crate) struct WriteBackPause<'a> {
    ctx: &'a Context,
    inos: Vec<InodeNo>,
}

impl Drop for WriteBackPause<'_> {
    fn drop(&mut self) {
        let mut state = self.ctx.state.lock();
        for ino in &self.inos {
            state.writeback.resume(*ino);
        }
        self.ctx.balance_memory(&mut state);
    }
}

/// Times one wait until it is dropped.
pub(crate) struct WaitTimer<'a> {
    ctx: &'a Context,
    cause: Cause,
    /// The file whose lock is awaited.
    file: Option<InodeNo>,
    started: Time,
}

impl Drop for WaitTimer<'_> {
    fn drop(&mut self) {
        let waited = self.ctx.world.clock.now().since(self.started);
        self.ctx.latencies.waits[self.cause as usize].record(waited);
        metrics::waits::record(self.cause, waited, self.file.map(|ino| ino.0));
        if let Some(ino) = self.file {
            self.ctx.state.lock().contention.end_wait(ino);
        }
    }
}

impl Context {
    /// Begins a wait. The state mutex must not be held while the result is created or dropped.
    pub(crate) fn time_wait(&self, cause: Cause, file: Option<InodeNo>) -> WaitTimer<'_> {
        if let Some(ino) = file {
            self.state.lock().contention.begin_wait(ino);
        }
        WaitTimer { ctx: self, cause, file, started: self.world.clock.now() }
    }

    pub(crate) fn pause_write_back(&self, inos: &[InodeNo]) -> WriteBackPause<'_> {
        let mut state = self.state.lock();
        for ino in inos {
            state.writeback.pause(*ino);
        }
        WriteBackPause { ctx: self, inos: inos.to_vec() }
    }

    /// Waits until `condition` holds, or fails when the mount stops. The condition is checked after
    /// each `state_changed` signal. There is no deadline: the caller must add one if it needs one.
    pub(crate) async fn wait_until(
        &self,
        mut condition: impl FnMut(&mut State) -> bool + Send,
    ) -> Result<(), Error> {
        loop {
            let mut notified = pin!(self.signals.state_changed.notified());
            notified.as_mut().enable();
            {
                let mut state = self.state.lock();
                // First, because a failure empties the state, which satisfies most conditions.
                state.status.check()?;
                if condition(&mut state) {
                    return Ok(());
                }
            }
            notified.await;
        }
    }

    /// The deadline of a call that starts to wait now.
    pub(crate) fn new_deadline(&self) -> Time {
        self.world.clock.now() + self.config.patience
    }

    /// Runs `work` until `deadline`. `waiting_for` goes into the timeout error.
    pub(crate) async fn with_deadline<T>(
        &self,
        deadline: Time,
        waiting_for: &'static str,
        work: impl Future<Output = Result<T, Error>> + Send,
    ) -> Result<T, Error> {
        match self.world.until(deadline, work).await {
            Ok(result) => result,
            Err(world::Elapsed) => Err(Error::Late(waiting_for)),
        }
    }

    /// As [`Self::with_deadline`], for `work` that may wait for write-back: every advance of
    /// write-back moves `deadline` to a full timeout later.
    ///
    /// The wait is still bounded. A flush covers all writes of the mount, so one write that is
    /// stuck stops the progress of all.
    pub(crate) async fn while_progressing<T>(
        &self,
        deadline: &mut Time,
        waiting_for: &'static str,
        work: impl Future<Output = Result<T, Error>> + Send,
    ) -> Result<T, Error> {
        let mut work = pin!(work);
        loop {
            let result = self.world.until(*deadline, &mut work).await;
            let extended = self.last_write_back_progress().map(|at| at + self.config.patience);
            let extended = extended.filter(|extended| *extended > *deadline);
            *deadline = extended.unwrap_or(*deadline);
            match result {
                Ok(result) => return result,
                Err(world::Elapsed) if extended.is_none() => return Err(Error::Late(waiting_for)),
                Err(world::Elapsed) => {}
            }
        }
    }

    /// Records that a checkpoint or reclaim has completed a step. See [`Self::until_stalled`].
    pub(crate) fn note_progress(&self) {
        let now = self.world.clock.now();
        self.state.lock().status.record_progress(now);
    }

    /// Runs `work` until write-back, checkpoints and reclaim have all made no progress for
    /// `timeout`, counted from `started` at the earliest.
    pub(crate) async fn until_stalled(
        &self,
        started: Time,
        timeout: Duration,
        waiting_for: &'static str,
        work: impl Future<Output = Result<(), Error>> + Send,
    ) -> Result<(), Error> {
        let current_deadline = || {
            let state = self.state.lock();
            let progress = state.throttle.last_progress().max(state.status.last_progress());
            progress.map_or(started, |at| at.max(started)) + timeout
        };
        let mut work = pin!(work);
        loop {
            let deadline = current_deadline();
            match self.world.until(deadline, &mut work).await {
                Ok(result) => return result,
                Err(world::Elapsed) if current_deadline() > deadline => {}
                Err(world::Elapsed) => return Err(Error::Late(waiting_for)),
            }
        }
    }
}
