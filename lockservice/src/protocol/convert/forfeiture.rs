//! Converts the messages about forfeited locks.

use super::{Decoded, decode_session_id, decode_span};
use crate::protocol::{
    forfeiture::{Forfeited, Resume},
    proto,
};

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
