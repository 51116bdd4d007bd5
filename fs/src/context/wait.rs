//! The ways in which a call waits: for a condition on the state, under a fixed deadline, or under a
//! deadline that progress extends.

use std::{
    pin::{Pin, pin},
    time::Duration,
};

use metrics::waits::Cause;
use world::Time;

use crate::{context::Context, error::Error, layout::geometry::InodeNo, state::State};

/// What a mount in jeopardy waits for.
pub(crate) const COORDINATORS: &str = "the coordinators";
/// How often a long wait checks whether the mount has failed or is being unmounted.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A wait without progress for this long is reported by [`crate::Fs::waiting`].
const STALL_THRESHOLD: Duration = Duration::from_secs(10);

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
        self.world.clock.now() + self.outage.timeout().unwrap_or(self.config.patience)
    }

    /// As [`Self::new_deadline`], for a step of write-back. In an outage that has no limit, because
    /// its failure would lose data.
    pub(crate) fn new_write_back_deadline(&self) -> Time {
        if self.outage.limit().is_some() { Time::NEVER } else { self.new_deadline() }
    }

    /// The end of the lease, if that has passed while the session may still be live.
    pub(crate) fn jeopardy_since(&self) -> Option<Time> {
        let until = self.locks.valid_until();
        (until != Time::ZERO && until <= self.world.clock.now()).then_some(until)
    }

    /// In a mount that waits through outages, waits while the lease has lapsed. Returns whether it
    /// had to.
    pub(crate) async fn wait_for_lease(&self, deadline: Time) -> Result<bool, Error> {
        if self.outage.timeout().is_none() || self.is_follower() || self.jeopardy_since().is_none()
        {
            return Ok(false);
        }
        let renewed = async { Ok(self.locks.wait_for_lease().await?) };
        Box::pin(self.with_deadline(deadline, COORDINATORS, renewed)).await.map(|()| true)
    }

    /// Runs `work` until `deadline`. `waiting_for` goes into the timeout error.
    pub(crate) async fn with_deadline<T>(
        &self,
        mut deadline: Time,
        waiting_for: &'static str,
        work: impl Future<Output = Result<T, Error>> + Send,
    ) -> Result<T, Error> {
        self.wait(&mut deadline, waiting_for, || None, pin!(work)).await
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
        self.wait(deadline, waiting_for, || self.last_write_back_progress(), pin!(work)).await
    }

    /// Runs a write-back that has no deadline of its own. The mount counts as waiting while
    /// write-back makes no progress.
    pub(crate) async fn watch_write_back<T>(&self, work: impl Future<Output = T> + Send) -> T {
        let (clock, mut work) = (&self.world.clock, Box::pin(work));
        let started = clock.now();
        loop {
            let since = self.last_write_back_progress().map_or(started, |at| at.max(started));
            let is_stalled = clock.now().since(since) >= STALL_THRESHOLD;
            let _stall = is_stalled.then(|| self.outage.begin_stall(since, "a write-back"));
            let wake = (since + STALL_THRESHOLD).max(clock.now() + CHECK_INTERVAL);
            if let Ok(result) = self.world.until(wake, work.as_mut()).await {
                return result;
            }
        }
    }

    /// Runs `work` until `deadline`, or until a full timeout after `last_progress`.
    async fn wait<T>(
        &self,
        deadline: &mut Time,
        waiting_for: &'static str,
        last_progress: impl Fn() -> Option<Time> + Send,
        mut work: Pin<&mut (impl Future<Output = Result<T, Error>> + Send)>,
    ) -> Result<T, Error> {
        let (clock, outage_timeout) = (&self.world.clock, self.outage.timeout());
        let timeout = outage_timeout.unwrap_or(self.config.patience);
        let (started, mut stall) = (clock.now(), None);
        loop {
            let wake = match outage_timeout {
                Some(_) => {
                    self.limit_in_outage(*deadline, timeout).min(clock.now() + CHECK_INTERVAL)
                }
                None => (*deadline).min(clock.now() + STALL_THRESHOLD),
            };
            let result = self.world.until(wake, work.as_mut()).await;
            let progress = last_progress();
            let extended = progress.map(|at| at + timeout).filter(|extended| *extended > *deadline);
            *deadline = extended.unwrap_or(*deadline);
            if let Ok(result) = result {
                return result;
            }
            let since = progress.map_or(started, |at| at.max(started));
            let is_stalled = clock.now().since(since) >= STALL_THRESHOLD;
            let is_late = if outage_timeout.is_some() {
                self.state.lock().status.check()?;
                let is_given_up = self.outage.is_stopping()
                    && *deadline != Time::NEVER
                    && (is_stalled || self.jeopardy_since().is_some());
                is_given_up || clock.now() >= self.limit_in_outage(*deadline, timeout)
            } else {
                clock.now() >= *deadline
            };
            if is_late {
                return Err(Error::Late(waiting_for));
            }
            if is_stalled != stall.is_some() {
                stall = is_stalled.then(|| self.outage.begin_stall(since, waiting_for));
            }
        }
    }

    /// The limit applies to the outage too, so that later calls do not each wait for all of it.
    fn limit_in_outage(&self, deadline: Time, timeout: Duration) -> Time {
        let since = self.jeopardy_since().filter(|_| deadline != Time::NEVER);
        since.map_or(deadline, |since| deadline.min(since + timeout))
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
