//! The calls that involve other mounts: revocations, requests from peers, and forwarded appends.

use async_trait::async_trait;
use bytes::Bytes;
use lockservice::{Holder, Mode, SessionId, Span};

use crate::{
    error::Error,
    fs::Fs,
    layout::{geometry::InodeNo, span::inodes_in},
    sharing::appends::AppendTarget,
    txn::{Stop, Tx, loans::LoanPolicy},
};

impl Fs {
    /// Whether nothing under `span` is lent or awaits write-back or a checkpoint, as is required
    /// once its locks are released. Always `true` for a mount that has stopped, since that writes nothing
    /// more.
    #[must_use]
    pub fn is_clean(&self, span: Span) -> bool {
        let state = self.ctx.state.lock();
        let is_lent = inodes_in(span).is_some_and(|range| !state.lent.inodes_in(range).is_empty());
        state.status.is_stopped()
            || (!is_lent && state.dirty_in(span).is_empty() && !state.needs_checkpoint(span))
    }

    /// Has the mount that holds the lock of the open file `ino` append `record`, which is then
    /// durable. Returns the offset, or `None` if nothing was appended and the caller must use
    /// [`Fs::append`]. A file with privileges that a write would remove always gives `None`.
    ///
    /// # Errors
    /// An unreported write-back error, or [`Error::NoSpace`]. After any other error, and after that
    /// one from the holder, the record is in the file at most once.
    pub async fn forward_append(&self, ino: InodeNo, record: &Bytes) -> Result<Option<u64>, Error> {
        let Some(request) = self.policy.append_request(ino, record, self.journal.ring()) else {
            return Ok(None);
        };
        self.take_writeback_error(ino)?;
        self.sharing.forward_record(request).await
    }

    /// The numbers of appends that other mounts have performed for this one, and of those that were
    /// repeated after the death of their holder.
    #[must_use]
    pub fn forwarded_appends(&self) -> (u64, u64) {
        let appends = &self.ctx.state.lock().forwarded_appends;
        (appends.completed, appends.repeated)
    }

    /// The loans whose term is not over, each with its lender. For checks of invariants.
    #[must_use]
    pub fn borrowed_inodes(&self) -> Vec<(InodeNo, SessionId)> {
        self.ctx.state.lock().borrowed.valid_at(self.ctx.world.clock.now()).collect()
    }

    /// Whether a change of `ino` needs a recall. For checks of invariants.
    #[must_use]
    pub fn is_lent(&self, ino: InodeNo) -> bool {
        self.ctx.state.lock().lent.contains(ino)
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods, reason = "the defaults suit only test doubles")]
impl Holder for Fs {
    async fn revoke(&self, span: Span, keep: Option<Mode>) {
        self.revoker.revoke(span, keep).await;
    }

    async fn forfeit(&self, span: Span) -> bool {
        self.revoker.forfeit(span).await
    }

    fn expired(&self) {
        self.ctx.fail(Error::Expired);
    }

    fn uses_relay(&self) -> bool {
        self.policy.uses_loans()
    }

    async fn answer(&self, from: SessionId, request: Bytes) -> Option<Bytes> {
        self.sharing.answer_peer(from, request, self).await
    }
}

impl AppendTarget for Fs {
    fn has_privileges(&self, tx: &mut Tx<'_>, ino: InodeNo) -> Result<bool, Stop> {
        tx.has_privileges(ino)
    }

    fn write_at_end(&self, tx: &mut Tx<'_>, ino: InodeNo, data: &Bytes) -> Result<u64, Stop> {
        tx.write(ino, None, data)
    }
}
