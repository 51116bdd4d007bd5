//! Jeopardy: the time in which a clerk's lease has ended, but its session may still be live.
//!
//! A clerk in jeopardy reports no lock as held, and makes acquires wait. It keeps its state, and
//! keeps renewing. A renewal succeeds only if the session never expired, so all of its locks were
//! held throughout, except those that it has [forfeited](super::forfeiture) and dropped.

use std::{
    pin::pin,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use world::{Time, background};

use super::{Clerk, RPC_TIMEOUT, Shared};
use crate::protocol::error::Error;

/// The pause before the retention is requested again from a service that was unreachable.
pub(super) const RETAIN_RETRY_INTERVAL: Duration = Duration::from_millis(200);

impl Clerk {
    /// Makes the session outlast the end of its lease. From now on, calls without an explicit
    /// deadline wait for as long as the session lasts, and the holder learns of an expiry only from
    /// the service. [`Clerk::abandon`] and closing restore the timeouts.
    ///
    /// That suffices for an outage of the service. With a `retention`, the service also
    /// [keeps the session](crate::Service::retain) while this client is cut off.
    pub fn outlast_outages(&self, retention: Duration) {
        let shared = &self.shared;
        shared.outlasts_outages.store(true, Ordering::Release);
        if !retention.is_zero() {
            let task = background::spawn(
                &shared.world,
                "session retention",
                retain(Arc::clone(shared), retention),
            );
            shared.tasks.lock().push(task);
        }
    }
}

impl Shared {
    pub(super) fn outlasts_outages(&self) -> bool {
        self.outlasts_outages.load(Ordering::Acquire)
    }

    /// Makes the end of the lease end the session again.
    pub(super) fn stop_outlasting_outages(&self) {
        if self.outlasts_outages.swap(false, Ordering::AcqRel) {
            self.changed.notify_waiters();
        }
    }

    /// Waits until the lease is valid. Fails if the session has ended.
    pub(super) async fn wait_for_lease(self: &Arc<Self>, deadline: Time) -> Result<(), Error> {
        loop {
            let changed = self.changed.notified();
            if !self.check_lease() {
                return Err(self.end_reason().unwrap_or(Error::Expired));
            }
            if self.valid() {
                return Ok(());
            }
            self.world.until(deadline, changed).await.map_err(|_| Error::Deadline)?;
        }
    }

    /// Runs `work` for the acquire timeout, or for as long as the clerk outlasts outages.
    pub(super) async fn with_timeout<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut work = pin!(work);
        loop {
            let deadline = self.world.clock.now() + self.acquire_timeout;
            match self.world.until(deadline, &mut work).await {
                Ok(result) => return Some(result),
                Err(_) if self.outlasts_outages() => {}
                Err(_) => return None,
            }
        }
    }

    /// Called when a renewal has ended the jeopardy that began at `since`.
    pub(super) fn on_resumed(&self, since: Time) {
        let seconds = self.world.clock.now().since(since).as_secs();
        tracing::warn!(session = self.session.0, seconds, "the session resumed");
        // The old streams may be stuck, and new ones start with the revocations that were missed.
        for link in self.links.lock().iter() {
            link.relisten.notify_one();
        }
        self.changed.notify_waiters();
    }

    /// See [`crate::Locks::expire_silent_sessions`].
    pub(super) async fn expire_silent_sessions(&self) -> Result<(), Error> {
        let deadline = self.world.clock.now() + self.acquire_timeout;
        let expire = self.service.expire_silent(self.namespace, None, deadline);
        self.world.until(deadline, expire).await.unwrap_or(Err(Error::Unreachable))
    }
}

/// Requests the retention until the service has recorded it.
async fn retain(shared: Arc<Shared>, retention: Duration) {
    while shared.end_reason().is_none() {
        let deadline = shared.world.clock.now() + RPC_TIMEOUT;
        let request = shared.service.retain(shared.session, retention, deadline);
        let pause = match shared.world.until(deadline, request).await {
            Ok(Ok(()) | Err(Error::Expired)) => return,
            Ok(Err(error @ (Error::Protocol(_) | Error::Denied(_)))) => {
                tracing::debug!(%error, "the lock service does not retain sessions; retrying");
                shared.lease
            }
            Ok(Err(_)) | Err(_) => RETAIN_RETRY_INTERVAL,
        };
        shared.world.clock.sleep(pause).await;
    }
}
