//! The timeouts that a client's request can meet, with their reasons and their order.
//!
//! A request makes *attempts* until its deadline. When an attempt times out, the client tries again, if
//! possible on another server. A *round* has one attempt for each server. Progress on the connection extends
//! both the timeout and the deadline, so the same values suit fast and slow links
//! (`docs/internals/flow-control.md`).
//!
//! An attempt should outlast the waits inside it. Otherwise the client repeats a request that the servers
//! are still working on. For example, a write passes these waits on its way along a chain:
//!
//! ```text
//! the request                                             60 s     DEFAULT_DEADLINE
//!   one attempt, at the head of the chain                 10 s     WRITE_ATTEMPT_TIMEOUT
//!     one forward, to the next member                      5 s     FORWARD_ATTEMPT_TIMEOUT
//!       that member's wait for an earlier write         0.25 s     REORDER_TIMEOUT
//! ```
//!
//! The timeouts of the connections themselves are in `base/wire/src/timing.rs`.

use std::time::Duration;

/// The default of [`ClientConfig::deadline`](crate::client::ClientConfig::deadline). It covers a block
/// server's lease and restart, so that a crash only delays requests. A mount that waits through outages
/// has no such deadline.
pub const DEFAULT_DEADLINE: Duration = Duration::from_secs(60);

/// The longest pause between two attempts. A change of the map ends the pause at once.
pub(crate) const MAX_BACKOFF: Duration = Duration::from_millis(200);

/// The timeouts of reads and listings double after each round in which no member has answered, so that a
/// slow disk succeeds in the end. They double at most this many times.
pub(crate) const MAX_DOUBLINGS: u32 = 4;

// Reads

/// The time that a client's data may spend in the queues of links and servers. The client's window admits
/// only that much data. With shorter queues, the disks would idle between two requests.
pub(crate) const QUEUE_TIME: Duration = Duration::from_millis(200);

/// The shortest wait before a *hedge*, which sends a late read to a second member too. A shorter wait would
/// hedge each read for which a healthy server needs its disk.
pub(crate) const MIN_HEDGE_DELAY: Duration = Duration::from_millis(10);

/// The wait before the hedge of a small read, until a latency has been measured. It allows for a few seeks
/// of a hard disk.
pub(crate) const INITIAL_SMALL_HEDGE_DELAY: Duration = Duration::from_millis(40);

/// The same for a large read. The first large reads may meet a slow link, where a hedge delays them all.
pub(crate) const INITIAL_LARGE_HEDGE_DELAY: Duration = Duration::from_millis(800);

/// How long a member may be silent about a read in the first round, unless reads usually take longer. Any
/// other member can serve the read, so giving up early costs little.
pub const READ_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);

/// The timeout of a listing of changed blocks in the first round. The server reads only its index.
pub(crate) const BLOCK_LISTING_TIMEOUT: Duration = Duration::from_secs(2);

/// The same for a listing of changed pages, for which the server also compares the changed blocks.
pub(crate) const PAGE_LISTING_TIMEOUT: Duration = Duration::from_secs(10);

const _: () = {
    assert!(
        MIN_HEDGE_DELAY.as_millis() <= INITIAL_SMALL_HEDGE_DELAY.as_millis()
            && INITIAL_SMALL_HEDGE_DELAY.as_millis() <= INITIAL_LARGE_HEDGE_DELAY.as_millis(),
        "the initial delays must respect the minimum, and grow with the size of the read"
    );
    assert!(
        QUEUE_TIME.as_millis() < INITIAL_LARGE_HEDGE_DELAY.as_millis(),
        "a read that only waits behind the client's own reads must not be hedged"
    );
    assert!(
        INITIAL_LARGE_HEDGE_DELAY.as_millis() < READ_ATTEMPT_TIMEOUT.as_millis(),
        "a hedge helps only while the first attempt is running"
    );
    assert!(
        (READ_ATTEMPT_TIMEOUT.as_millis() << MAX_DOUBLINGS) < DEFAULT_DEADLINE.as_millis(),
        "a read with the default timeout must leave time for another member in every round"
    );
    assert!(
        BLOCK_LISTING_TIMEOUT.as_millis() < PAGE_LISTING_TIMEOUT.as_millis(),
        "a listing of pages includes the work of a listing of blocks"
    );
};

// Writes

/// How long a member holds a write that has overtaken an earlier write, before the head must send it
/// again. The wait is short, because the write occupies the window that the earlier write needs.
pub(crate) const REORDER_TIMEOUT: Duration = Duration::from_millis(250);

/// How long the next member of a chain may be silent about a forwarded write.
pub(crate) const FORWARD_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the head of a chain may be silent about a write. No other server can take the write, so giving
/// up early would only add load. A change of the chain ends the attempt at once.
pub(crate) const WRITE_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);

/// How long writes wait for the map to take a disk out of its chains, after other programs have filled the
/// disk. The change of the chain then ends the client's attempt, and the write succeeds elsewhere.
pub(crate) const EXCLUSION_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout of any other request from one member to another, such as the read that repairs a damaged
/// block. A client need not wait that long, because it can read from the other member itself.
pub(crate) const PEER_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout of one attempt to flush a server, which may have the data of many writes to sync. Progress
/// on the connection does not extend this timeout.
pub(crate) const FLUSH_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(30);

const _: () = {
    assert!(
        REORDER_TIMEOUT.as_millis() < FORWARD_ATTEMPT_TIMEOUT.as_millis(),
        "the refusal of a write that is out of order must still reach its sender"
    );
    assert!(
        FORWARD_ATTEMPT_TIMEOUT.as_millis() < WRITE_ATTEMPT_TIMEOUT.as_millis(),
        "the chain must be able to repeat a lost forward before the client repeats the write"
    );
    assert!(
        EXCLUSION_TIMEOUT.as_millis() < DEFAULT_DEADLINE.as_millis(),
        "a write must learn that a disk is full before the write counts as stalled"
    );
    assert!(
        WRITE_ATTEMPT_TIMEOUT.as_millis() < FLUSH_ATTEMPT_TIMEOUT.as_millis(),
        "a flush syncs the data of many writes"
    );
    assert!(
        2 * FLUSH_ATTEMPT_TIMEOUT.as_millis() <= DEFAULT_DEADLINE.as_millis(),
        "a flush must have time for a second attempt"
    );
};

// Journal replicas

/// How long a journal replica may be silent about a request. A commit needs only a quorum, and can also
/// use the chain, so giving up early costs little.
pub const JOURNAL_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

/// A recovery that cannot reach enough journal replicas fails after this time, so that it can name the
/// missing servers. Its client may have no deadline.
pub(crate) const MAX_SEAL_TIME: Duration = Duration::from_secs(60);

const _: () = assert!(
    DEFAULT_DEADLINE.as_millis() <= MAX_SEAL_TIME.as_millis(),
    "a recovery must wait for a restarting server as long as any other request"
);

// The volume map

/// The timeout of the first attempt to reach a coordinator. It is short, so that a frozen coordinator cannot
/// use up the time in which a block server must renew its lease. Later rounds double the timeout.
pub(crate) const MAP_ATTEMPT_TIMEOUT: Duration = Duration::from_millis(400);

/// The least timeout of such an attempt when the deadline is near.
pub(crate) const MIN_MAP_ATTEMPT_TIMEOUT: Duration = Duration::from_millis(50);

/// The time to fetch the map after a block server has reported a newer version. Requests to the outdated
/// chain wait meanwhile.
pub(crate) const MAP_FETCH_TIMEOUT: Duration = Duration::from_secs(2);

/// The time to ask the map which servers are down, for the error of a request that has timed out.
pub(crate) const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(1);

/// The length of one long poll for changes of the map. A longer poll would save few messages.
pub(crate) const MAP_POLL_TIMEOUT: Duration = Duration::from_secs(20);

const _: () = {
    assert!(
        MIN_MAP_ATTEMPT_TIMEOUT.as_millis() <= MAP_ATTEMPT_TIMEOUT.as_millis()
            && 3 * MAP_ATTEMPT_TIMEOUT.as_millis() < MAP_FETCH_TIMEOUT.as_millis(),
        "a fetch must have time for each of three coordinators"
    );
    assert!(
        MAP_POLL_TIMEOUT.as_millis() + MAX_BACKOFF.as_millis() < DEFAULT_DEADLINE.as_millis(),
        "a request must survive a poll of a frozen coordinator"
    );
};
