//! Leader discovery: presents several coordinators as one service.
//!
//! A call goes to the last known leader, follows redirects, and tries the other coordinators after
//! a timeout. It still takes a late reply. The list of coordinators is either fixed or follows a channel.

mod attempts;
#[cfg(test)]
mod slow_tests;

use std::{future::Future, sync::Arc, time::Duration};

use async_trait::async_trait;
use futures_util::StreamExt;
use tokio::sync::Notify;
use wire::rights::SessionOwner;
use world::{Time, World, watch};

use self::attempts::{Attempts, Outcome, Repeats};
use crate::protocol::{
    error::Error,
    forfeiture::{Forfeited, Resume},
    group::{LockGroup, MoveId, Shard},
    message::{
        Assignment, Client, GroupCommand, GroupPart, GroupReply, LoadRow, LockOp, LockRows,
        LocksToRecover, Opened, Renewal, Seq, SessionRow,
        registry::{Op, OpResults, Query, QueryResults, Revision, WatchSpec},
    },
    name::{Grant, Mode, Name, SessionId, Span},
    namespace::Namespace,
    relay::Relay,
    service::{self, Events, Reports, Service},
    store::{Store, WatchBatches},
    transfer::{Transfer, Transferred},
};

/// A coordinator: its node id and its service, local or remote.
pub type Member = (u64, Arc<dyn Service>);

/// A [`Service`] that forwards each call to the current leader.
pub struct Router {
    world: World,
    members: Members,
    /// The node id of the last coordinator that replied successfully.
    leader: Arc<watch::Sender<Option<u64>>>,
}

/// Where a router gets its coordinators.
enum Members {
    Fixed(Arc<[Member]>),
    Following {
        current: tokio::sync::watch::Receiver<Arc<[Member]>>,
        /// Notified when the list may be out of date.
        refresh: Arc<Notify>,
        /// The shard to address on each coordinator; `None` for the listed service itself.
        shard: Option<Shard>,
    },
}

impl Members {
    fn current(&self) -> Arc<[Member]> {
        match self {
            Self::Fixed(members) => Arc::clone(members),
            Self::Following { current, .. } => Arc::clone(&current.borrow()),
        }
    }

    /// The service to call on a listed coordinator.
    fn service(&self, listed: &Arc<dyn Service>) -> Option<Arc<dyn Service>> {
        match self {
            Self::Following { shard: Some(shard), .. } => listed.shard(*shard),
            Self::Following { shard: None, .. } | Self::Fixed(_) => Some(Arc::clone(listed)),
        }
    }

    fn request_refresh(&self) {
        if let Self::Following { refresh, .. } = self {
            refresh.notify_one();
        }
    }
}

fn position(members: &[Member], node: Option<u64>) -> Option<usize> {
    members.iter().position(|(listed, _)| Some(*listed) == node)
}

/// The bounds of [`attempt_timeout`].
const MIN_ATTEMPT_TIMEOUT: Duration = Duration::from_millis(50);
const MAX_ATTEMPT_TIMEOUT: Duration = Duration::from_millis(1500);

/// How long to wait for one coordinator alone when the call has `left` until its deadline. With a short
/// lease, a frozen leader must not use up a renewal's time: its successor is elected in about half
/// a second.
fn attempt_timeout(left: Duration) -> Duration {
    (left / 4).clamp(MIN_ATTEMPT_TIMEOUT, MAX_ATTEMPT_TIMEOUT)
}

impl Router {
    /// Creates a router over `members`.
    ///
    /// # Panics
    /// If `members` is empty.
    #[must_use]
    pub fn new(world: World, members: Vec<Member>) -> Arc<Self> {
        assert!(!members.is_empty(), "a cluster has at least one coordinator");
        Arc::new(Self { world, members: Members::Fixed(members.into()), leader: Arc::default() })
    }

    /// Creates a router over the coordinators that `members` currently holds. It notifies `refresh`
    /// when it finds no leader among them. With a `peer`, both routers share leader discovery: when a
    /// renewal on one reaches a new leader, streams from the frozen old leader end on both.
    #[must_use]
    pub fn following(
        world: World,
        members: tokio::sync::watch::Receiver<Arc<[Member]>>,
        refresh: Arc<Notify>,
        peer: Option<&Self>,
    ) -> Arc<Self> {
        let members = Members::Following { current: members, refresh, shard: None };
        let leader = peer.map_or_else(Arc::default, |peer| Arc::clone(&peer.leader));
        Arc::new(Self { world, members, leader })
    }

    /// Retries `call` until the leader replies. Every service call is idempotent.
    async fn call_leader<R, F>(
        &self,
        deadline: Time,
        call: impl Fn(Arc<dyn Service>, Time) -> F,
    ) -> Result<R, Error>
    where
        F: Future<Output = Result<R, Error>>,
    {
        self.find_leader_and_call(deadline, Repeats::IfSilent, call).await.map(|(_, reply)| reply)
    }

    /// Completes when a member other than `at` becomes the known leader. A frozen coordinator never
    /// closes its streams, so the router has to end them.
    fn leader_changed(&self, at: u64) -> impl Future<Output = ()> + Send + 'static {
        let mut leader = self.leader.subscribe();
        async move {
            if leader.wait_for(|leader| leader.is_some_and(|leader| leader != at)).await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Like `call_leader`, and also returns the node id of the member that replied.
    async fn find_leader_and_call<R, F>(
        &self,
        deadline: Time,
        repeats: Repeats,
        call: impl Fn(Arc<dyn Service>, Time) -> F,
    ) -> Result<(u64, R), Error>
    where
        F: Future<Output = Result<R, Error>>,
    {
        let mut attempts = Attempts::new(&self.world, deadline, repeats);
        let mut next = *self.leader.borrow();
        let (mut tried, started) = (0, self.world.clock.now());
        let (node, reply) = loop {
            let (now, members) = (self.world.clock.now(), self.members.current());
            let at = position(&members, next).unwrap_or(0);
            let Some((node, listed)) = members.get(at).filter(|_| now < deadline) else {
                return Err(Error::Unreachable);
            };
            let until = match members.len() {
                1 => deadline,
                _ => deadline.min(now + attempt_timeout(deadline.since(now))),
            };
            let member = self.members.service(listed).ok_or(Error::Unreachable)?;
            let hint = match attempts.ask(*node, until, |limit| call(member, limit)).await? {
                Outcome::Reply(node, reply) => break (node, reply),
                Outcome::Elsewhere(hint) => hint,
            };
            tried += 1;
            let hinted = position(&members, hint).filter(|index| *index != at);
            next = Some(members[hinted.unwrap_or((at + 1) % members.len())].0);
            if tried % members.len() == 0 {
                self.members.request_refresh();
                let now = self.world.clock.now();
                let pause = wire::pause_between_rounds(now.since(started));
                if let Outcome::Reply(node, reply) = attempts.wait(None, now + pause).await? {
                    break (node, reply);
                }
            }
        };
        self.leader.send_if_modified(|leader| leader.replace(node) != Some(node));
        Ok((node, reply))
    }
}

#[async_trait]
impl Service for Router {
    async fn open(&self, client: Client, replace: bool, deadline: Time) -> Result<Opened, Error> {
        let client = &client;
        self.call_leader(deadline, |member, until| async move {
            member.open(client.clone(), replace, until).await
        })
        .await
    }

    async fn open_owned(
        &self,
        _: Client,
        _replace: bool,
        _: SessionOwner,
        _: Time,
    ) -> Result<Opened, Error> {
        Err(service::no_owned_sessions_error())
    }

    async fn request(
        &self,
        session: SessionId,
        seq: Seq,
        ops: &[LockOp],
        deadline: Time,
    ) -> Result<(), Error> {
        self.call_leader(deadline, |member, until| async move {
            member.request(session, seq, ops, until).await
        })
        .await
    }

    async fn listen(&self, session: SessionId, deadline: Time) -> Result<Events, Error> {
        let (at, events) = self
            .find_leader_and_call(deadline, Repeats::Never, |member, until| async move {
                member.listen(session, until).await
            })
            .await?;
        Ok(events.take_until(Box::pin(self.leader_changed(at))).boxed())
    }

    async fn renew(
        &self,
        session: SessionId,
        renewal: Renewal,
        deadline: Time,
    ) -> Result<(), Error> {
        let renewal = &renewal;
        self.call_leader(deadline, |member, until| async move {
            member.renew(session, renewal.clone(), until).await
        })
        .await
    }

    async fn close(&self, session: SessionId, deadline: Time) -> Result<(), Error> {
        self.call_leader(
            deadline,
            |member, until| async move { member.close(session, until).await },
        )
        .await
    }

    async fn recovered(
        &self,
        dead: SessionId,
        by: SessionId,
        seen: Grant,
        deadline: Time,
    ) -> Result<(), Error> {
        self.call_leader(deadline, |member, until| async move {
            member.recovered(dead, by, seen, until).await
        })
        .await
    }

    async fn list_sessions(
        &self,
        reports: Reports,
        deadline: Time,
    ) -> Result<Vec<SessionRow>, Error> {
        let reports = &reports;
        self.call_leader(deadline, |member, until| async move {
            member.list_sessions(reports.clone(), until).await
        })
        .await
    }

    async fn locks(&self, deadline: Time) -> Result<LockRows, Error> {
        self.call_leader(deadline, |member, until| async move { member.locks(until).await }).await
    }

    async fn relay(
        &self,
        session: SessionId,
        namespace: Namespace,
        deadline: Time,
    ) -> Result<Relay, Error> {
        let (at, Relay { sender, incoming }) = self
            .find_leader_and_call(deadline, Repeats::Never, |member, until| async move {
                member.relay(session, namespace, until).await
            })
            .await?;
        let incoming = incoming.take_until(Box::pin(self.leader_changed(at))).boxed();
        Ok(Relay { sender, incoming })
    }

    async fn resume(&self, resume: Resume, deadline: Time) -> Result<Forfeited, Error> {
        self.call_leader(
            deadline,
            |member, until| async move { member.resume(resume, until).await },
        )
        .await
    }

    async fn retain(
        &self,
        session: SessionId,
        retention: Duration,
        deadline: Time,
    ) -> Result<(), Error> {
        self.call_leader(deadline, |member, until| async move {
            member.retain(session, retention, until).await
        })
        .await
    }

    async fn report_crash(
        &self,
        session: SessionId,
        nonce: u64,
        is_cache_gone: bool,
        deadline: Time,
    ) -> Result<(), Error> {
        self.call_leader(deadline, |member, until| async move {
            member.report_crash(session, nonce, is_cache_gone, until).await
        })
        .await
    }

    async fn find_silent_blockers(
        &self,
        session: SessionId,
        spans: &[Span],
        mode: Mode,
        deadline: Time,
    ) -> Result<Vec<bool>, Error> {
        self.call_leader(deadline, |member, until| async move {
            member.find_silent_blockers(session, spans, mode, until).await
        })
        .await
    }

    async fn expire_silent(
        &self,
        namespace: Namespace,
        only: Option<SessionId>,
        deadline: Time,
    ) -> Result<(), Error> {
        self.call_leader(deadline, |member, until| async move {
            member.expire_silent(namespace, only, until).await
        })
        .await
    }

    fn shard(&self, shard: Shard) -> Option<Arc<dyn Service>> {
        let member = |(node, service): &Member| Some((*node, service.shard(shard)?));
        let listed = self.members.current().iter().map(member).collect::<Option<Vec<Member>>>()?;
        let members = match &self.members {
            Members::Fixed(_) => Members::Fixed(listed.into()),
            Members::Following { current, refresh, .. } => Members::Following {
                current: current.clone(),
                refresh: Arc::clone(refresh),
                shard: Some(shard),
            },
        };
        Some(Arc::new(Self { world: self.world.clone(), members, leader: Arc::default() }))
    }

    async fn groups(&self, deadline: Time) -> Result<Assignment, Error> {
        self.call_leader(deadline, |member, until| async move { member.groups(until).await }).await
    }

    async fn load(&self, deadline: Time) -> Result<Vec<LoadRow>, Error> {
        self.call_leader(deadline, |member, until| async move { member.load(until).await }).await
    }

    async fn transfer(&self, transfer: Transfer, deadline: Time) -> Result<Transferred, Error> {
        let transfer = &transfer;
        self.call_leader(deadline, |member, until| async move {
            member.transfer(transfer.clone(), until).await
        })
        .await
    }

    async fn estate(&self, dead: SessionId, deadline: Time) -> Result<LocksToRecover, Error> {
        self.call_leader(deadline, |member, until| async move { member.estate(dead, until).await })
            .await
    }

    async fn direct(&self, command: GroupCommand, deadline: Time) -> Result<GroupReply, Error> {
        let command = &command;
        self.call_leader(deadline, |member, until| async move {
            member.direct(command.clone(), until).await
        })
        .await
    }

    async fn export(
        &self,
        group: LockGroup,
        by: MoveId,
        from: Name,
        deadline: Time,
    ) -> Result<GroupPart, Error> {
        self.call_leader(deadline, |member, until| async move {
            member.export(group, by, from, until).await
        })
        .await
    }

    async fn accuse(
        &self,
        session: SessionId,
        hopeless: bool,
        deadline: Time,
    ) -> Result<(), Error> {
        self.call_leader(deadline, |member, until| async move {
            member.accuse(session, hopeless, until).await
        })
        .await
    }
}

#[async_trait]
impl Store for Router {
    async fn change(
        &self,
        session: SessionId,
        seq: Seq,
        ops: &[Op],
        deadline: Time,
    ) -> Result<OpResults, Error> {
        self.call_leader(deadline, |member, until| async move {
            member.change(session, seq, ops, until).await
        })
        .await
    }

    async fn read(
        &self,
        queries: &[Query],
        seen: Revision,
        deadline: Time,
    ) -> Result<QueryResults, Error> {
        self.call_leader(deadline, |member, until| async move {
            member.read(queries, seen, until).await
        })
        .await
    }

    async fn sync(&self, deadline: Time) -> Result<Revision, Error> {
        self.call_leader(deadline, |member, until| async move { member.sync(until).await }).await
    }

    async fn watch(
        &self,
        watching: WatchSpec,
        seen: Revision,
        deadline: Time,
    ) -> Result<WatchBatches, Error> {
        let watching = &watching;
        let (at, batch) = self
            .find_leader_and_call(deadline, Repeats::IfSilent, |member, until| async move {
                member.watch(watching.clone(), seen, until).await
            })
            .await?;
        Ok(batch.take_until(Box::pin(self.leader_changed(at))).boxed())
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, time::Duration};

    use async_trait::async_trait;
    use bytes::Bytes;
    use futures_util::{FutureExt as _, stream::BoxStream};
    use world::{
        Time,
        testing::{test_world, virtual_time},
    };

    use super::{Member, Router, attempt_timeout};
    use crate::{
        Error, Server, Table,
        protocol::{message::Command, service::Service as _},
        server::{
            self,
            engine::{Engine, InMemory},
        },
    };

    /// A frozen leader: accepts calls and never replies.
    #[derive(Default)]
    struct Frozen(InMemory);

    #[async_trait]
    impl Engine for Frozen {
        async fn propose(&self, _: Command, _: Time) -> Result<Bytes, Error> {
            std::future::pending().await
        }
        async fn barrier(&self, _: Time) -> Result<(), Error> {
            std::future::pending().await
        }
        fn look(&self, look: &mut dyn FnMut(&mut Table)) {
            self.0.look(look);
        }
        fn leading(&self) -> Option<u64> {
            self.0.leading()
        }
        fn moves(&self) -> BoxStream<'static, ()> {
            self.0.moves()
        }
    }

    #[virtual_time]
    #[test]
    async fn routers_share_leader_discovery() {
        let world = test_world();
        let config = server::Config::default();
        let frozen = Server::start(world.clone(), Arc::new(Frozen::default()), config);
        let next = Server::start(world.clone(), Arc::new(InMemory::default()), config);
        let members = || -> Vec<Member> { vec![(1, frozen.clone() as _), (2, next.clone() as _)] };
        let streams = Router::new(world.clone(), members());
        let (_sender, list) = tokio::sync::watch::channel(members().into());
        let renewals = Router::following(world.clone(), list, Arc::default(), Some(&streams));
        let mut leader_changed = Box::pin(streams.leader_changed(1));
        assert!((&mut leader_changed).now_or_never().is_none());
        let deadline = world.clock.now() + Duration::from_secs(5);
        renewals.list_sessions(crate::Reports::Fresh, deadline).await.unwrap();
        assert!(leader_changed.now_or_never().is_some());
    }

    #[virtual_time]
    #[test]
    async fn call_in_flight_reaches_a_coordinator_that_is_added() {
        let world = test_world();
        let config = server::Config::default();
        let frozen = Server::start(world.clone(), Arc::new(Frozen::default()), config);
        let added = Server::start(world.clone(), Arc::new(InMemory::default()), config);
        let old: Vec<Member> = vec![(1, frozen.clone() as _), (2, frozen as _)];
        let (list, current) = tokio::sync::watch::channel(old.into());
        let refresh = Arc::new(tokio::sync::Notify::new());
        let router = Router::following(world.clone(), current, refresh.clone(), None);
        let learn = async {
            refresh.notified().await;
            list.send_replace(vec![(4, added as Arc<dyn crate::Service>)].into());
        };
        let call =
            router.list_sessions(crate::Reports::Fresh, world.clock.now() + Duration::from_secs(3));
        tokio::join!(call, learn).0.unwrap();
    }

    #[test]
    fn frozen_leader_leaves_time_for_election() {
        let lease = Duration::from_secs(2);
        // The time left when a renewal is due: the usable lease minus the renewal interval.
        let mut left = crate::clerk::usable_lease(lease) - lease / 3;
        let first = attempt_timeout(left);
        assert!(first < Duration::from_millis(400), "{first:?}");
        let elected = Duration::from_millis(600);
        let (mut spent, mut attempts) = (Duration::ZERO, 0);
        while spent < elected {
            let next = attempt_timeout(left);
            (spent, left, attempts) = (spent + next, left - next, attempts + 1);
        }
        assert!(left > Duration::from_millis(200), "{left:?} is left for its successor");
        assert!(attempts < 10, "too many attempts");
        assert_eq!(attempt_timeout(Duration::from_secs(20)), Duration::from_millis(1500));
    }
}
