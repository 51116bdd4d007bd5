//! The times that a sync can meet in the journal, with their reasons and their order.
//!
//! A sync should survive a silent block server, and should not wait until the server's lease has ended. So
//! the journal has two routes for a commit: the chain, and a quorum of journal replicas
//! (`docs/internals/write-path.md`). For example, a member of the chain freezes while a commit is on its
//! way there:
//!
//! ```text
//! 0.05 s       the commit also goes to the replicas, if the budget allows    HEDGE_DELAY
//! 0.1 s        the chain has stalled, so the second route is free            STALL_TIMEOUT
//! until 10 s   no checkpoint can finish, and syncs slow down as the          PACING_HORIZON
//!              journal fills
//! 10 s         the server's lease ends, and the chain goes on without it
//! 60 s         a call that is still waiting fails                            DEFAULT_OPERATION_TIMEOUT
//! ```
//!
//! The timeouts of single requests are in `blockstore/src/timing.rs`.

use std::time::Duration;

use blockstore::internal::{DEFAULT_DEADLINE, JOURNAL_ATTEMPT_TIMEOUT, READ_ATTEMPT_TIMEOUT};

// A commit

/// How long a commit waits for its first route before it may try the other route too. A healthy commit
/// takes less time, so most commits are sent once.
pub(crate) const HEDGE_DELAY: Duration = Duration::from_millis(50);

/// The shortest time without a completed write that counts as a stall. The link's latency and rate extend
/// this time, so that a slow link does not look stalled.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_millis(100);

/// The pause before a failed request is repeated. The block client has retried already, so an immediate
/// attempt would fail too.
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Paced syncs would take this long to fill the rest of the journal. So they continue while a dead server
/// delays the checkpoint.
pub(crate) const PACING_HORIZON: Duration = Duration::from_secs(12);

/// The longest delay of one paced sync. Without this limit, a large sync would wait for most of the horizon.
pub(crate) const MAX_PACING_DELAY: Duration = Duration::from_millis(500);

/// The default of [`Config::patience`](crate::Config::patience).
pub(crate) const DEFAULT_OPERATION_TIMEOUT: Duration = Duration::from_secs(60);

const _: () = {
    assert!(
        HEDGE_DELAY.as_millis() < STALL_TIMEOUT.as_millis(),
        "the budget pays for a second route so that the commit need not wait for a stall"
    );
    assert!(
        HEDGE_DELAY.as_millis() < JOURNAL_ATTEMPT_TIMEOUT.as_millis(),
        "a commit must try the chain before its requests to silent replicas time out"
    );
    assert!(
        MAX_PACING_DELAY.as_millis() < PACING_HORIZON.as_millis(),
        "the horizon must be spread over many syncs"
    );
    assert!(
        PACING_HORIZON.as_millis()
            + JOURNAL_ATTEMPT_TIMEOUT.as_millis()
            + RETRY_INTERVAL.as_millis()
            < DEFAULT_OPERATION_TIMEOUT.as_millis(),
        "pacing and one failed commit must not fail a call"
    );
    assert!(
        DEFAULT_DEADLINE.as_millis() <= DEFAULT_OPERATION_TIMEOUT.as_millis(),
        "a call must wait for a restarting server as long as its requests do"
    );
};

// Changes that no program syncs

/// The default of [`Config::log_push_after`](crate::Config::log_push_after). A commit is one small write,
/// so it can be frequent.
pub(crate) const DEFAULT_COMMIT_INTERVAL: Duration = Duration::from_secs(5);

/// The default of [`Config::data_push_after`](crate::Config::data_push_after). A temporary file that is
/// deleted within this time need not be written at all.
pub(crate) const DEFAULT_WRITE_BACK_AGE: Duration = Duration::from_secs(30);

const _: () = assert!(
    DEFAULT_COMMIT_INTERVAL.as_millis() < DEFAULT_WRITE_BACK_AGE.as_millis(),
    "a checkpoint can write only what has been committed"
);

// A recovery

/// A recovery does not wait for a chain that answers no read within this time. The chain may be down, and
/// other mounts are waiting for the dead session's locks.
pub(crate) const CHAIN_PROBE_TIMEOUT: Duration = Duration::from_secs(3);

const _: () = assert!(
    2 * READ_ATTEMPT_TIMEOUT.as_millis() < CHAIN_PROBE_TIMEOUT.as_millis(),
    "a chain with two silent members must still be able to answer"
);

#[cfg(test)]
mod tests {
    use blockstore::map::MapConfig;

    use super::*;

    #[test]
    fn pacing_outlasts_a_dead_server_with_the_default_lease() {
        assert!(MapConfig::lease_for(Duration::from_secs(30)) < PACING_HORIZON);
    }
}
