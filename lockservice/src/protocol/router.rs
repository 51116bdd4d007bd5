//! Leader discovery: presents several coordinators as one service.
//!
//! A call goes to the last known leader, follows redirects, and tries the other coordinators after
//! a timeout.

use std::{future::Future, sync::Arc, time::Duration};

use async_trait::async_trait;
use futures_util::StreamExt;
use tokio::sync::watch;
use world::{Time, World};

use crate::protocol::{
    error::Error,
    group::{LockGroup, MoveId, Shard},
    message::{
        Assignment, Client, GroupCommand, GroupPart, GroupReply, LoadRow, LockOp, LockRows,
        LocksToRecover, Opened, Renewal, Seq, SessionRow,
        registry::{Op, OpResults, Query, QueryResults, Revision, WatchSpec},
    },
    name::{Grant, Name, SessionId},
    service::{Events, Service},
    store::{Store, WatchBatches},
};

/// A coordinator: its node id and its service, local or remote.
pub type Member = (u64, Arc<dyn Service>);

/// A [`Service`] that forwards each call to the current leader.
pub struct Router {
    world: World,
    members: Vec<Member>,
    /// The index in `members` of the last coordinator that replied successfully.
    leader: Arc<watch::Sender<usize>>,
}

/// The bounds of [`attempt_timeout`].
const MIN_ATTEMPT_TIMEOUT: Duration = Duration::from_millis(50);
const MAX_ATTEMPT_TIMEOUT: Duration = Duration::from_millis(1500);

/// How long to wait for one coordinator when the call has `left` until its deadline. With a short
/// lease, a frozen leader must not use up a renewal's time: its successor is elected in about half
/// a second.
fn attempt_timeout(left: Duration) -> Duration {
    (left / 4).clamp(MIN_ATTEMPT_TIMEOUT, MAX_ATTEMPT_TIMEOUT)
}

/// The pause after every coordinator has been tried without success.
const RETRY_INTERVAL: Duration = Duration::from_millis(25);

impl Router {
    /// Creates a router over `members`.
    ///
    /// # Panics
    /// If `members` is empty.
    #[must_use]
    pub fn new(world: World, members: Vec<Member>) -> Arc<Self> {
        assert!(!members.is_empty(), "a cluster has at least one coordinator");
        Arc::new(Self { world, members, leader: Arc::new(watch::Sender::new(0)) })
    }

    /// Creates a second router that has its own runtime and connections but shares leader discovery
    /// with this one. `members` must list the same coordinators in the same order.
    ///
    /// When a renewal on one router reaches a new leader, streams from the frozen old leader end on
    /// both.
    ///
    /// # Panics
    /// If the number of members differs.
    #[must_use]
    pub fn with_shared_leader(&self, world: World, members: Vec<Member>) -> Arc<Self> {
        assert_eq!(members.len(), self.members.len(), "both routers need the same coordinators");
        Arc::new(Self { world, members, leader: Arc::clone(&self.leader) })
    }

    /// Retries `call` until the leader replies. Every service call is idempotent.
    async fn call_leader<'a, R, F>(
        &'a self,
        deadline: Time,
        call: impl Fn(&'a dyn Service, Time) -> F,
    ) -> Result<R, Error>
    where
        F: Future<Output = Result<R, Error>>,
    {
        self.call_leader_indexed(deadline, call).await.map(|(_, reply)| reply)
    }

    /// Completes when a member other than `at` becomes the known leader. A frozen coordinator never
    /// closes its streams, so the router has to end them.
    fn leader_changed(&self, at: usize) -> impl Future<Output = ()> + Send + 'static {
        let mut leader = self.leader.subscribe();
        async move {
            if leader.wait_for(|leader| *leader != at).await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Like `call_leader`, and also returns the index of the member that replied.
    async fn call_leader_indexed<'a, R, F>(
        &'a self,
        deadline: Time,
        call: impl Fn(&'a dyn Service, Time) -> F,
    ) -> Result<(usize, R), Error>
    where
        F: Future<Output = Result<R, Error>>,
    {
        let mut at = *self.leader.borrow();
        let mut tried = 0;
        loop {
            let now = self.world.clock.now();
            if now >= deadline {
                return Err(Error::Unreachable);
            }
            let until = match self.members.len() {
                1 => deadline,
                _ => deadline.min(now + attempt_timeout(deadline.since(now))),
            };
            let (_, member) = &self.members[at];
            let result = self.world.until(until, call(member.as_ref(), until)).await;
            let hint = match result {
                Ok(Ok(result)) => {
                    self.leader.send_if_modified(|leader| std::mem::replace(leader, at) != at);
                    return Ok((at, result));
                }
                Ok(Err(Error::NotLeader { leader })) => leader,
                Ok(Err(Error::Unreachable)) | Err(_) => None,
                Ok(Err(error)) => return Err(error),
            };
            tried += 1;
            let hinted = hint.and_then(|id| self.members.iter().position(|(node, _)| *node == id));
            at = match hinted {
                Some(index) if index != at => index,
                Some(_) | None => (at + 1) % self.members.len(),
            };
            if tried % self.members.len() == 0 {
                self.world.clock.sleep(RETRY_INTERVAL).await;
            }
        }
    }
}

#[async_trait]
impl Service for Router {
    async fn open(&self, client: Client, replace: bool, deadline: Time) -> Result<Opened, Error> {
        self.call_leader(deadline, |member, until| member.open(client.clone(), replace, until))
            .await
    }

    async fn request(
        &self,
        session: SessionId,
        seq: Seq,
        ops: &[LockOp],
        deadline: Time,
    ) -> Result<(), Error> {
        let ops: Arc<[LockOp]> = ops.into();
        self.call_leader(deadline, |member, until| {
            request(member, session, seq, Arc::clone(&ops), until)
        })
        .await
    }

    async fn listen(&self, session: SessionId, deadline: Time) -> Result<Events, Error> {
        let (at, events) = self
            .call_leader_indexed(deadline, |member, until| member.listen(session, until))
            .await?;
        Ok(events.take_until(Box::pin(self.leader_changed(at))).boxed())
    }

    async fn renew(
        &self,
        session: SessionId,
        renewal: Renewal,
        deadline: Time,
    ) -> Result<(), Error> {
        self.call_leader(deadline, |member, until| member.renew(session, renewal.clone(), until))
            .await
    }

    async fn close(&self, session: SessionId, deadline: Time) -> Result<(), Error> {
        self.call_leader(deadline, |member, until| member.close(session, until)).await
    }

    async fn recovered(
        &self,
        dead: SessionId,
        by: SessionId,
        seen: Grant,
        deadline: Time,
    ) -> Result<(), Error> {
        self.call_leader(deadline, |member, until| member.recovered(dead, by, seen, until)).await
    }

    async fn sessions(&self, deadline: Time) -> Result<Vec<SessionRow>, Error> {
        self.call_leader(deadline, |member, until| member.sessions(until)).await
    }

    async fn locks(&self, deadline: Time) -> Result<LockRows, Error> {
        self.call_leader(deadline, |member, until| member.locks(until)).await
    }

    fn shard(&self, shard: Shard) -> Option<Arc<dyn Service>> {
        let member = |(node, service): &Member| Some((*node, service.shard(shard)?));
        let members = self.members.iter().map(member).collect::<Option<Vec<Member>>>()?;
        Some(Self::new(self.world.clone(), members))
    }

    async fn groups(&self, deadline: Time) -> Result<Assignment, Error> {
        self.call_leader(deadline, |member, until| member.groups(until)).await
    }

    async fn load(&self, deadline: Time) -> Result<Vec<LoadRow>, Error> {
        self.call_leader(deadline, |member, until| member.load(until)).await
    }

    async fn estate(&self, dead: SessionId, deadline: Time) -> Result<LocksToRecover, Error> {
        self.call_leader(deadline, |member, until| member.estate(dead, until)).await
    }

    async fn direct(&self, command: GroupCommand, deadline: Time) -> Result<GroupReply, Error> {
        self.call_leader(deadline, |member, until| member.direct(command.clone(), until)).await
    }

    async fn export(
        &self,
        group: LockGroup,
        by: MoveId,
        from: Name,
        deadline: Time,
    ) -> Result<GroupPart, Error> {
        self.call_leader(deadline, |member, until| member.export(group, by, from, until)).await
    }

    async fn accuse(
        &self,
        session: SessionId,
        hopeless: bool,
        deadline: Time,
    ) -> Result<(), Error> {
        self.call_leader(deadline, |member, until| member.accuse(session, hopeless, until)).await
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
        let ops: Arc<[Op]> = ops.into();
        self.call_leader(deadline, |member, until| {
            let ops = Arc::clone(&ops);
            async move { member.change(session, seq, &ops, until).await }
        })
        .await
    }

    async fn read(
        &self,
        queries: &[Query],
        seen: Revision,
        deadline: Time,
    ) -> Result<QueryResults, Error> {
        let queries: Arc<[Query]> = queries.into();
        self.call_leader(deadline, |member, until| {
            let queries = Arc::clone(&queries);
            async move { member.read(&queries, seen, until).await }
        })
        .await
    }

    async fn sync(&self, deadline: Time) -> Result<Revision, Error> {
        self.call_leader(deadline, |member, until| member.sync(until)).await
    }

    async fn watch(
        &self,
        watching: WatchSpec,
        seen: Revision,
        deadline: Time,
    ) -> Result<WatchBatches, Error> {
        let (at, batch) = self
            .call_leader_indexed(deadline, |member, until| {
                member.watch(watching.clone(), seen, until)
            })
            .await?;
        Ok(batch.take_until(Box::pin(self.leader_changed(at))).boxed())
    }
}

async fn request(
    member: &dyn Service,
    session: SessionId,
    seq: Seq,
    ops: Arc<[LockOp]>,
    until: Time,
) -> Result<(), Error> {
    member.request(session, seq, &ops, until).await
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, time::Duration};

    use async_trait::async_trait;
    use bytes::Bytes;
    use futures_util::{FutureExt as _, stream::BoxStream};
    use world::{Time, World};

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

    #[tokio::test]
    async fn routers_share_leader_discovery() {
        let world = World::real();
        let config = server::Config::default();
        let frozen = Server::start(world.clone(), Arc::new(Frozen::default()), config);
        let next = Server::start(world.clone(), Arc::new(InMemory::default()), config);
        let members = || -> Vec<Member> { vec![(1, frozen.clone() as _), (2, next.clone() as _)] };
        let streams = Router::new(world.clone(), members());
        let renewals = streams.with_shared_leader(world.clone(), members());
        let mut leader_changed = Box::pin(streams.leader_changed(0));
        assert!((&mut leader_changed).now_or_never().is_none());
        let deadline = world.clock.now() + Duration::from_secs(5);
        renewals.sessions(deadline).await.unwrap();
        assert!(leader_changed.now_or_never().is_some());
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
