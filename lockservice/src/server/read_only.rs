//! Limits on read-only sessions, which must neither change the volume nor keep writers from it.

use std::sync::Arc;

use world::Time;

use super::{Inner, Server};
use crate::{
    protocol::{
        advisory::WaitMode,
        error::Error,
        message::{Acquire, LockOp},
        name::{Grant, Mode, Name, SessionId, Span},
    },
    table::Mark,
};

/// The kinds of names that read-only sessions may lock. See [`Server::limit_read_only_sessions`].
///
/// A request that does not wait revokes nothing, so a reader could make it fail forever. Kinds
/// that writers request in this way must be missing from `lockable`, or be listed in `revocable`.
#[derive(Clone, Copy, Debug)]
pub struct ReadOnlyLocks {
    /// The kinds that a read-only session may lock shared, within one segment per request.
    pub lockable: &'static [u8],
    /// For these kinds, a request for several names waits if only read-only sessions block it.
    pub revocable: &'static [u8],
}

impl ReadOnlyLocks {
    fn allows_span(&self, span: Span) -> bool {
        let (first, last) = (span.start(), Name(span.end().0 - 1));
        (first.kind(), first.segment()) == (last.kind(), last.segment())
            && self.lockable.contains(&first.kind())
    }
}

/// Whether a read-only session may send `op`. Without `limits`, any name may be locked shared.
fn is_allowed(op: &LockOp, limits: Option<&ReadOnlyLocks>) -> bool {
    match op {
        LockOp::Acquire(Acquire { need, wish, mode, .. }) => {
            *mode == Mode::Shared
                && limits.is_none_or(|it| it.allows_span(*need) && it.allows_span(*wish))
        }
        LockOp::Hint { names, mode, .. } => {
            *mode == Mode::Shared
                && limits.is_none_or(|it| names.iter().all(|n| it.lockable.contains(&n.kind())))
        }
        LockOp::Claim { claim, patience, .. } => {
            claim.mode != Some(Mode::Exclusive) || *patience == WaitMode::Test
        }
        LockOp::Able => false,
        LockOp::Cancel(_)
        | LockOp::Release(_)
        | LockOp::Downgrade(_)
        | LockOp::Seen(_)
        | LockOp::At(..) => true,
    }
}

impl Server {
    /// Limits the names that read-only sessions may lock. Call this once on the server of each
    /// shard, before it serves requests.
    pub fn limit_read_only_sessions(&self, limits: ReadOnlyLocks) {
        // A repeated call keeps the first limits.
        let _ = self.read_only_locks.set(limits);
    }

    /// Fences the read-only sessions that block a waiter which is one and a half leases old. They
    /// have nothing to write back, so neither a reported revocation in progress nor a more recent
    /// grant gives them more time.
    pub(super) fn fence_slow_readers(self: &Arc<Self>, inner: &mut Inner, now: Time) {
        let Some(mark) = inner.marks.at(now - self.config.lease * 3 / 2) else { return };
        let mark = Mark { newest: Grant(u64::MAX), ..mark };
        let holders = self.slow_holders(inner, mark, now);
        for session in holders.into_iter().filter(|session| session.is_read_only()) {
            tracing::error!(session = session.0, "read-only client blocks a writer; fencing it");
            self.fence(inner, session, true, now);
        }
    }

    /// Returns the operations to commit for a batch of `session`.
    pub(super) fn admit(&self, session: SessionId, ops: &[LockOp]) -> Result<Vec<LockOp>, Error> {
        let limits = self.read_only_locks.get();
        let mut ops = ops.to_vec();
        if session.is_read_only() {
            if !ops.iter().all(|op| is_allowed(op, limits)) {
                return Err(Error::Denied(format!(
                    "read-only session {} may take only the shared locks that reading needs, and \
                     may not recover other sessions",
                    session.0
                )));
            }
            // Grant numbers order the writers' changes, so a reader must not raise them.
            ops.retain(|op| !matches!(op, LockOp::Seen(_)));
        } else if let Some(limits) = limits {
            for op in &mut ops {
                if let LockOp::Acquire(acquire) = op {
                    acquire.wait = acquire.wait || self.must_revoke(session, acquire, limits);
                }
            }
        }
        Ok(ops)
    }

    /// Whether only read-only sessions keep a request for a revocable range from being granted.
    fn must_revoke(&self, session: SessionId, acquire: &Acquire, limits: &ReadOnlyLocks) -> bool {
        let (first, end) = (acquire.need.start(), acquire.need.end());
        end.0 - first.0 > 1
            && limits.revocable.contains(&first.kind())
            && self.look(|table| table.is_blocked_only_by_readers(session, acquire))
    }
}
