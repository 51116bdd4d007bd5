//! The log commands about sessions that are kept after their lease has ended, and their encoding.

use std::time::Duration;

use prost::Message as _;

use crate::protocol::{
    convert::{DecodeError, Decoded, decode_session_id, millis, required},
    forfeiture::{Forfeited, Resume},
    name::SessionId,
    proto::{self, retention_command::Command as Encoded},
};

/// An entry of the replicated log, from version 6 on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum RetentionCommand {
    /// Sets how long a session is kept after the end of its lease.
    Retain { session: SessionId, retention: Duration },
    /// Records which retained sessions have fallen silent, and which have renewed since.
    Silence { silent: Vec<SessionId>, resumed: Vec<SessionId> },
    /// See [`crate::Service::resume`]. From version 7 on.
    Resume(Resume),
    /// Takes shared locks from a silent session that is still at this revision. From version 7 on.
    Forfeit { session: SessionId, locks: Forfeited },
}

impl RetentionCommand {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let numbers = |sessions: &[SessionId]| sessions.iter().map(|session| session.0).collect();
        let command = match self {
            Self::Retain { session, retention } => Encoded::Retain(proto::Retain {
                session: session.0,
                retention_ms: millis(*retention),
            }),
            Self::Silence { silent, resumed } => Encoded::Silence(proto::Silence {
                silent: numbers(silent),
                resumed: numbers(resumed),
            }),
            Self::Resume(resume) => Encoded::Resume(resume.encode()),
            Self::Forfeit { session, locks } => {
                Encoded::Forfeit(proto::Forfeit { session: session.0, locks: Some(locks.encode()) })
            }
        };
        proto::RetentionCommand { command: Some(command) }.encode_to_vec()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Decoded<Self> {
        let sessions = |numbers: Vec<u64>| -> Decoded<Vec<SessionId>> {
            numbers.into_iter().map(decode_session_id).collect()
        };
        let decoded = proto::RetentionCommand::decode(bytes)
            .map_err(|_| DecodeError("a malformed command"))?;
        Ok(match required(decoded.command)? {
            Encoded::Retain(retain) => Self::Retain {
                session: decode_session_id(retain.session)?,
                retention: Duration::from_millis(retain.retention_ms),
            },
            Encoded::Silence(silence) => Self::Silence {
                silent: sessions(silence.silent)?,
                resumed: sessions(silence.resumed)?,
            },
            Encoded::Resume(resume) => Self::Resume(Resume::decode(resume)?),
            Encoded::Forfeit(forfeit) => Self::Forfeit {
                session: decode_session_id(forfeit.session)?,
                locks: Forfeited::decode(required(forfeit.locks)?)?,
            },
        })
    }
}
