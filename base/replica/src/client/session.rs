//! The client's side of a session: assigns call numbers and tracks the calls in flight.

use std::{collections::BTreeSet, sync::Arc};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::session::{CALL_WINDOW, CallNumber, Caller, ClientId};

/// The client's side of a session.
pub(super) struct Session {
    client: ClientId,
    calls: Mutex<Calls>,
    /// Notified when a call completes, which may raise the floor.
    completed: Notify,
}

#[derive(Default)]
struct Calls {
    /// The last call number assigned.
    last: u64,
    /// The numbers of the calls in flight.
    in_flight: BTreeSet<u64>,
}

impl Calls {
    fn floor(&self) -> u64 {
        self.in_flight.first().copied().unwrap_or(self.last + 1)
    }
}

/// A call in flight. Dropping it completes its call number.
pub(super) struct InFlightCall {
    pub(super) session: Arc<Session>,
    number: u64,
}

impl InFlightCall {
    pub(super) fn caller(&self) -> Caller {
        let floor = CallNumber(self.session.calls.lock().floor());
        Caller { client: self.session.client, number: CallNumber(self.number), floor }
    }
}

impl Drop for InFlightCall {
    fn drop(&mut self) {
        self.session.calls.lock().in_flight.remove(&self.number);
        self.session.completed.notify_waiters();
    }
}

impl Session {
    pub(super) fn new(client: ClientId) -> Self {
        Self { client, calls: Mutex::default(), completed: Notify::new() }
    }

    /// Assigns a call number, waiting until the session's window has a free slot.
    pub(super) async fn begin(self: &Arc<Self>) -> InFlightCall {
        loop {
            let completed = self.completed.notified();
            {
                let mut calls = self.calls.lock();
                if calls.last + 1 - calls.floor() < CALL_WINDOW {
                    calls.last += 1;
                    let number = calls.last;
                    calls.in_flight.insert(number);
                    drop(calls);
                    return InFlightCall { session: self.clone(), number };
                }
            }
            completed.await;
        }
    }
}
