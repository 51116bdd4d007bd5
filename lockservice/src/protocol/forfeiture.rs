//! The messages about *forfeited* locks: shared locks that were taken from a silent session.

use crate::protocol::name::{SessionId, Span};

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
