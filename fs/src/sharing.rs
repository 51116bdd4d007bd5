//! How mounts share an inode without moving its lock for each access: `loans` for readers,
//! forwarded `appends`, and `turns` for writers. `policy` chooses among these and the lock, and
//! `peer` carries the requests between mounts.

pub(crate) mod appends;
mod guesses;
mod loans;
pub(crate) mod message;
mod peer;
pub(crate) mod policy;
pub(crate) mod state;
mod turns;

use std::sync::Arc;

use tokio::sync::RwLock;

use self::policy::Policy;
use crate::{
    coherence::{invalidate::Invalidator, open_files::OpenLocks},
    context::{Context, owner::WeakOwner},
    journal::JournalWriter,
    txn::driver::Driver,
    writeback::Writeback,
};

/// Carries out the choices of the [`Policy`], and answers other mounts.
pub(crate) struct Sharing {
    ctx: Arc<Context>,
    driver: Arc<Driver>,
    journal: Arc<JournalWriter>,
    writeback: Arc<Writeback>,
    invalidator: Arc<Invalidator>,
    open_locks: Arc<OpenLocks>,
    policy: Arc<Policy>,
    /// Held for reading while the kernel's pages are invalidated for a loan.
    page_drops: RwLock<()>,
    weak_self: WeakOwner<Self>,
}

impl Sharing {
    pub(crate) fn new(
        ctx: &Arc<Context>,
        driver: &Arc<Driver>,
        journal: &Arc<JournalWriter>,
        writeback: &Arc<Writeback>,
        invalidator: &Arc<Invalidator>,
        open_locks: &Arc<OpenLocks>,
        policy: &Arc<Policy>,
    ) -> Arc<Self> {
        ctx.new_owner(|weak_self| Self {
            ctx: Arc::clone(ctx),
            driver: Arc::clone(driver),
            journal: Arc::clone(journal),
            writeback: Arc::clone(writeback),
            invalidator: Arc::clone(invalidator),
            open_locks: Arc::clone(open_locks),
            policy: Arc::clone(policy),
            page_drops: RwLock::default(),
            weak_self,
        })
    }
}
