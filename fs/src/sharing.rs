//! Lets mounts share an inode without moving its lock for each access (`docs/internals/sharing.md`).
//!
//! Before a lock moves, its holder must write its changes to the disk, which takes several syncs. That
//! is too slow for a file that two mounts use all the time. For example, mount A writes a log, mount B
//! follows the log, and mount C appends to it. The lock can then stay with A:
//!
//! ```text
//! mount B <-- a copy from memory (loan) -- mount A, the holder <-- a record to append -- mount C
//! ```
//!
//! | Module | Role |
//! |---|---|
//! | `policy` | Chooses between a loan, a forwarded append and the lock, which always works |
//! | `loans` | Gives readers a copy, and recalls the copy before the inode changes |
//! | `appends` | Has the holder append another mount's records |
//! | `turns` | Lets a writer that does need the lock get some work done before the lock moves on |
//! | `peer` | Carries the requests between mounts |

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
