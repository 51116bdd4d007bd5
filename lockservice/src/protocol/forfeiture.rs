//! The messages about *forfeited* locks: shared locks that were taken from a silent session.

use crate::protocol::{
    convert::{Decoded, decode_session_id, decode_span},
    name::{SessionId, Span},
    proto,
};

/// The argument of [`Service::resume`](crate::Service::resume).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Resume {
    pub(crate) session: SessionId,
    /// The names whose shared locks may be taken from now on.
    pub(crate) forfeitable: Span,
    /// The revision of the last list of forfeited locks that the client has dropped.
    pub(crate) seen: u64,
}

/// A list of forfeited locks.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Forfeited {
    /// Grows whenever the session's list or its silence changes.
    pub(crate) revision: u64,
    pub(crate) spans: Vec<Span>,
}

impl Resume {
    pub(crate) fn encode(self) -> proto::Resume {
        let Self { session, forfeitable, seen } = self;
        proto::Resume { session: session.0, forfeitable: Some(forfeitable.into()), seen }
    }

    pub(crate) fn decode(message: proto::Resume) -> Decoded<Self> {
        let session = decode_session_id(message.session)?;
        Ok(Self { session, forfeitable: decode_span(message.forfeitable)?, seen: message.seen })
    }
}

impl Forfeited {
    pub(crate) fn encode(&self) -> proto::Forfeited {
        let spans = self.spans.iter().map(|span| (*span).into()).collect();
        proto::Forfeited { revision: self.revision, spans }
    }

    pub(crate) fn decode(message: proto::Forfeited) -> Decoded<Self> {
        let spans = message.spans.into_iter().map(Some).map(decode_span);
        Ok(Self { revision: message.revision, spans: spans.collect::<Decoded<_>>()? })
    }
}
