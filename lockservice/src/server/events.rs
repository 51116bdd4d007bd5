//! Sends the lock table's events to the sessions' streams.

use std::collections::BTreeMap;

use super::{Inner, Server};
use crate::protocol::{
    message::{Event, LockOp, Seq},
    name::SessionId,
};

impl Server {
    pub(super) fn end_streams(&self, inner: &mut Inner) {
        let streams = std::mem::take(&mut inner.streams);
        self.engine.look(&mut |table| {
            for session in streams.keys() {
                table.unlisten(*session);
            }
        });
    }

    /// Sends the table's pending events to sessions, and registry changes to watches.
    pub(super) fn flush_events(&self, inner: &mut Inner) {
        let mut events = Vec::new();
        self.engine.look(&mut |table| {
            events = table.drain();
            inner.watchers.forward_changes(table.tree_mut());
        });
        self.changed.notify_waiters();
        if events.is_empty() {
            return;
        }
        let mut by_session: BTreeMap<SessionId, Vec<Event>> = BTreeMap::new();
        for (session, event) in events {
            by_session.entry(session).or_default().push(event);
        }
        for (session, batch) in by_session {
            let has_ended = batch.contains(&Event::Ended);
            let sent = inner.streams.get(&session).is_some_and(|s| s.try_send(batch).is_ok());
            if has_ended || !sent {
                inner.streams.remove(&session);
                self.engine.look(&mut |table| table.unlisten(session));
            }
        }
    }

    /// Lets exclusive holders flush while a batch commits. A holder may give up a lock at any time,
    /// and ignores the second revocation, which follows in log order.
    pub(super) fn revoke_early(&self, batch: (SessionId, Seq), ops: &[LockOp]) {
        let mut inner = self.inner.lock();
        let revocations = self.look(|table| table.expected_revocations(batch, ops));
        if !revocations.is_empty() {
            // A revocation must not overtake the grant.
            self.flush_events(&mut inner);
        }
        for (holder, event) in revocations {
            if let Some(stream) = inner.streams.get(&holder) {
                let _ = stream.try_send(vec![event]);
            }
        }
    }
}
