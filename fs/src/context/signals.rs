//! The wake-up signals of a mount. With them, any owner can request the work of any other.

use std::sync::Arc;

use tokio::sync::Notify;

/// Wake-ups for the background tasks, and for the calls that wait for them.
#[derive(Default)]
pub(crate) struct Signals {
    /// Requests a journal commit.
    pub commit: Notify,

    /// Requests a review of the journal's replicas.
    pub journal_replicas: Notify,
    /// Requests write-back of file data.
    pub write_back: Notify,
    /// Requests a checkpoint.
    pub checkpoint: Notify,
    /// Requests reclaim of deleted and truncated files.
    pub reclaim: Notify,
    /// Requests the release of the snapshot barrier, once the mount is idle.
    pub release_barrier: Notify,
    /// Wakes all callers of `Context::wait_until`. Sent after each change that one of them may be
    /// waiting for, and on every tick.
    pub state_changed: Notify,
    /// Ends the holds of guessed locks. Sent when a transaction is about to wait for another mount.
    pub lock_needed: Arc<Notify>,
    /// Never sent. Tasks that run only on a timer wait for it.
    pub never: Notify,
}
