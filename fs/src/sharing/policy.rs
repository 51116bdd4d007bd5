//! The choice among the ways to share an inode. The lock is the default, and the fallback of every
//! other way.
//!
//! | Situation | Alternative to moving the lock | Decided by |
//! |---|---|---|
//! | A reader lacks the lock | a loan | [`Policy::should_borrow`], [`Policy::may_request_loan`] |
//! | A reader will change the directory next | the exclusive lock at once | [`super::Sharing::guess_change`] |
//! | The holder is asked for a loan | a loan | [`Policy::may_lend`] |
//! | An appender lacks the lock | a forwarded append | [`Policy::append_request`] |
//! | The holder gets a record | a forwarded append | [`Policy::may_append_for_peer`] |
//! | A busy writer's lock is revoked | a turn | [`Policy::turn`] |

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use lockservice::{Mode, Span};

use crate::{
    cache::state::entry::CachedInode,
    context::Context,
    handover::state::Phase,
    journal::ring::Journal,
    layout::geometry::{InodeNo, journal_lock},
    sharing::{message::append::Append, state::loans::hints::Hint},
    state::State,
    txn::loans::LoanPolicy,
};

/// After this many requests, an operation takes locks instead. Those can be pinned, whereas a loan
/// may be recalled before the next attempt.
const MAX_REQUESTS: u32 = 4;
/// The longest record that is forwarded.
pub(super) const MAX_RECORD_BYTES: usize = 64 << 10;

/// Chooses among lock, loan, forwarded append and turn.
pub(crate) struct Policy {
    ctx: Arc<Context>,
    /// Whether this mount gives and takes loans, and forwards appends.
    uses_loans: AtomicBool,
}

impl Policy {
    pub(crate) fn new(ctx: &Arc<Context>) -> Arc<Self> {
        Arc::new(Self { ctx: Arc::clone(ctx), uses_loans: AtomicBool::new(true) })
    }

    /// Rules out loans and forwarded appends.
    pub(crate) fn disable_loans(&self) {
        self.uses_loans.store(false, Ordering::Relaxed);
    }

    /// Whether an operation may send its request for a loan with this number, counted from 1.
    pub(crate) const fn may_request_loan(number: u32) -> bool {
        number <= MAX_REQUESTS
    }

    /// Whether the state of the file `ino` lets this mount append a record for another one.
    pub(super) fn may_append_for_peer(state: &State, ino: InodeNo) -> bool {
        let cached = state.cache.inode(ino);
        let is_writable = cached.is_some_and(|it| it.error.is_none() && !it.hit_enospc);
        is_writable && !state.needs_own_lock(ino) && state.handover == Phase::Serving
    }

    /// How long this mount may delay a revocation of `ino`. `None` if it gets no turn.
    pub(super) fn turn(&self, ino: InodeNo) -> Option<Duration> {
        let name = ino.lock();
        let turn = self.ctx.state.lock().turns.length(
            name,
            self.ctx.config.lock_turn,
            self.ctx.world.clock.now(),
        );
        turn.filter(|_| self.ctx.locks.held(name, Mode::Exclusive).is_some())
    }

    /// The request without its sequence number, or `None` if the lock is the better way.
    pub(crate) fn append_request(
        &self,
        ino: InodeNo,
        record: &Bytes,
        journal: Option<&Journal>,
    ) -> Option<Append> {
        let is_suitable = self.uses_loans()
            && ino.is_valid()
            && (1..=MAX_RECORD_BYTES).contains(&record.len())
            && self.ctx.locks.held(ino.lock(), Mode::Shared).is_none();
        let slot = journal.filter(|_| is_suitable)?.slot();
        let grant = self.ctx.locks.held(journal_lock(slot), Mode::Exclusive)?.grant.0;
        let mut state = self.ctx.state.lock();
        let generation = state.open_files.generation(ino)?;
        // A record in flight can outlive this mount, and so its advisory locks.
        let needs_lock = state.needs_own_lock(ino) || state.forwarded_appends.take_streak(ino);
        let record = record.clone();
        (!needs_lock).then_some(Append { ino: ino.0, generation, slot, grant, sequence: 0, record })
    }

    /// Whether a loan of `ino` is safe, and saves a write to the disk.
    pub(super) fn may_lend(&self, state: &State, ino: InodeNo, cached: &CachedInode) -> bool {
        !state.has_mappable_pages(ino) && self.may_lend_without_pages(state, ino, cached)
    }

    /// As [`Self::may_lend`], once the kernel has dropped the file's pages.
    pub(super) fn may_lend_without_pages(
        &self,
        state: &State,
        ino: InodeNo,
        cached: &CachedInode,
    ) -> bool {
        let is_fresh = cached.changed
            || cached.needs_write_back()
            || state.journal.image(ino.address()).is_some()
            || state.lent.contains(ino);
        is_fresh
            && state.handover == Phase::Serving
            && !state.advisory.has_file(ino)
            && !state.served_appends.is_invalidating(Span::one(ino.lock()))
            && cached.inode.links > 0
            && cached.error.is_none()
            && !cached.hit_enospc
            && self.ctx.keeps_lock(state, ino)
    }
}

impl LoanPolicy for Policy {
    fn uses_loans(&self) -> bool {
        self.uses_loans.load(Ordering::Relaxed)
    }

    fn should_borrow(&self, state: &State, ino: InodeNo) -> bool {
        if state.handover != Phase::Serving {
            return false;
        }
        // Asking for a lock that is being revoked would take it from the writer again.
        match state.loan_hints.get(ino, self.ctx.world.clock.now()) {
            Some(hint) => hint == Hint::WriterComing,
            None => self.ctx.locks.held(ino.lock(), Mode::Shared).is_none(),
        }
    }
}
