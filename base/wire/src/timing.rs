//! The timeouts that a call can meet, with their reasons and their order.
//!
//! The caller sets the deadline of each call. The timeouts here belong to the connection below the
//! call: they decide when a connection is given up, so that a retry gets a new connection. For
//! example, the path to a block server starts to drop all packets during a series of reads:
//!
//! ```text
//! 0.5 s        the client starts to probe other routes, if it uses TLS    SUSPECT_AFTER
//! 5 to 10 s    if no other route works, the client sends a ping           KEEPALIVE_INTERVAL
//! 10 to 15 s   the client closes the connection                           MIN_SILENCE
//! ```
//!
//! Another route is called a *detour*, and may lead through a *relay*, which is a third machine
//! (`docs/internals/tls.md#detours`). The values that tune the choice among routes are in
//! `tls/detour.rs`.

use std::time::Duration;

// Opening a connection

/// The time for TCP's own handshake. A new attempt reaches a returning server sooner than the kernel's
/// later retransmissions would.
pub(crate) const SOCKET_TIMEOUT: Duration = Duration::from_secs(3);

/// The time in which a relay must learn a client's target, and connect to the target. Most of
/// that time is for TCP's handshake with the target.
pub(crate) const RELAY_CONNECT_TIMEOUT: Duration = SOCKET_TIMEOUT;

/// The time for a whole handshake, with TLS and the greeting. A server closes the connection after
/// this time, so that idle connections cannot lock clients out. A client therefore waits no longer.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// A server at its connection limit evicts no pending connection before this age. Otherwise a burst
/// of connections could evict a client whose handshake has arrived but is still unread.
pub(crate) const MIN_PENDING_AGE: Duration = Duration::from_millis(250);

/// A handshake can outlast the gRPC call that began it. Its connection or its error is then kept this
/// long for the next call. A later call would get an outdated error or a closed connection.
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
        "the server closes a connection that has carried no call within its handshake timeout"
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

/// The shortest time between a block server's last byte and the client's close of the connection. That
/// time may include idle time, so the first call after a pause can fail after one interval.
const MIN_SILENCE: Duration = KEEPALIVE_INTERVAL.saturating_mul(2);

/// A block server disconnects a client that sends less than 16 KiB of a payload within this time. The
/// request holds memory that other clients may be waiting for.
pub(crate) const PAYLOAD_TIMEOUT: Duration = Duration::from_secs(8);

/// A block server disconnects a client that has read nothing between two checks at this interval,
/// although replies are waiting. Unread replies hold shared memory too.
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
        "a payload that never comes must not block busy clients until they give up"
    );
    assert!(
        2 * STALL_CHECK_INTERVAL.as_millis() <= MIN_SILENCE.as_millis(),
        "the server needs two checks, and busy clients must not give up before the second"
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

/// The head start while a detour is in use. The direct link carries no load then, so its probe is
/// faster than a call would be.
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
        "the probe of an idle link is too fast already, and needs less of a head start"
    );
    assert!(
        HEAD_START.as_millis() + SOCKET_TIMEOUT.as_millis() < PROBE_TIMEOUT.as_millis(),
        "the probe of a detour must have time to open its socket"
    );
    assert!(
        SUSPECT_AFTER.as_millis() + PROBE_TIMEOUT.as_millis() < MIN_SILENCE.as_millis(),
        "a comparison in which no probe passes must end before the client closes the connection"
    );
    assert!(
        PROBE_TIMEOUT.as_millis() < PROBE_ANSWER_TIMEOUT.as_millis(),
        "the server must not end a probe for which the client still waits"
    );
};

/// The pause before a call that has failed for `elapsed` tries all coordinators again. It grows, so
/// that many waiting clients leave the coordinators the time for an election.
#[must_use]
pub fn pause_between_rounds(elapsed: Duration) -> Duration {
    (elapsed / 8).clamp(Duration::from_millis(25), Duration::from_millis(500))
}
