//! Requests from one session to another, which the leader of the home shard forwards. Clients
//! therefore need no connections to each other.
//!
//! The service does not interpret the bodies, stores nothing, and may drop any message. Only
//! sessions of one namespace reach each other.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::stream::BoxStream;

use crate::protocol::name::{Name, SessionId};

/// The longest time for which a session may rely on a reply about locked state. The locks of a
/// session that ends before its lease are kept for longer than this.
pub const MAX_REPLY_LIFETIME: Duration = Duration::from_millis(500);
/// The largest body of a request or a reply.
pub const MAX_BODY_BYTES: usize = 2 << 20;

/// The addressee of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Recipient {
    /// The session that holds this lock exclusively. The leader's choice may be out of date.
    Holder(Name),
    /// A session.
    Session(SessionId),
}

/// Why a request got no reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RelayError {
    /// There is no recipient, or no reply came in time. The request may have been delivered.
    #[error("the other client cannot be reached")]
    Unreachable,
    /// The addressed session has ended.
    #[error("the other client's session has ended")]
    Ended,
}

/// A message on a relay stream. `id` is chosen by the requester. A session in a message is the
/// recipient on the way to the service, and the sender on the way from it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Envelope {
    /// A request.
    Request {
        /// Identifies the request.
        id: u64,
        /// The other session.
        peer: Recipient,
        /// The content.
        body: Bytes,
    },
    /// The reply to a request.
    Reply {
        /// The request.
        id: u64,
        /// The other session.
        peer: SessionId,
        /// The content.
        body: Bytes,
    },
    /// From the service: a request was not forwarded.
    Failed {
        /// The request.
        id: u64,
        /// The reason.
        error: RelayError,
    },
}

/// Sends a message without waiting. A message that does not fit in the queue is dropped.
pub type RelaySender = Arc<dyn Fn(Envelope) + Send + Sync>;

/// A session's end of a relay stream.
pub struct Relay {
    /// Sends to the service.
    pub sender: RelaySender,
    /// Ends when the coordinator loses leadership or the connection fails.
    pub incoming: BoxStream<'static, Envelope>,
}
