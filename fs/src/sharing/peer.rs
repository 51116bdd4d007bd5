//! Requests between mounts, which the lock service relays.

use std::time::Duration;

use bytes::Bytes;
use lockservice::{
    SessionId,
    relay::{Recipient, RelayError},
};
use prost::Message as _;
use world::Backoff;

use super::message::{Body, Request, Urgency};
use crate::{
    error::Error,
    handover::state::Phase,
    layout::geometry::InodeNo,
    sharing::{Sharing, appends::AppendTarget},
    state::State,
    timing::RETRY_INTERVAL,
};

/// The timeout of one attempt of a request that is repeated until it is answered.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(300);
/// How often a background request checks whether its silent recipient has returned.
const SILENT_POLL_INTERVAL: Duration = Duration::from_secs(5);

impl Sharing {
    /// Answers a request of another mount. A request that this release does not know gets no reply.
    pub(crate) async fn answer_peer(
        &self,
        from: SessionId,
        request: Bytes,
        target: &dyn AppendTarget,
    ) -> Option<Bytes> {
        match Request::decode(request).ok()?.body? {
            Body::Borrow(borrow) => {
                return Some(self.lend(from, &borrow).await.encode_to_vec().into());
            }
            Body::Recall(recall) => {
                let inodes: Vec<InodeNo> = recall.inodes.into_iter().map(InodeNo).collect();
                self.ctx.state.lock().borrowed.on_recall(&inodes);
                self.end_loans(&inodes).await.ok()?;
            }
            Body::Commit(()) => self.journal.commit_for_sync().await.ok()?,
            Body::Append(append) => {
                return Some(
                    self.serve_append(from, &append, target).await?.encode_to_vec().into(),
                );
            }
        }
        Some(Bytes::new())
    }

    /// Repeats a request until `peer` has answered it or `check` fails. Returns `None` if the peer's
    /// session has ended. The lock service ends a silent session that is sent requests.
    pub(super) async fn call_until_answered(
        &self,
        peer: SessionId,
        body: Body,
        urgency: Urgency,
        check: fn() -> Result<(), Error>,
    ) -> Result<Option<Bytes>, Error> {
        let request = body.encode_request();
        let clock = &self.ctx.world.clock;
        let mut timeout = ATTEMPT_TIMEOUT;
        let mut backoff = Backoff::new(RETRY_INTERVAL, ATTEMPT_TIMEOUT);
        loop {
            self.ctx.state.lock().status.check()?;
            check()?;
            let deadline = clock.now() + timeout;
            match self
                .ctx
                .locks
                .call_peer(Recipient::Session(peer), request.clone(), deadline)
                .await
            {
                Ok((_, reply)) => return Ok(Some(reply)),
                Err(RelayError::Ended) => return Ok(None),
                // The peer may need longer than one attempt, for instance to commit.
                Err(RelayError::Unreachable) if clock.now() >= deadline => {
                    timeout = (timeout * 2).min(self.ctx.config.patience / 4);
                }
                Err(RelayError::Unreachable) => backoff.wait(&self.ctx.world).await,
            }
            if urgency == Urgency::Background && self.wait_while_silent(peer).await? {
                timeout = ATTEMPT_TIMEOUT;
            }
        }
    }

    /// Waits until `peer` renews its lease, or one of the two sessions ends. Returns whether it had to.
    async fn wait_while_silent(&self, peer: SessionId) -> Result<bool, Error> {
        let is_ending =
            |state: &State| state.status.is_closing() || state.handover != Phase::Serving;
        let mut has_waited = false;
        while !is_ending(&self.ctx.state.lock()) && self.ctx.locks.may_be_silent(peer).await {
            has_waited = true;
            let deadline = self.ctx.world.clock.now() + SILENT_POLL_INTERVAL;
            let ending = self.ctx.wait_until(|state| is_ending(state));
            self.ctx.world.until(deadline, ending).await.unwrap_or(Ok(()))?;
        }
        Ok(has_waited)
    }
}
