//! The holder's side: appends a record for another mount, and commits it before the reply.

use futures_util::future::join;
use lockservice::SessionId;

use crate::{
    bug::Bug,
    error::Error,
    layout::{
        geometry::{InodeNo, MAX_JOURNAL_SLOTS, receipt_address},
        receipt::{AppendId, Receipt},
    },
    sharing::{
        Sharing,
        appends::AppendTarget,
        message::append::{Append, Reply},
        policy::{MAX_RECORD_BYTES, Policy},
        state::appends::served::{Arrival, Outcome, ReceiptStage},
    },
};

/// The holder counts as busy if its own programs append this often during one request.
const BUSY_APPENDS: u64 = 4;

impl Sharing {
    /// Answers a request of another mount. A mount that has stopped gives no reply, because it no
    /// longer knows which requests it has performed.
    pub(in crate::sharing) async fn serve_append(
        &self,
        from: SessionId,
        request: &Append,
        target: &dyn AppendTarget,
    ) -> Option<Reply> {
        let ino = InodeNo(request.ino);
        let slot = request.slot;
        let is_valid =
            ino.is_valid() && slot < MAX_JOURNAL_SLOTS && request.record.len() <= MAX_RECORD_BYTES;
        let journal = self.journal.ring().filter(|_| is_valid && !from.is_read_only());
        let Some(journal) = journal else { return Some(Outcome::Refused.into()) };
        if request.record.is_empty() {
            let keeps_lock = self.ctx.keeps_lock(&self.ctx.state.lock(), ino);
            return Some(if keeps_lock {
                Reply::with_slot(journal.slot())
            } else {
                Outcome::Moving.into()
            });
        }
        let id = AppendId { grant: request.grant, sequence: request.sequence };
        let mut arrival = None;
        let begun = self.ctx.wait_until(|state| {
            arrival = state.served_appends.begin(slot, id);
            arrival.is_some()
        });
        begun.await.ok()?;
        match arrival? {
            Arrival::New => {}
            Arrival::Repeated(outcome) => return Some(outcome.into()),
            Arrival::Outdated => return None,
        }
        let outcome = self.append_for_peer(request, id, journal.slot(), target).await;
        let mut state = self.ctx.state.lock();
        state.status.check().ok()?;
        state.served_appends.finish(slot, outcome);
        self.ctx.signals.state_changed.notify_waiters();
        Some(outcome.into())
    }

    async fn append_for_peer(
        &self,
        request: &Append,
        id: AppendId,
        own_slot: u32,
        target: &dyn AppendTarget,
    ) -> Outcome {
        let ino = InodeNo(request.ino);
        let slot = request.slot;
        let own_appends = self.ctx.state.lock().served_appends.own_appends;
        let applied = self.driver.run(|tx| {
            if !self.ctx.keeps_lock(tx.state, ino) {
                return Ok(Err(Outcome::Moving));
            }
            // Only the appender's mount can remove privileges according to the caller's.
            if tx.live(ino)?.generation != request.generation
                || target.has_privileges(tx, ino)?
                || !Policy::may_append_for_peer(tx.state, ino)
            {
                return Ok(Err(Outcome::Refused));
            }
            let offset = target.write_at_end(tx, ino, &request.record)?;
            let at = receipt_address(own_slot, slot);
            tx.state.served_appends.on_applied(slot, ino, at, Receipt { id, offset });
            Ok(Ok(offset))
        });
        // After a refusal, the appender gets any error from its own attempt.
        let offset = match applied.await.unwrap_or(Err(Outcome::Refused)) {
            Ok(offset) => offset,
            Err(outcome) => return outcome,
        };
        self.ctx.world.fault_point("append: applied").await;
        match join(self.commit_append(ino, slot), self.invalidate_append(ino, slot)).await.0 {
            Ok(true) => {
                self.ctx.world.fault_point("append: committed").await;
                let meanwhile =
                    self.ctx.state.lock().served_appends.own_appends.saturating_sub(own_appends);
                Outcome::Appended { offset, is_busy: meanwhile >= BUSY_APPENDS }
            }
            Ok(false) => Outcome::Refused,
            Err(error) => Outcome::Failed { is_disk_full: error.is_no_space() },
        }
    }

    /// Makes the record from `slot` durable. Returns `false` if a revocation has dropped it instead.
    async fn commit_append(&self, ino: InodeNo, slot: u32) -> Result<bool, Error> {
        if Bug::AppendUncommitted.is_enabled() {
            return Ok(true);
        }
        self.writeback.write_for_commit(ino).await?;
        let (stage, error) = {
            let state = self.ctx.state.lock();
            let error = state.cache.inode(ino).and_then(|cached| cached.error.clone());
            (state.served_appends.stage(slot), error)
        };
        match stage {
            Some(ReceiptStage::Journaled) => self.journal.commit().await.map(|()| true),
            Some(ReceiptStage::Dropped) => Ok(false),
            Some(ReceiptStage::Waiting) | None => Err(error.unwrap_or(Error::Late("a write-back"))),
        }
    }

    /// Makes this mount's kernel see the record from `slot`.
    async fn invalidate_append(&self, ino: InodeNo, slot: u32) {
        let kernel = self.ctx.kernel.read().clone();
        let is_cached = {
            let state = self.ctx.state.lock();
            state.open_files.is_referenced(ino) && !state.status.is_closing()
        };
        if let Some(kernel) = kernel.filter(|_| is_cached && !Bug::AppendUnseen.is_enabled()) {
            kernel.drop_pages(ino, &|| self.invalidator.cached_size(ino)).await;
        }
        self.ctx.state.lock().served_appends.on_invalidated(slot);
        self.ctx.signals.state_changed.notify_waiters();
    }
}
