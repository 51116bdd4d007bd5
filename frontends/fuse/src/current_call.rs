//! The request that the running operation serves.

use crate::{Ino, Operation, Process};

/// The identity of a request.
#[derive(Clone, Copy)]
pub struct Call {
    /// The kernel's number for the request.
    pub id: u64,
    /// The caller.
    pub process: Process,
    /// The kind of request.
    pub operation: Operation,
    /// The file, or the directory of the name, that the request is about.
    pub ino: Ino,
    /// Whether the request opens a file with `O_SYNC` or `O_DSYNC`.
    pub opens_synchronous: bool,
    /// Whether the request truncates a file through a descriptor.
    pub truncates_descriptor: bool,
}

tokio::task_local! {
    pub(crate) static CURRENT_CALL: Call;
}

/// `None` in a task that serves no request.
#[must_use]
pub fn current_call() -> Option<Call> {
    CURRENT_CALL.try_with(|call| *call).ok()
}
