//! Transport errors, and whether a failed call may have been executed.

use std::error::Error as _;

use tonic::{
    Code, Status,
    metadata::{MetadataMap, MetadataValue},
};
use world::{Address, Elapsed};

use crate::identity::with_way_to_upgrade;

/// Whether the server may have executed a failed call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Happened {
    /// The call was not executed and is safe to retry.
    No,
    /// The outcome is unknown. Retry only if the call is idempotent.
    Unknown,
}

/// A call, a connection or a listener failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// No connection could be made.
    #[error("cannot reach {address}: {reason}")]
    Unreachable {
        /// The peer's address.
        address: String,
        /// The operating system's error.
        reason: String,
    },
    /// The connection was lost while the call was in flight.
    #[error("the connection to {address} was lost: {reason}")]
    Lost {
        /// The peer's address.
        address: String,
        /// The cause, if known.
        reason: String,
    },
    /// The peer rejected this process's cluster id, protocol versions or certificate, or denied
    /// the call. A retry would fail in the same way.
    #[error("{address} refuses this process: {reason}")]
    Refused {
        /// The peer's address, or its role and node number.
        address: String,
        /// The mismatch and its remedy.
        reason: String,
    },
    /// The deadline passed before the reply arrived.
    #[error("no answer before the deadline")]
    Deadline {
        /// Whether the request may have been executed.
        happened: Happened,
    },
    /// A message exceeds the transport's size limit.
    #[error("a message of {size} bytes exceeds the frame limit of {limit} bytes")]
    TooLarge {
        /// The message size in bytes.
        size: u64,
        /// The limit in bytes.
        limit: u64,
    },
    /// The peer sent an invalid frame.
    #[error("damaged frame: {0}")]
    Damaged(&'static str),
    /// The service replied with an error status.
    #[error("{message} ({code})")]
    Answered {
        /// The description of the gRPC status code.
        code: String,
        /// The service's message.
        message: String,
        /// Whether the service may have acted before it failed.
        happened: Happened,
    },
    /// The address can be reached from other machines.
    #[error(
        "{address} can be reached from other machines and the connections are not encrypted: use \
         TLS, a loopback address or a Unix socket, or pass `--exposure insecure`"
    )]
    Exposed {
        /// The address.
        address: String,
    },
    /// The listener could not be bound.
    #[error("cannot listen on {address}: {reason}")]
    Listen {
        /// The listen address.
        address: String,
        /// The cause, and a remedy if there is one.
        reason: String,
    },
}

impl Error {
    /// Returns whether the server may have executed the call.
    #[must_use]
    pub fn happened(&self) -> Happened {
        match self {
            Self::Unreachable { .. }
            | Self::Refused { .. }
            | Self::TooLarge { .. }
            | Self::Exposed { .. }
            | Self::Listen { .. } => Happened::No,
            Self::Lost { .. } | Self::Damaged(_) => Happened::Unknown,
            Self::Deadline { happened } | Self::Answered { happened, .. } => *happened,
        }
    }

    pub(crate) fn unreachable(address: &Address, reason: &(impl ToString + ?Sized)) -> Self {
        Self::Unreachable { address: address.to_string(), reason: reason.to_string() }
    }

    pub(crate) fn lost(address: &Address, reason: &(impl ToString + ?Sized)) -> Self {
        Self::Lost { address: address.to_string(), reason: reason.to_string() }
    }
}

impl From<Elapsed> for Error {
    fn from(_: Elapsed) -> Self {
        Self::Deadline { happened: Happened::Unknown }
    }
}

/// The metadata key that marks a status as a refusal of the caller's identity.
const REFUSED_KEY: &str = "plumeria-refused";

/// Returns a status that clients convert to [`Error::Refused`].
pub(crate) fn refusal_status(code: Code, server: &str, reason: String) -> Status {
    let mut metadata = MetadataMap::new();
    if let Ok(server) = MetadataValue::try_from(server) {
        metadata.insert(REFUSED_KEY, server);
    }
    Status::with_metadata(code, reason, metadata)
}

/// A connection failure of [`crate::channel()`], recovered from the source chain of a status.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct ConnectError(pub(crate) Error);

impl From<Status> for Error {
    fn from(status: Status) -> Self {
        let mut source = status.source();
        while let Some(error) = source {
            if let Some(ConnectError(error)) = error.downcast_ref() {
                return error.clone();
            }
            source = error.source();
        }
        if let Some(address) = status.metadata().get(REFUSED_KEY) {
            let address = String::from_utf8_lossy(address.as_bytes()).into_owned();
            return Self::Refused { address, reason: with_way_to_upgrade(status.message()) };
        }
        let happened = match status.code() {
            Code::InvalidArgument
            | Code::NotFound
            | Code::AlreadyExists
            | Code::PermissionDenied
            | Code::Unauthenticated
            | Code::FailedPrecondition
            | Code::OutOfRange
            | Code::Unimplemented => Happened::No,
            Code::DeadlineExceeded => return Self::Deadline { happened: Happened::Unknown },
            // Unavailable, Cancelled, Internal and others: the connection may have broken mid-call.
            _ => Happened::Unknown,
        };
        Self::Answered {
            code: status.code().description().to_owned(),
            message: status.message().to_owned(),
            happened,
        }
    }
}
