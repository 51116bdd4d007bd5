//! The timeouts that a call can meet, with their reasons and their order.
//!
//! The caller sets the deadline of each call. The timeouts here belong to the connection below the
//! call: they decide when a connection is given up, so that a retry gets a new connection. For
//! example, the path to a block server starts to drop all packets while a read is in flight:
//!
//! ```text
//! 0.5 s         the client starts to probe other routes       SUSPECT_AFTER
//! up to 4.5 s   a route that works replaces the path          + PROBE_TIMEOUT
//! 5 to 10 s     if no route works, the client sends a ping    KEEPALIVE_INTERVAL
//! 10 to 15 s    the client closes the connection              MIN_SILENCE
//! ```
//!
//! The assertions state which values depend on each other. Intervals that affect no call, such as
//! those of warnings, stand beside their code.

use std::time::Duration;

// Opening a connection

/// The time for TCP's own handshake. A new attempt reaches a returning server sooner than the kernel's
/// later retransmissions would.
pub(crate) const SOCKET_TIMEOUT: Duration = Duration::from_secs(3);

/// The time in which a relay must learn a client's target, and connect to the target. That is another
/// TCP handshake.
pub(crate) const RELAY_CONNECT_TIMEOUT: Duration = SOCKET_TIMEOUT;

/// The time for a whole handshake, with TLS and the greeting. A server closes the connection after
/// this time, so that idle connections cannot lock clients out. A client therefore waits no longer.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// A server at its connection limit evicts no pending connection before this age. Otherwise a burst
/// of connections could evict a client whose handshake has arrived but is still unread.
pub(crate) const MIN_PENDING_AGE: Duration = Duration::from_millis(250);

/// How long the result of a gRPC handshake is kept for the next call. That call must get neither an
/// old error, nor a connection that the server has closed.
pub(crate) const HANDSHAKE_RESULT_LIFETIME: Duration = Duration::from_secs(5);

/// The longest pause after a failed handshake, which has cost both sides processor time.
pub(crate) const MAX_PAUSE_AFTER_HANDSHAKE: Duration = Duration::from_secs(2);

/// The longest pause between two attempts to reach an absent block server. Such an attempt costs
/// almost nothing, and a short pause finds a restarted server soon.
pub(crate) const MAX_PAUSE_IF_ABSENT: Duration = Duration::from_millis(250);

const _: () = {
    assert!(
        SOCKET_TIMEOUT.as_millis() + RELAY_CONNECT_TIMEOUT.as_millis()
            < HANDSHAKE_TIMEOUT.as_millis(),
        "both TCP handshakes of a detour must leave time for TLS"
    );
    assert!(
        MIN_PENDING_AGE.as_millis() < HANDSHAKE_TIMEOUT.as_millis(),
        "a full server must be able to evict a connection before the connection expires"
    );
    assert!(
        HANDSHAKE_RESULT_LIFETIME.as_millis() < HANDSHAKE_TIMEOUT.as_millis(),
        "the server closes a connection that has carried no call by then"
    );
    assert!(
        MAX_PAUSE_IF_ABSENT.as_millis() <= MAX_PAUSE_AFTER_HANDSHAKE.as_millis(),
        "both pauses come from one backoff, which stops growing at the longer pause"
    );
};

// Detecting a dead peer

/// While bulk calls are in flight, the client checks for progress at this interval. After one interval
/// without progress it sends a ping, and after a second interval it closes the connection.
pub(crate) const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);

/// The shortest silence after which a client takes a block server for dead.
const MIN_SILENCE: Duration = KEEPALIVE_INTERVAL.saturating_mul(2);

/// A block server disconnects a client whose request has not advanced between two checks at this
/// interval. The request holds memory that other clients may be waiting for.
pub(crate) const PAYLOAD_TIMEOUT: Duration = Duration::from_secs(8);

/// A block server disconnects a client that has read no reply between two checks at this interval.
/// Unread replies hold shared memory too.
pub(crate) const STALL_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Both sides of a silent gRPC connection send pings at this interval. A long poll sends nothing
/// else, so without pings it would never notice that its peer has vanished.
pub(crate) const GRPC_PING_INTERVAL: Duration = Duration::from_secs(10);

/// How long a gRPC client waits for the answer to a ping, before it connects again.
pub(crate) const GRPC_CLIENT_PING_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a gRPC server waits for the answer to a ping. The server only frees resources, so it can
/// wait longer than the client.
pub(crate) const GRPC_SERVER_PING_TIMEOUT: Duration = Duration::from_secs(20);

const _: () = {
    assert!(
        PAYLOAD_TIMEOUT.as_millis() < MIN_SILENCE.as_millis(),
        "a payload that never comes must not make other clients take the server for dead"
    );
    assert!(
        2 * STALL_CHECK_INTERVAL.as_millis() <= MIN_SILENCE.as_millis(),
        "the server needs two checks, and other clients must not give up before the second"
    );
    assert!(
        GRPC_CLIENT_PING_TIMEOUT.as_millis() < GRPC_SERVER_PING_TIMEOUT.as_millis(),
        "the client must give up first, because only the client can connect again"
    );
};

// Finding a detour

/// A path is examined once a call or a connection attempt has taken at least this long. Probes add
/// load, so the ordinary latency of a request must not start them.
pub(crate) const SUSPECT_AFTER: Duration = Duration::from_millis(500);

/// The other routes are probed only if the direct probe has taken this long. A healthy path then costs
/// one probe.
pub(crate) const HEAD_START: Duration = Duration::from_millis(250);

/// The head start while a detour is in use. The direct link is idle then, so it seems faster than it
/// was.
pub(crate) const RETURN_HEAD_START: Duration = Duration::from_millis(25);

/// How long a client waits for the first probe to pass. If no probe does, the server itself is slow or
/// dead, and the route stays.
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_secs(4);

/// How long a server keeps the connection of a probe. The client decides which probe was too slow, so
/// this time only frees the connections of clients that have vanished.
pub(crate) const PROBE_ANSWER_TIMEOUT: Duration = Duration::from_secs(20);

const _: () = {
    assert!(
        RETURN_HEAD_START.as_millis() < HEAD_START.as_millis(),
        "an idle direct link must not get the advantage of a link in use"
    );
    assert!(
        HEAD_START.as_millis() + SOCKET_TIMEOUT.as_millis() < PROBE_TIMEOUT.as_millis(),
        "the probe of a detour must have time to open its socket"
    );
    assert!(
        SUSPECT_AFTER.as_millis() + PROBE_TIMEOUT.as_millis() < MIN_SILENCE.as_millis(),
        "a detour must be found before the client takes the server for dead"
    );
    assert!(
        PROBE_TIMEOUT.as_millis() < PROBE_ANSWER_TIMEOUT.as_millis(),
        "the server must not end a probe for which the client still waits"
    );
};
