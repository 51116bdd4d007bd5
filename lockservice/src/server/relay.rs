//! Forwards requests between sessions, and keeps the locks of a dead session until no other session
//! can still rely on its replies.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use futures_util::StreamExt;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use world::{Time, World};

use super::{Server, engine::Engine};
use crate::{
    bug::Bug,
    protocol::{
        error::Error,
        name::{Name, SessionId},
        namespace::Namespace,
        relay::{Envelope, MAX_REPLY_LIFETIME, Recipient, Relay, RelayError},
    },
};

/// The most unsent messages for one session.
const MAX_BACKLOG: usize = 256;
/// The timeout for confirming that a session has ended.
const CONFIRM_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(1);

/// The relay streams of one leader's term.
#[derive(Default)]
pub(super) struct Relays {
    routes: BTreeMap<SessionId, Route>,
    /// The latest time at which each session may have replied. A session without an entry may be
    /// replying through an earlier leader.
    last_replies: BTreeMap<SessionId, Option<Time>>,
    /// The sessions that were sent a request by name, and have neither replied nor renewed since,
    /// each with the senders and the times of their last requests.
    unanswered: BTreeMap<SessionId, BTreeMap<SessionId, Time>>,
}

struct Route {
    namespace: Namespace,
    queue: mpsc::Sender<Envelope>,
}

impl Relays {
    /// Ends the streams whose client has gone or whose session is not among the sorted `live`.
    pub(super) fn sweep(&mut self, live: &[SessionId]) {
        let is_live = |session: &SessionId| live.binary_search(session).is_ok();
        self.routes.retain(|session, route| is_live(session) && !route.queue.is_closed());
        self.unanswered.retain(|session, _| is_live(session));
    }

    /// The sessions that have sent `session` a request after `since`, and got no reply.
    pub(super) fn waiting_for(
        &self,
        session: SessionId,
        since: Time,
    ) -> impl Iterator<Item = SessionId> {
        let senders = self.unanswered.get(&session).into_iter().flatten();
        senders.filter(move |(_, at)| **at > since).map(|(sender, _)| *sender)
    }

    /// Records a renewal. A request that is still unanswered will be repeated.
    pub(super) fn on_renewed(&mut self, session: SessionId) {
        self.unanswered.remove(&session);
    }

    /// Forgets the sessions up to `newest` that are not among the sorted `listed`. A close or a
    /// recovery can take effect after its request has timed out.
    pub(super) fn forget_ended(&mut self, newest: SessionId, listed: &[SessionId]) {
        self.last_replies.retain(|it, _| *it > newest || listed.binary_search(it).is_ok());
    }

    /// Records that this leader has opened `session`. A repeated request changes nothing.
    pub(super) fn on_opened(&mut self, session: SessionId) {
        self.last_replies.entry(session).or_insert(None);
    }

    /// Records that the lease of `session` has run out. No reply outlives its sender's lease.
    pub(super) fn on_lease_expired(&mut self, session: SessionId) {
        self.last_replies.insert(session, None);
    }

    /// Stops forwarding for `dead`, and returns when its locks may be released.
    fn recovery_time(&mut self, dead: SessionId, now: Time) -> Time {
        self.routes.remove(&dead);
        let last = *self.last_replies.entry(dead).or_insert(Some(now));
        let last = last.filter(|_| !Bug::RecoveredUnderLoan.is_enabled());
        // The tenth covers the drift between the clocks.
        last.map_or(now, |last| last + MAX_REPLY_LIFETIME * 11 / 10)
    }

    /// Forgets a session that was closed or recovered.
    pub(super) fn remove(&mut self, session: SessionId) {
        self.routes.remove(&session);
        self.last_replies.remove(&session);
    }
}

/// Forwards the messages of one session.
struct Forwarder {
    world: World,
    engine: Arc<dyn Engine>,
    /// The other shards. Their tables may lag, which only misdirects a request.
    siblings: Vec<Weak<Server>>,
    relays: Arc<Mutex<Relays>>,
    session: SessionId,
    namespace: Namespace,
}

impl Forwarder {
    fn forward(self: &Arc<Self>, envelope: Envelope) {
        {
            let mut relays = self.relays.lock();
            if !relays.routes.contains_key(&self.session) {
                return;
            }
            if matches!(envelope, Envelope::Reply { .. }) {
                relays.last_replies.insert(self.session, Some(self.world.clock.now()));
                relays.unanswered.remove(&self.session);
            }
        }
        match envelope {
            Envelope::Request { id, peer, body } => {
                if let Recipient::Session(to) = peer
                    && self.is_in_namespace(to)
                {
                    let now = self.world.clock.now();
                    self.relays.lock().unanswered.entry(to).or_default().insert(self.session, now);
                }
                let to = match peer {
                    Recipient::Holder(name) => self.holder(name).filter(|it| self.is_live(*it)),
                    Recipient::Session(session) => Some(session),
                };
                let request =
                    Envelope::Request { id, peer: Recipient::Session(self.session), body };
                if to.is_some_and(|to| to != self.session && self.send(to, request)) {
                    return;
                }
                match peer {
                    Recipient::Session(to) if !self.is_live(to) => self.report_end(id, to),
                    _ => self.fail(id, RelayError::Unreachable),
                }
            }
            Envelope::Reply { id, peer, body } => {
                self.send(peer, Envelope::Reply { id, peer: self.session, body });
            }
            Envelope::Failed { .. } => {}
        }
    }

    fn send(&self, to: SessionId, envelope: Envelope) -> bool {
        let relays = self.relays.lock();
        let route = relays.routes.get(&to).filter(|route| route.namespace == self.namespace);
        route.is_some_and(|route| route.queue.try_send(envelope).is_ok())
    }

    fn fail(&self, id: u64, error: RelayError) {
        self.send(self.session, Envelope::Failed { id, error });
    }

    /// Reports that `ended` is not live, after a barrier: a deposed leader misses new sessions.
    fn report_end(self: &Arc<Self>, id: u64, ended: SessionId) {
        let (this, deadline) = (Arc::clone(self), self.world.clock.now() + CONFIRM_TIMEOUT);
        self.world.spawn("lock-relay-confirm", async move {
            let has_ended = this.engine.barrier(deadline).await.is_ok() && !this.is_live(ended);
            this.fail(id, if has_ended { RelayError::Ended } else { RelayError::Unreachable });
        });
    }

    fn is_live(&self, session: SessionId) -> bool {
        let mut is_live = false;
        self.engine.look(&mut |table| is_live = table.is_live(session));
        is_live
    }

    fn is_in_namespace(&self, session: SessionId) -> bool {
        let mut namespace = None;
        self.engine.look(&mut |table| namespace = table.namespace_of(session));
        namespace == Some(self.namespace)
    }

    fn holder(&self, name: Name) -> Option<SessionId> {
        let mut holder = None;
        self.engine.look(&mut |table| holder = table.exclusive_holder(name));
        let mut others = self.siblings.iter().filter_map(Weak::upgrade);
        holder.or_else(|| others.find_map(|shard| shard.look(|it| it.exclusive_holder(name))))
    }
}

impl Server {
    /// Waits until no session can rely on a reply of `dead` any more.
    pub(super) async fn wait_for_relayed_replies(&self, dead: SessionId) -> Result<(), Error> {
        if self.engine.leading().is_none() {
            return Err(Error::NotLeader { leader: None });
        }
        let now = self.world.clock.now();
        let release_at = self.relays.lock().recovery_time(dead, now);
        if release_at > now {
            self.world.clock.sleep(release_at.since(now)).await;
        }
        Ok(())
    }

    /// See [`crate::Service::relay`].
    pub(super) async fn open_relay(
        &self,
        session: SessionId,
        namespace: Namespace,
        deadline: Time,
    ) -> Result<Relay, Error> {
        self.engine.barrier(deadline).await?;
        // `poll_table` ends the streams under the same mutex when the term changes.
        let inner = self.inner.lock();
        if inner.term.is_none() || inner.term != self.engine.leading() {
            return Err(Error::NotLeader { leader: None });
        }
        let actual =
            self.look(|table| table.namespace_of(session).filter(|_| table.is_live(session)));
        if actual.ok_or(Error::Expired)? != namespace {
            return Err(Error::Denied("the session belongs to another volume".to_owned()));
        }
        let (queue, queued) = mpsc::channel(MAX_BACKLOG);
        {
            let mut relays = self.relays.lock();
            relays.routes.insert(session, Route { namespace, queue });
            // A clerk has one stream at a time, so it has left any earlier leader.
            relays.last_replies.entry(session).or_insert(Some(self.world.clock.now()));
        }
        let siblings = self.siblings.get().into_iter().flatten().skip(1).cloned().collect();
        let forwarder = Arc::new(Forwarder {
            world: self.world.clone(),
            engine: Arc::clone(&self.engine),
            siblings,
            relays: Arc::clone(&self.relays),
            session,
            namespace,
        });
        let sender = Arc::new(move |envelope| forwarder.forward(envelope));
        Ok(Relay { sender, incoming: ReceiverStream::new(queued).boxed() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_of_ended_sessions_are_forgotten() {
        let mut relays = Relays::default();
        (1..=4).map(SessionId).for_each(|session| relays.on_opened(session));
        relays.forget_ended(SessionId(3), &[SessionId(2)]);
        assert_eq!(relays.last_replies.into_keys().collect::<Vec<_>>(), [2, 4].map(SessionId));
    }
}
