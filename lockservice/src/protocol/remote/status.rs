//! Converts between the lock service's errors and gRPC statuses.

use tonic::{Code, Status, metadata::MetadataValue};
use wire::auth::Denied;

use crate::protocol::{
    convert::DecodeError,
    error::Error,
    group::{LockGroup, MoveId},
};

/// The gRPC metadata key that carries the [`Error`] variant.
const ERROR_KEY: &str = "plumeria-lock-error";

pub(crate) fn to_status(error: &Error) -> Status {
    let (code, tag) = match error {
        Error::Denied(reason) => return Denied(reason.clone()).into(),
        Error::Expired => (Code::FailedPrecondition, "expired".to_owned()),
        Error::Closed => (Code::FailedPrecondition, "closed".to_owned()),
        Error::Recovering => (Code::FailedPrecondition, "recovering".to_owned()),
        Error::Full => (Code::ResourceExhausted, "full".to_owned()),
        Error::Deadline => (Code::DeadlineExceeded, "deadline".to_owned()),
        Error::Unreachable => (Code::Unavailable, "unreachable".to_owned()),
        Error::Moved { group, by } => (Code::Aborted, format!("moved {} {}", group.number(), by.0)),
        Error::Unmet => (Code::Unavailable, "unmet".to_owned()),
        Error::NotLeader { leader: None } => (Code::Unavailable, "not-leader".to_owned()),
        Error::NotLeader { leader: Some(id) } => (Code::Unavailable, format!("not-leader {id}")),
        Error::Protocol(_) | Error::Path(_) | Error::Node { .. } | Error::Straddles => {
            (Code::InvalidArgument, "protocol".to_owned())
        }
    };
    let mut status = Status::new(code, error.to_string());
    if let Ok(tag) = MetadataValue::try_from(tag) {
        status.metadata_mut().insert(ERROR_KEY, tag);
    }
    status
}

pub(crate) fn from_status(status: Status) -> Error {
    let tag = status.metadata().get(ERROR_KEY).and_then(|tag| tag.to_str().ok());
    match tag.map(|tag| tag.split_once(' ').unwrap_or((tag, ""))) {
        Some(("expired", _)) => Error::Expired,
        Some(("closed", _)) => Error::Closed,
        Some(("recovering", _)) => Error::Recovering,
        Some(("full", _)) => Error::Full,
        Some(("deadline", _)) => Error::Deadline,
        Some(("moved", at)) => parse_moved(at).unwrap_or(Error::Unreachable),
        Some(("unmet", _)) => Error::Unmet,
        Some(("not-leader", id)) => Error::NotLeader { leader: id.parse().ok() },
        Some(("protocol", _)) => Error::Protocol(status.message().to_owned()),
        Some(_) => Error::Unreachable,
        None => from_transport(wire::Error::from(status)),
    }
}

fn from_transport(error: wire::Error) -> Error {
    match (error.denial(), error) {
        (Some(Denied(reason)), _) => Error::Denied(reason),
        (None, wire::Error::Refused { reason, .. }) => Error::Protocol(reason),
        (None, error) => {
            tracing::debug!(%error, "a call to a coordinator failed");
            Error::Unreachable
        }
    }
}

fn parse_moved(at: &str) -> Option<Error> {
    let (group, by) = at.split_once(' ')?;
    let group = LockGroup::new(group.parse().ok()?)?;
    Some(Error::Moved { group, by: MoveId(by.parse().ok()?) })
}

#[expect(clippy::needless_pass_by_value, reason = "passed to map_err")]
pub(crate) fn invalid_reply(invalid_reply: DecodeError) -> Error {
    Error::Protocol(invalid_reply.to_string())
}

#[expect(clippy::needless_pass_by_value, reason = "passed to map_err")]
pub(crate) fn invalid_request(invalid_reply: DecodeError) -> Status {
    to_status(&Error::Protocol(invalid_reply.to_string()))
}
