//! Admits one operation at a time for each claim or target. An operation continues after its caller
//! has given up, so a repeated call may find it still running.

use std::{collections::BTreeSet, sync::Arc};

use parking_lot::Mutex;
use tonic::Status;

/// The subjects of the running operations.
#[derive(Default)]
pub(crate) struct Pending(Arc<Mutex<BTreeSet<String>>>);

/// Counts as a running operation until it is dropped.
pub(crate) struct Operation {
    pending: Arc<Mutex<BTreeSet<String>>>,
    subject: String,
}

impl Pending {
    pub(crate) fn begin(&self, subject: &str) -> Result<Operation, Status> {
        if !self.0.lock().insert(subject.to_owned()) {
            return Err(still_running(subject));
        }
        Ok(Operation { pending: Arc::clone(&self.0), subject: subject.to_owned() })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }
}

impl Drop for Operation {
    fn drop(&mut self) {
        self.pending.lock().remove(&self.subject);
    }
}

/// The error after which Kubernetes repeats the call.
pub(crate) fn still_running(subject: &str) -> Status {
    Status::aborted(format!("an operation on {subject} is still running; repeat the call later"))
}
