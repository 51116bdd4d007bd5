//! Whether a mount is running, closing or has failed.

use world::Time;

use crate::{error::Error, state::loss::Loss};

/// The life cycle of a mount. The first error is final.
#[derive(Default)]
pub(crate) struct Status {
    /// The error that every call returns from now on.
    error: Option<Error>,
    /// The failure lost only the lease.
    can_reconnect: bool,
    loss: Loss,
    /// New operations are refused, while flushing continues.
    closing: bool,
    /// When a checkpoint or reclaim last completed a step. Extends the deadline of a close.
    last_progress: Option<Time>,
}

impl Status {
    pub(super) const fn failed(error: Error, can_reconnect: bool, loss: Loss) -> Self {
        Self { error: Some(error), can_reconnect, loss, closing: false, last_progress: None }
    }

    /// Returns the mount's error if it has failed or is closed.
    pub(crate) fn check(&self) -> Result<(), Error> {
        self.error.clone().map_or(Ok(()), Err)
    }

    /// Whether the mount has failed or is closed.
    pub(crate) const fn is_stopped(&self) -> bool {
        self.error.is_some()
    }

    pub(crate) const fn is_closing(&self) -> bool {
        self.closing
    }

    pub(crate) const fn can_reconnect(&self) -> bool {
        self.can_reconnect
    }

    pub(crate) const fn loss(&self) -> &Loss {
        &self.loss
    }

    pub(crate) const fn last_progress(&self) -> Option<Time> {
        self.last_progress
    }

    pub(crate) const fn record_progress(&mut self, now: Time) {
        self.last_progress = Some(now);
    }

    pub(crate) const fn begin_close(&mut self) {
        self.closing = true;
    }

    pub(crate) fn finish_close(&mut self) {
        self.error.get_or_insert(Error::Closed);
    }

    /// Rules out reconnecting after a failure. Returns whether it was possible until now.
    pub(crate) fn forbid_reconnect(&mut self) -> bool {
        std::mem::take(&mut self.can_reconnect)
    }
}
