//! Holds `umount(8)` in the kernel's DESTROY request until the file system has been closed.

use tokio::sync::watch;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// DESTROY gets its reply at once.
    Disarmed,
    /// DESTROY will wait.
    Armed,
    /// DESTROY has arrived and waits for [`Teardown::disarm`].
    Requested,
}

/// The handshake between a DESTROY request and the owner of the mount, which closes the file
/// system after stopping its other users.
pub(crate) struct Teardown(watch::Sender<State>);

impl Teardown {
    pub(crate) fn new(armed: bool) -> Self {
        Self(watch::Sender::new(if armed { State::Armed } else { State::Disarmed }))
    }

    /// Handles DESTROY: notifies the owner and waits until the owner has finished.
    pub(crate) async fn request(&self) {
        self.replace(State::Armed, State::Requested);
        let _ = self.0.subscribe().wait_for(|state| *state == State::Disarmed).await;
    }

    /// Ready once DESTROY waits for the owner.
    pub(crate) async fn requested(&self) {
        let _ = self.0.subscribe().wait_for(|state| *state == State::Requested).await;
    }

    pub(crate) fn is_requested(&self) -> bool {
        *self.0.borrow() == State::Requested
    }

    /// Disarms unless DESTROY already waits. Returns whether the state changed.
    pub(crate) fn disarm_if_idle(&self) -> bool {
        self.replace(State::Armed, State::Disarmed)
    }

    pub(crate) fn arm(&self) {
        self.replace(State::Disarmed, State::Armed);
    }

    /// Lets a waiting or later DESTROY finish.
    pub(crate) fn disarm(&self) {
        self.0.send_replace(State::Disarmed);
    }

    fn replace(&self, from: State, to: State) -> bool {
        self.0.send_if_modified(|state| {
            let matches = *state == from;
            if matches {
                *state = to;
            }
            matches
        })
    }
}
