//! The appender's side: sends a record to the holder of the file's lock, and learns the outcome
//! even if the holder dies.

use std::time::Duration;

use blockstore::PAGE;
use lockservice::relay::Recipient;
use metrics::waits::Cause;
use prost::Message as _;

use crate::{
    context::Context,
    error::Error,
    layout::{
        geometry::{InodeNo, receipt_address},
        receipt::{AppendId, Receipt},
    },
    sharing::{
        Sharing,
        message::{
            Body, Urgency,
            append::{Append, Reply},
        },
        state::appends::{forwarded::Holder, served::Outcome},
    },
    txn::cancel::check_cancelled,
};

/// How long to wait for a holder to name itself before the lock is requested instead.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(200);
/// While the lock moves, the pause between attempts doubles from the first value to the second.
/// Requesting the lock at once would make every appender queue for it, again and again.
const MOVING_PAUSES: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(32));

/// Keeps further requests from a holder's slot until it is dropped.
struct InFlight<'a>(&'a Context, u32);

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.state.lock().forwarded_appends.end(self.1);
        self.0.signals.state_changed.notify_waiters();
    }
}

impl Sharing {
    /// Sends `request` to the holder of the file's lock. Returns the offset, or `None` if nothing
    /// was appended.
    pub(crate) async fn forward_record(&self, request: Append) -> Result<Option<u64>, Error> {
        let _timer = self.ctx.time_wait(Cause::Lock, None);
        let forwarded = Box::pin(self.forward(InodeNo(request.ino), request));
        self.ctx.with_deadline(self.ctx.new_deadline(), "a lock holder", forwarded).await
    }

    async fn forward(&self, ino: InodeNo, request: Append) -> Result<Option<u64>, Error> {
        let clock = &self.ctx.world.clock;
        let mut pause = MOVING_PAUSES.0;
        let started = clock.now();
        loop {
            let outcome = match self.find_holder(ino).await {
                Ok(holder) => {
                    let outcome = self.send_append(holder, request.clone()).await?;
                    if let Outcome::Appended { offset, is_busy } = outcome {
                        self.ctx.state.lock().forwarded_appends.on_appended(
                            ino,
                            offset..offset + request.record.len() as u64,
                            holder,
                            is_busy,
                            started..clock.now(),
                        );
                    } else {
                        self.ctx.state.lock().forwarded_appends.forget(ino);
                    }
                    outcome
                }
                Err(outcome) => outcome,
            };
            match outcome {
                Outcome::Appended { offset, .. } => return Ok(Some(offset)),
                Outcome::Moving if pause <= MOVING_PAUSES.1 => clock.sleep(pause).await,
                Outcome::Moving | Outcome::Refused => return Ok(None),
                Outcome::Failed { is_disk_full: true } => return Err(Error::NoSpace),
                Outcome::Failed { .. } => return Err(Error::Late("the disk of a lock holder")),
            }
            pause *= 2;
        }
    }

    /// The error is [`Outcome::Moving`] or [`Outcome::Refused`].
    async fn find_holder(&self, ino: InodeNo) -> Result<Holder, Outcome> {
        let now = self.ctx.world.clock.now();
        if let Some(holder) = self.ctx.state.lock().forwarded_appends.holder(ino, now) {
            return Ok(holder);
        }
        let request = Body::Append(Append { ino: ino.0, ..Append::default() }).encode_request();
        let reply =
            self.ctx.locks.call_peer(Recipient::Holder(ino.lock()), request, now + LOOKUP_TIMEOUT);
        let (session, reply) = reply.await.map_err(|_| Outcome::Refused)?;
        let reply = Reply::decode(reply).unwrap_or_default();
        match reply.slot() {
            Some(slot) => Ok(Holder { session, slot }),
            None if reply.outcome() == Outcome::Moving => Err(Outcome::Moving),
            None => Err(Outcome::Refused),
        }
    }

    async fn send_append(&self, holder: Holder, mut request: Append) -> Result<Outcome, Error> {
        let mut sequence = None;
        self.ctx
            .wait_until(|state| {
                sequence = state.forwarded_appends.begin(holder.slot);
                sequence.is_some()
            })
            .await?;
        let _in_flight = InFlight(&self.ctx, holder.slot);
        request.sequence = sequence.unwrap_or_default();
        let id = AppendId { grant: request.grant, sequence: request.sequence };
        let ino = InodeNo(request.ino);
        let receipt_at = receipt_address(holder.slot, request.slot);
        let reply = self.call_until_answered(
            holder.session,
            Body::Append(request),
            Urgency::Awaited,
            check_cancelled,
        );
        if let Some(reply) = reply.await? {
            return Ok(Reply::decode(reply).unwrap_or_default().outcome());
        }
        // The lock passes on only after the holder's journal is checkpointed or replayed.
        self.driver.acquire_shared(ino).await?;
        let page = self.ctx.retry_io(|| self.ctx.disk.read(receipt_at, PAGE)).await?;
        let receipt = Receipt::decode(&page).filter(|receipt| receipt.id == id);
        self.ctx.state.lock().forwarded_appends.repeated += u64::from(receipt.is_none());
        Ok(receipt
            .map_or(Outcome::Refused, |it| Outcome::Appended { offset: it.offset, is_busy: false }))
    }
}
