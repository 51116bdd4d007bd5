//! The request that the running operation serves.

use crate::{Operation, Process};

tokio::task_local! {
    pub(crate) static CURRENT_CALL: (Operation, Process);
}

/// The kind and the caller of the request. `None` in a task that serves no request.
#[must_use]
pub fn current_call() -> Option<(Operation, Process)> {
    CURRENT_CALL.try_with(|call| *call).ok()
}
