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

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use raft::Index;

    use super::*;
    use crate::{
        error::Error,
        session::{LogTime, Sessions},
    };

    #[tokio::test]
    async fn call_numbers_continue_from_their_ten_year_value() {
        /// Ten years at 100 million a second.
        const TEN_YEARS: u64 = 32_000_000_000_000_000;
        let mut table = Sessions::default();
        let session = Arc::new(Session::new(table.enrol(Index(1), LogTime(0))));
        let mut index = Index(1);
        let mut apply = |caller: Caller, reply: &'static str| {
            index = index.next();
            table.call(index, LogTime(0), caller, || Bytes::from(reply))
        };
        for last in [(1 << 32) - 2, TEN_YEARS] {
            session.calls.lock().last = last;
            let first = session.begin().await;
            let second = session.begin().await;
            let completed = first.caller();
            assert_eq!(second.caller().number, CallNumber(last + 2));
            assert_eq!(apply(second.caller(), "second").unwrap(), "second");
            assert_eq!(apply(first.caller(), "first").unwrap(), "first");
            drop(first);
            assert_eq!(apply(second.caller(), "applied twice").unwrap(), "second");
            assert_eq!(apply(completed, "applied twice"), Err(Error::Spent));
        }
    }
}
