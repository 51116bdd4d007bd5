//! Delivers `FUSE_INTERRUPT` to the request that it names.
//!
//! The kernel sends one interrupt per request, when the calling thread gets its first signal of any
//! kind. Only requests that have to wait are registered here.

use std::{collections::BTreeMap, pin::pin, sync::Arc};

use futures_util::{FutureExt as _, future::select};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::process::Process;

/// The waiting requests of one mount, by request id.
#[derive(Default)]
pub(crate) struct Interrupts(Mutex<BTreeMap<u64, watch::Sender<bool>>>);

impl Interrupts {
    /// Registers a request. Must be called before the request's handler returns: fuser holds an
    /// early interrupt until then, and no longer.
    pub(crate) fn register(self: &Arc<Self>, id: u64, process: Process) -> Interrupted {
        let received = self.0.lock().entry(id).or_default().subscribe();
        Interrupted {
            received,
            pause: None,
            process,
            _registration: Registration(self.clone(), id),
        }
    }

    /// Marks a request as interrupted, if it is still waiting.
    pub(crate) fn deliver(&self, id: u64) {
        if let Some(sender) = self.0.lock().get(&id) {
            sender.send_replace(true);
        }
    }
}

/// Removes a request from the table when its last [`Interrupted`] is dropped.
struct Registration(Arc<Interrupts>, u64);

impl Drop for Registration {
    fn drop(&mut self) {
        let mut requests = self.0.0.lock();
        if requests.get(&self.1).is_some_and(watch::Sender::is_closed) {
            requests.remove(&self.1);
        }
    }
}

/// Reports a signal to the thread that waits for a request. It also fires when the daemon is about to
/// be replaced. The operation must then end with `EINTR` too, and is started again later.
pub struct Interrupted {
    // Declared before the registration, which counts the receivers that remain.
    received: watch::Receiver<bool>,
    /// Changes when lock waits are suspended.
    pause: Option<watch::Receiver<bool>>,
    process: Process,
    _registration: Registration,
}

impl Interrupted {
    /// Ready once the calling thread has been signalled.
    pub async fn wait(self) {
        self.signalled().await;
    }

    /// As [`Interrupted::wait`], for an operation that waits more than once.
    pub async fn signalled(&self) {
        // The sender lives as long as `self`.
        let mut received = self.received.clone();
        let signalled = pin!(received.wait_for(|received| *received).map(drop));
        match self.pause.clone() {
            Some(mut pause) => select(signalled, pin!(pause.changed())).map(drop).await,
            None => signalled.await,
        }
    }

    /// Makes a change of `pause` count as a signal.
    pub(crate) fn or_paused(self, pause: watch::Receiver<bool>) -> Self {
        Self { pause: Some(pause), ..self }
    }

    /// Whether the kernel has reported a signal.
    pub(crate) fn has_signal(&self) -> bool {
        *self.received.borrow()
    }

    /// The thread that waits.
    #[must_use]
    pub const fn process(&self) -> Process {
        self.process
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures_util::FutureExt as _;

    use super::Interrupts;
    use crate::Process;

    #[test]
    fn interrupt_reaches_only_its_request() {
        let interrupts = Arc::new(Interrupts::default());
        let [first, second, other] = [2, 2, 4].map(|id| interrupts.register(id, Process::UNKNOWN));
        drop(first);
        interrupts.deliver(2);
        interrupts.deliver(6);
        assert!(second.wait().now_or_never().is_some());
        assert!(other.wait().now_or_never().is_none());
        assert!(interrupts.0.lock().is_empty());
    }
}
