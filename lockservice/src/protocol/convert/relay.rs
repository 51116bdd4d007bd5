//! The encoding of relayed messages.

use crate::protocol::{
    convert::{DecodeError, Decoded, decode_session_id},
    name::Name,
    proto::{self, RelayKind},
    relay::{Envelope, MAX_BODY_BYTES, Recipient, RelayError},
};

impl From<Envelope> for proto::Relayed {
    fn from(envelope: Envelope) -> Self {
        let (kind, id, peer, body) = match envelope {
            Envelope::Request { id, peer: Recipient::Holder(name), body } => {
                (RelayKind::HolderRequest, id, name.0, body.into())
            }
            Envelope::Request { id, peer: Recipient::Session(session), body } => {
                (RelayKind::SessionRequest, id, session.0, body.into())
            }
            Envelope::Reply { id, peer, body } => (RelayKind::Reply, id, peer.0, body.into()),
            Envelope::Failed { id, error: RelayError::Unreachable } => {
                (RelayKind::Unreachable, id, 0, Vec::new())
            }
            Envelope::Failed { id, error: RelayError::Ended } => {
                (RelayKind::Ended, id, 0, Vec::new())
            }
        };
        Self { kind: kind.into(), id, peer, body }
    }
}

pub(crate) fn decode_envelope(relayed: proto::Relayed) -> Decoded<Envelope> {
    if relayed.body.len() > MAX_BODY_BYTES {
        return Err(DecodeError("a relayed message is too large"));
    }
    let (kind, id, peer, body) = (relayed.kind(), relayed.id, relayed.peer, relayed.body.into());
    Ok(match kind {
        RelayKind::HolderRequest if peer < u64::MAX => {
            Envelope::Request { id, peer: Recipient::Holder(Name(peer)), body }
        }
        RelayKind::SessionRequest => {
            Envelope::Request { id, peer: Recipient::Session(decode_session_id(peer)?), body }
        }
        RelayKind::Reply => Envelope::Reply { id, peer: decode_session_id(peer)?, body },
        RelayKind::Unreachable => Envelope::Failed { id, error: RelayError::Unreachable },
        RelayKind::Ended => Envelope::Failed { id, error: RelayError::Ended },
        RelayKind::HolderRequest | RelayKind::Unknown | RelayKind::Start => {
            return Err(DecodeError("an invalid relayed message"));
        }
    })
}
