//! The settings of a mount that are not in its [`crate::Config`].

use std::sync::{Arc, atomic::Ordering};

use blockstore::quorum::Quorum;

use crate::{fs::Fs, keeper::Keeper, kernel::KernelCache};

impl Fs {
    /// Sets the kernel caches to invalidate when a lock is revoked.
    pub fn attach_kernel(&self, kernel: Arc<dyn KernelCache>) {
        *self.ctx.kernel.write() = Some(kernel);
    }

    /// Sets who gets the file data that cannot be written. Only the first call has an effect.
    pub fn attach_keeper(&self, keeper: Arc<dyn Keeper>) {
        self.ctx.keeper.get_or_init(|| keeper);
    }

    /// Makes the mount neither give nor take loans, so that it sees only durable changes of other
    /// mounts, and they of it. Call this before the file system is registered with the clerk.
    pub fn disable_loans(&self) {
        self.policy.disable_loans();
    }

    /// Makes syncs commit on a [quorum](blockstore::quorum) of block servers, so that they continue
    /// while one is down. Call this before [`Fs::start`].
    pub fn use_journal_quorum(&self, quorum: Quorum) {
        self.journal.use_quorum(quorum);
    }

    /// Whether [`Fs::use_journal_quorum`] was called.
    #[must_use]
    pub fn uses_journal_quorum(&self) -> bool {
        self.journal.uses_quorum()
    }

    /// Sets whether reads update access times. They do by default.
    pub fn set_atime_updates(&self, enabled: bool) {
        self.ctx.updates_atime.store(enabled, Ordering::Relaxed);
    }

    /// Lets a file system that was started read-only claim a journal at its first change, instead
    /// of refusing the change. This is for callers that enforce read-only access themselves: the
    /// kernel does, and sends no notice when a mount is remounted read-write.
    pub fn allow_write_upgrade(&self) {
        self.ctx.may_upgrade.store(!self.is_snapshot(), Ordering::Relaxed);
    }
}
