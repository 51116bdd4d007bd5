//! Waiting through outages (`docs/decisions/0055-waiting-through-outages.md`).

use std::{sync::Weak, time::Duration};

use world::{Time, World, background};

use crate::{context::wait::COORDINATORS, error::Error, fs::Fs};

/// How often a mount in jeopardy checks whether it has resumed or is being unmounted.
const JEOPARDY_POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Fs {
    /// Makes calls wait for up to `timeout` instead of [`crate::Config::patience`], and write-back
    /// without a limit. The clerk should [outlast outages](lockservice::Clerk::outlast_outages), and
    /// the disk should have no deadline. Only the first call has an effect.
    pub fn set_outage_timeout(&self, timeout: Duration) {
        if self.ctx.outage.set_timeout(timeout) && self.has_lease() {
            let world = &self.ctx.world;
            background::spawn(
                world,
                "lease watch",
                watch_lease(world.clone(), self.weak_self.clone()),
            );
        }
    }

    /// The value of [`Fs::set_outage_timeout`], until [`Fs::stop_waiting`].
    #[must_use]
    pub fn outage_timeout(&self) -> Option<Duration> {
        self.ctx.outage.timeout()
    }

    /// Makes the calls fail that wait through an outage, because the mount is about to be closed.
    pub fn stop_waiting(&self) {
        self.ctx.outage.stop_waiting();
    }

    /// Whether a crash would lose a change now.
    #[must_use]
    pub fn has_unsaved_changes(&self) -> bool {
        self.ctx.state.lock().has_unsaved_changes()
    }

    /// Since when and for what the file system waits: its lease has lapsed, or a call has made no
    /// progress for ten seconds.
    #[must_use]
    pub fn waiting(&self) -> Option<(Time, &'static str)> {
        let cause = if self.is_follower() { "a newer snapshot" } else { COORDINATORS };
        let has_lease = self.outage_timeout().is_some() && self.has_lease();
        let jeopardy = self.ctx.jeopardy_since().filter(|_| has_lease);
        jeopardy.map(|since| (since, cause)).or_else(|| self.ctx.outage.oldest_stall())
    }

    /// Completes when the lease has lapsed and calls wait for its renewal, which may be never.
    pub async fn wait_for_lapse(&self) {
        let clock = &self.ctx.world.clock;
        loop {
            if self.outage_timeout().is_some() && self.ctx.jeopardy_since().is_some() {
                return;
            }
            let left = self.ctx.locks.valid_until().since(clock.now());
            clock.sleep(if left.is_zero() { JEOPARDY_POLL_INTERVAL } else { left }).await;
        }
    }

    /// Waits like any call while the lease has lapsed.
    ///
    /// # Errors
    /// If the session has ended, or the outage has exceeded its timeout.
    pub async fn wait_for_lease(&self) -> Result<(), Error> {
        self.ctx.wait_for_lease(self.ctx.new_deadline()).await.map(drop)
    }

    /// The bound on a read replica's lag is its lease.
    fn has_lease(&self) -> bool {
        self.is_follower() || !self.is_snapshot()
    }

    /// Ends a mount that is being closed in jeopardy, unless it has changes that are worth the wait.
    fn abandon_if_saved(&self) {
        let is_closing = self.ctx.outage.is_stopping() && !self.is_follower();
        if is_closing && !self.ctx.state.lock().has_unsaved_changes() {
            self.ctx.outage.mark_abandoned();
            self.ctx.locks.abandon();
            self.ctx.fail(Error::Expired);
        }
    }
}

/// Invalidates the kernel's caches whenever the lease lapses. Cached attributes time out by
/// themselves, but mapped pages would stay readable.
async fn watch_lease(world: World, weak: Weak<Fs>) {
    let mut last_lapse = None;
    loop {
        let pause = {
            let Some(fs) = weak.upgrade() else { return };
            if fs.ctx.state.lock().status.is_stopped() {
                return;
            }
            let lapse = fs.ctx.jeopardy_since();
            if lapse.is_some() {
                if std::mem::replace(&mut last_lapse, lapse) != lapse {
                    fs.ctx.drop_kernel_cache();
                }
                fs.abandon_if_saved();
            }
            let left = fs.ctx.locks.valid_until().since(world.clock.now());
            if left.is_zero() { JEOPARDY_POLL_INTERVAL } else { left }
        };
        world.clock.sleep(pause).await;
    }
}
