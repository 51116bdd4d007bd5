//! Drops the shared locks that the service has taken while the session was silent.
//!
//! The service refuses renewals until that is done, so no lock is in use meanwhile.

use std::sync::Arc;

use world::background;

use super::{Clerk, RPC_TIMEOUT, Shared, outage::RETAIN_RETRY_INTERVAL};
use crate::protocol::{error::Error, forfeiture::Resume, group::Shard, name::Span};

/// Resumes the session once to announce `forfeitable`, and again whenever a renewal is refused.
async fn keep_resuming(shared: Arc<Shared>, forfeitable: Span) {
    let (world, mut resume) =
        (&shared.world, Resume { session: shared.session, forfeitable, seen: 0 });
    while shared.end_reason().is_none() {
        let deadline = world.clock.now() + RPC_TIMEOUT;
        match world.until(deadline, shared.service.resume(resume, deadline)).await {
            Ok(Ok(forfeited)) if forfeited.spans.is_empty() => {
                if !shared.valid() {
                    shared.renew.notify_one();
                }
                shared.renewal_refused.notified().await;
            }
            Ok(Ok(forfeited)) => {
                let deadline = world.clock.now() + shared.acquire_timeout;
                if world.until(deadline, drop_locks(&shared, &forfeited.spans)).await != Ok(true) {
                    tracing::error!(
                        session = shared.session.0,
                        "a lock that is still needed was taken during the outage; ending the session"
                    );
                    return shared.end(Error::Expired);
                }
                resume.seen = forfeited.revision;
            }
            Ok(Err(Error::Expired)) => return,
            Ok(Err(error @ (Error::Protocol(_) | Error::Denied(_)))) => {
                tracing::debug!(%error, "the lock service does not resume sessions; retrying");
                let refused = shared.renewal_refused.notified();
                let _ = world.until(world.clock.now() + shared.lease, refused).await;
            }
            Ok(Err(_)) | Err(_) => world.clock.sleep(RETAIN_RETRY_INTERVAL).await,
        }
    }
}

/// Returns whether the session can continue without the locks.
async fn drop_locks(shared: &Shared, spans: &[Span]) -> bool {
    {
        let mut state = shared.state.lock();
        if !state.machine.forfeit(spans) {
            return false;
        }
        state.forfeitures += 1;
    }
    shared.reopen_stream(Shard::HOME);
    let Some(attached) = shared.attachment.get() else { return false };
    for span in spans.iter().flat_map(|span| shared.namespace.to_user(*span)) {
        if !attached.holder.forfeit(span).await {
            return false;
        }
    }
    true
}

impl Clerk {
    /// Lets the service take shared locks in `within` from the silent session of `clerk`, instead of
    /// expiring it. A pin does not prevent that, so the holder must check these locks before every use.
    pub fn allow_forfeiture(&self, within: Span) {
        let shared = &self.shared;
        let Some(forfeitable) = shared.namespace.to_service(within) else { return };
        let task = background::spawn(
            &shared.world,
            "session resumption",
            keep_resuming(Arc::clone(shared), forfeitable),
        );
        shared.tasks.lock().push(task);
    }
}
