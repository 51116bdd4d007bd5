//! What an operation keeps between its attempts, and the interface that provides what it lacks.

use std::collections::BTreeMap;

use async_trait::async_trait;
use lockservice::{Mode, Name, Pin};
use tokio::sync::oneshot;
use world::Time;

use crate::{
    context::{Context, wait::WriteBackPause},
    error::Error,
    layout::geometry::InodeNo,
    txn::{Access, Need, RecalledUsage, loans::Borrowing},
};

/// Meets the needs of transactions. Most owners run transactions themselves, so the driver reaches
/// them through this trait.
#[async_trait]
pub(crate) trait Provider: Send + Sync {
    /// Waits until `need` is met, or the operation's deadline has passed.
    async fn provide<'a>(
        &'a self,
        need: Need,
        access: Access,
        retry: &mut RetryState<'a>,
    ) -> Result<(), Error>;
}

/// What an operation keeps between attempts.
#[derive(Default)]
pub(crate) struct RetryState<'a> {
    /// Set at the first wait.
    pub deadline: Option<Time>,
    pub attempts: u32,
    /// The locks that the last attempt asked for.
    pub used: Vec<(Name, Mode)>,
    /// The locks to pin.
    pub wanted: BTreeMap<Name, Mode>,
    /// A pinned lock is not revoked until the pin is dropped.
    pub pins: BTreeMap<Name, (Mode, Pin)>,
    /// The operation has prefetched locks. It does so at most once.
    pub has_prefetched: bool,
    /// The inode that the operation has last lacked for reading, so that it counts as one miss.
    pub missed: Option<InodeNo>,
    /// Dropped when the operation ends, if it has guessed that a change follows.
    pub guess: Option<oneshot::Sender<()>>,
    /// The throttle has admitted this write.
    pub admitted: bool,
    /// The operation has waited for a read from the disk.
    pub is_cache_miss: bool,
    pub recalled: Option<Box<RecalledUsage>>,
    /// Set at the first [`Need::QuotaReclaim`].
    pub reclaim_deadline: Option<Time>,
    pub pause: Option<WriteBackPause<'a>>,
    pub loans: LoanRetry<'a>,
}

/// What an operation keeps about loans between attempts.
#[derive(Default)]
pub(crate) struct LoanRetry<'a> {
    /// `None` if the operation needs locks.
    pub borrowing: Option<Borrowing>,
    pub requests: u32,
    /// The operation has asked the lender of a directory for an inode in it.
    pub has_asked_directory: bool,
    pub recalled: Vec<NoLoans<'a>>,
}

impl LoanRetry<'_> {
    pub(super) fn new(may_borrow: bool) -> Self {
        Self { borrowing: may_borrow.then(Borrowing::default), ..Self::default() }
    }
}

/// Keeps an inode from being lent again until the operation that recalled it has ended.
pub(crate) struct NoLoans<'a>(&'a Context, InodeNo);

impl<'a> NoLoans<'a> {
    pub(crate) fn new(ctx: &'a Context, ino: InodeNo) -> Self {
        ctx.state.lock().lent.add_writer(ino);
        Self(ctx, ino)
    }
}

impl Drop for NoLoans<'_> {
    fn drop(&mut self) {
        self.0.state.lock().lent.remove_writer(self.1);
    }
}
