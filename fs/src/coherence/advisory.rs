//! Advisory locks (flock, fcntl) across mounts. The lock service normally holds them. While no
//! other mount can have a file open, its locks are held locally and cost no message.
//!
//! That is the case while this mount holds both the inode's lock and its open lock (see
//! `open_files`) exclusively: a mount with the file open would have taken the open lock before it
//! gave up the inode. Local locks are *published* to the service before the inode's lock is
//! released, and before a process waits, because only the service can detect deadlocks. Locks that
//! several mounts take in tight loops rotate in turns; see `coherence::state::advisory::turns`.

pub(crate) mod turn_locks;

use std::{
    future::{Future, pending},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use futures_util::future::{Either, join, select};
use lockservice::{
    Mode, Span,
    advisory::{LockOutcome, LockRequest, WaitMode},
};

use crate::{
    coherence::{
        open_files::OpenLocks,
        state::advisory::{Control, Step},
    },
    context::{Context, owner::WeakOwner, wait::COORDINATORS},
    error::Error,
    layout::{geometry::InodeNo, span::inodes_in},
    state::State,
    timing::RETRY_INTERVAL,
    txn::driver::Driver,
};

/// Retries for publishing a lock that conflicts at the service with an owner that is just closing
/// the file.
const MAX_PUBLISH_RETRIES: u32 = 25;
/// How long to wait for another mount when probing whether it has a file open or still holds a
/// lock.
const PROBE_TIMEOUT: Duration = Duration::from_millis(100);

/// A request in flight to the service. Dropping it ends the request, even if the caller was
/// cancelled.
struct InFlight<'a> {
    ctx: &'a Context,
    request: LockRequest,
    number: u64,
    granted: bool,
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.ctx.state.lock().advisory.on_reply(&self.request, self.number, self.granted);
    }
}

/// Decides requests for advisory locks locally, or sends them to the lock service.
pub(crate) struct Advisory {
    ctx: Arc<Context>,
    driver: Arc<Driver>,
    open_locks: Arc<OpenLocks>,
    weak_self: WeakOwner<Self>,
}

impl Advisory {
    pub(crate) fn new(
        ctx: &Arc<Context>,
        driver: &Arc<Driver>,
        open_locks: &Arc<OpenLocks>,
    ) -> Arc<Self> {
        ctx.new_owner(|weak_self| Self {
            ctx: Arc::clone(ctx),
            driver: Arc::clone(driver),
            open_locks: Arc::clone(open_locks),
            weak_self,
        })
    }

    /// Implements [`crate::Fs::advisory_lock`].
    pub(crate) async fn lock(
        &self,
        request: LockRequest,
        wait_mode: WaitMode,
        cancel: impl Future<Output = ()> + Send,
    ) -> Result<LockOutcome, Error> {
        let ino = InodeNo(request.file);
        if ino.is_in_snapshots() {
            // Nothing changes the file, so a lock has nothing to protect.
            return Ok(LockOutcome::Done);
        }
        let (mut cancel, deadline) = (pin!(cancel), self.ctx.new_deadline());
        if request.mode.is_some() {
            // In jeopardy, another mount may have been granted what the local state shows as held.
            match select(pin!(self.ctx.wait_for_lease(deadline)), cancel.as_mut()).await {
                Either::Left((renewed, _)) => renewed?,
                Either::Right(_) => return Ok(LockOutcome::Cancelled),
            };
        }
        let is_shared = self.ctx.locks.held(ino.lock(), Mode::Shared).is_some();
        let attempt = self.try_lock(request, wait_mode, cancel);
        // A clerk that outlasts outages has no timeout. An unlock must not be given up.
        let has_deadline = self.ctx.outage.timeout().is_some()
            && wait_mode != WaitMode::Wait
            && request.mode.is_some();
        let mut outcome = match has_deadline {
            true => self.ctx.with_deadline(deadline, COORDINATORS, attempt).await?,
            false => attempt.await?,
        };
        if wait_mode != WaitMode::Wait
            && let LockOutcome::Busy(held) = outcome
            && held.stretch.is_whole_file()
            && held.mode == Mode::Exclusive
            && self.control_of(&self.ctx.state.lock(), ino) != Control::Sole
        {
            // The holder may have unlocked within its turn. Its mount publishes that before it
            // shares the inode, and before it gives up the turn lock.
            let share_inode = async {
                if !is_shared {
                    let _ = self.driver.acquire_shared(ino).await;
                }
            };
            let deadline = self.ctx.world.clock.now() + PROBE_TIMEOUT;
            let ended = join(share_inode, self.revoke_turn_lock(ino));
            let _ = self.ctx.world.until(deadline, ended).await;
            outcome = self.try_lock(request, wait_mode, pending()).await?;
        }
        if outcome == LockOutcome::Done {
            self.ctx.state.lock().advisory.turns.on_granted(&request, self.ctx.world.clock.now());
        }
        Ok(outcome)
    }

    async fn try_lock(
        &self,
        request: LockRequest,
        wait_mode: WaitMode,
        cancel: impl Future<Output = ()> + Send,
    ) -> Result<LockOutcome, Error> {
        let ino = InodeNo(request.file);
        let is_due = self.ctx.state.lock().advisory.turns.is_due(
            &request,
            wait_mode,
            self.ctx.config.lock_turn,
            self.ctx.world.clock.now(),
        );
        let number = loop {
            let step = {
                let mut state = self.ctx.state.lock();
                let control = self.control_of(&state, ino);
                state.advisory.request(&request, wait_mode, control)
            };
            match step {
                Step::Reply(outcome) => return Ok(outcome),
                Step::Send(number) => {
                    if request.mode.is_some() {
                        self.start_open_lock_probe(ino);
                    }
                    if is_due {
                        self.request_turn_lock(ino);
                    }
                    break number;
                }
                Step::Publish(file) => self.publish(file).await?,
                Step::Wait(file) => {
                    self.ctx.wait_until(|state| !state.advisory.is_publishing(file)).await?;
                }
            }
        };
        let mut in_flight = InFlight { ctx: &self.ctx, request, number, granted: false };
        let outcome = self.ctx.locks.claim(request, wait_mode, Box::pin(cancel)).await?;
        in_flight.granted = outcome == LockOutcome::Done;
        if in_flight.granted && request.mode.is_some() && wait_mode != WaitMode::Test {
            let now = self.ctx.world.clock.now();
            self.ctx.state.lock().advisory.turns.on_service_grant(&request, now);
        }
        if in_flight.granted && is_due {
            self.begin_turn(&request, number);
        }
        Ok(outcome)
    }

    fn control_of(&self, state: &State, ino: InodeNo) -> Control {
        let is_exclusive = !state.gates.blocks(ino.lock(), Mode::Exclusive)
            && !state.lent.may_be_open_elsewhere(ino)
            && self.ctx.locks.held(ino.lock(), Mode::Exclusive).is_some();
        match is_exclusive {
            false => Control::Shared,
            true if self.ctx.is_sole_user(ino) => Control::Sole,
            true => Control::Exclusive,
        }
    }

    /// Begins a turn, and spawns the task that ends it.
    fn begin_turn(&self, request: &LockRequest, number: u64) {
        self.ctx.state.lock().advisory.begin_turn(request, number);
        let weak = self.weak_self.clone();
        let ino = InodeNo(request.file);
        let (clock, shortest) = (Arc::clone(&self.ctx.world.clock), self.ctx.config.lock_turn);
        self.ctx.world.spawn("advisory lock turn", async move {
            let mut wake = clock.now() + shortest;
            loop {
                clock.sleep_until(wake).await;
                let Some(this) = weak.upgrade() else { return };
                let deadline = this.ctx.state.lock().advisory.turns.deadline(ino, shortest);
                let Some(deadline) = deadline else { return };
                wake = deadline.min(clock.now() + shortest);
                if deadline <= clock.now() {
                    if this.ctx.state.lock().advisory.end_turn(ino) {
                        this.publish_in(Span::one(ino.lock())).await;
                    }
                    return;
                }
            }
        });
    }

    /// If this mount holds the inode's lock but not its open lock exclusively, tries in the
    /// background to get that too. Later requests can then be decided locally.
    fn start_open_lock_probe(&self, ino: InodeNo) {
        let is_worthwhile = self.ctx.locks.held(ino.lock(), Mode::Exclusive).is_some()
            && !self.ctx.is_sole_user(ino);
        let Some(this) = self.weak_self.upgrade().filter(|_| is_worthwhile) else { return };
        if self.ctx.state.lock().advisory.is_probe_due(ino, self.ctx.world.clock.now()) {
            self.ctx.world.spawn("open lock probe", async move {
                // After a failure, requests keep going to the service.
                let _ = this.probe_open_lock(ino).await;
            });
        }
    }

    /// Requests the exclusive open lock of a file that is open here. That makes every holder,
    /// including this mount, release it for a moment. The inode's lock is pinned meanwhile, or
    /// another mount could free the file.
    async fn probe_open_lock(&self, ino: InodeNo) -> Result<(), Error> {
        let Some(_pin) = self.ctx.try_acquire(Span::one(ino.lock())).await? else { return Ok(()) };
        // The open lock's holder may be frozen, and other mounts may be waiting for the pinned
        // lock.
        let probe = self.open_locks.request(vec![ino.open_lock()]);
        self.ctx
            .world
            .until(self.ctx.world.clock.now() + PROBE_TIMEOUT, probe)
            .await
            .unwrap_or(Ok(()))
    }

    /// Ends all turns, so that the lock service knows of every unlock.
    pub(crate) async fn end_turns(&self) {
        let files = self.ctx.state.lock().advisory.end_turns();
        for ino in files {
            self.publish_in(Span::one(ino.lock())).await;
        }
    }

    /// Publishes the local advisory locks of the inodes under `span`. Retries until that succeeds
    /// or the mount stops.
    pub(crate) async fn publish_in(&self, span: Span) {
        let Some(range) = inodes_in(span) else { return };
        loop {
            let next = self.ctx.state.lock().advisory.next_to_publish(range.clone());
            let result = match next {
                None => return,
                Some((ino, true)) => self.publish(ino).await,
                Some((ino, false)) => self.ctx.wait_until(|s| !s.advisory.is_publishing(ino)).await,
            };
            if let Err(error) = result {
                if self.ctx.state.lock().status.is_stopped() {
                    return;
                }
                tracing::warn!(%error, "cannot publish advisory locks; retrying");
                self.ctx.world.clock.sleep(RETRY_INTERVAL).await;
            }
        }
    }

    /// Publishes the local locks of a file that is marked as being published. Runs in a task,
    /// because the caller may be cancelled.
    async fn publish(&self, ino: InodeNo) -> Result<(), Error> {
        let this = self.weak_self.upgrade().ok_or(Error::Closed)?;
        let (sender, receiver) = tokio::sync::oneshot::channel();
        self.ctx.world.spawn("publish advisory locks", async move {
            let result = this.send_local_locks(ino).await;
            this.ctx.state.lock().advisory.finish_publishing(ino);
            this.ctx.signals.state_changed.notify_waiters();
            // The caller may have stopped waiting.
            let _ = sender.send(result);
        });
        receiver.await.unwrap_or(Err(Error::Closed))
    }

    async fn send_local_locks(&self, ino: InodeNo) -> Result<(), Error> {
        let mut retries = 0;
        loop {
            let Some(request) = self.ctx.state.lock().advisory.next_unpublished(ino) else {
                return Ok(());
            };
            let outcome = self.ctx.locks.claim(request, WaitMode::Try, Box::pin(pending())).await?;
            if outcome != LockOutcome::Done {
                retries += 1;
                if retries <= MAX_PUBLISH_RETRIES {
                    self.ctx.world.clock.sleep(RETRY_INTERVAL).await;
                    continue;
                }
                tracing::error!(%ino, ?request, ?outcome, "advisory lock lost in a conflict");
            }
            self.ctx.state.lock().advisory.on_published(&request);
        }
    }
}
