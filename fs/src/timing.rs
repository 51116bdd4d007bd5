//! The times that a sync can meet in the journal, with their reasons and their order.
//!
//! A sync should survive a silent block server, and should not wait until the server's lease has ended. So
//! the journal has two routes for a commit: the chain, and a quorum of journal replicas
//! (`docs/internals/write-path.md`). A small sync tries the replicas first, and other commits try the chain
//! first. For example, a member of the chain freezes during a large commit, with the default lease:
//!
//! ```text
//! 0.05 s       the commit also goes to the replicas, if the budget for        HEDGE_DELAY
//!              optional traffic allows that
//! from 0.1 s   otherwise the commit goes there once the chain has stalled     STALL_TIMEOUT
//! until 10 s   no checkpoint can finish, so the journal fills, and the mount  PACING_HORIZON
//!              delays each sync a little
//! 10 s         the server's lease ends, and the chain goes on without it
//! ```
//!
//! The timeouts of single requests are in `blockstore/src/timing.rs`.

use std::time::Duration;

use blockstore::{DEFAULT_DEADLINE, JOURNAL_ATTEMPT_TIMEOUT, READ_ATTEMPT_TIMEOUT};

// A commit

/// How long a commit waits for its first route before it may try the other route too. A healthy commit
/// takes less time, so most commits are sent once.
pub(crate) const HEDGE_DELAY: Duration = Duration::from_millis(50);

/// The shortest time without a completed write that counts as a stall. The link's latency and rate extend
/// this time, so that a slow link does not look stalled.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_millis(100);

/// The pause before a step is repeated that has failed, or that must wait for a lease or for space. An
/// immediate attempt would meet the same state.
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// While a checkpoint is overdue, the mount *paces* syncs: it delays them so that they would take this long
/// to fill the rest of the journal. Without pacing, a dead server would soon stop all syncs.
pub(crate) const PACING_HORIZON: Duration = Duration::from_secs(12);

/// The longest delay of one paced sync. Without this limit, a large sync would wait for most of the horizon.
pub(crate) const MAX_PACING_DELAY: Duration = Duration::from_millis(500);

/// The default of [`Config::patience`](crate::Config::patience), after which a waiting call fails. A mount
/// that waits through outages uses its limit for outages instead.
pub(crate) const DEFAULT_OPERATION_TIMEOUT: Duration = Duration::from_secs(60);

const _: () = {
    assert!(
        HEDGE_DELAY.as_millis() < STALL_TIMEOUT.as_millis(),
        "a commit that may use both routes must not have to wait for a stall"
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

// An idle mount, by the time since its last change

/// The mount makes its changes durable. Programs that are still at work rarely pause for this long.
pub(crate) const SAVE_AFTER: Duration = Duration::from_secs(1);

/// The mount gives up the exclusive locks that it has got together with others, and has not used.
pub(crate) const RELEASE_UNUSED_LOCKS_AFTER: Duration = Duration::from_secs(2);

/// The mount releases the snapshot barrier. That costs a checkpoint, and a round trip at the next change.
pub(crate) const RELEASE_BARRIER_AFTER: Duration = Duration::from_secs(10);

/// The same while a snapshot for read replicas is due.
pub(crate) const RELEASE_WANTED_BARRIER_AFTER: Duration = Duration::from_millis(250);

// A recovery

/// A recovery discards free extents only if all their chains answer within this time. Otherwise it leaves
/// that work for later, because other mounts are waiting for the dead session's locks.
pub(crate) const CHAIN_PROBE_TIMEOUT: Duration = Duration::from_secs(3);

const _: () = assert!(
    2 * READ_ATTEMPT_TIMEOUT.as_millis() < CHAIN_PROBE_TIMEOUT.as_millis(),
    "a probe must have time to try the third member of a chain"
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
