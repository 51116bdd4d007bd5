//! The client of the volume map. It finds the leading coordinator and retries until the deadline;
//! every map request is idempotent.

mod link;

use std::{sync::Arc, time::Duration};

use futures_util::future::{Either, select};
use tokio::sync::Notify;
use world::{Time, World, watch};

use super::{
    api::{
        Change, MapError, MapReply, MapRequest, MapService, MapView, Publication, ServerInfo,
        ViewUpdate,
    },
    codec::follow,
    rpc::unexpected_reply,
};
use crate::{
    disk::{Fence, SpaceRequest},
    ids::{ServerId, Volume},
    pb,
    protocol::{
        identity::MapStatus,
        journal_loss::LossRequest,
        machines::{MachineReport, MachineStatus},
        settings::Setting,
    },
    snapshot::{self, Catalog},
    timing::{MAP_ATTEMPT_TIMEOUT, MIN_MAP_ATTEMPT_TIMEOUT},
};

/// Limit on how often the timeout of an attempt doubles.
const MAX_MAP_DOUBLINGS: usize = 3;

/// How soon a reply is expected.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ReplyTime {
    /// Promptly. A silent coordinator may be frozen, so another one is tried.
    Immediate,
    /// At any time until the deadline. Replies to other requests reveal a change of leader.
    LongPoll,
}

/// A client of the volume map that follows its leader. Cheap to clone.
#[derive(Clone)]
pub struct MapClient {
    world: World,
    peers: tokio::sync::watch::Receiver<Arc<[Peer]>>,
    /// Notified when `peers` may be out of date.
    refresh: Arc<Notify>,
    /// The node number of the coordinator that answered last.
    leader: Arc<watch::Sender<Option<u64>>>,
}

/// A coordinator's node number and service.
type Peer = (u64, Arc<dyn MapService>);

fn position(peers: &[Peer], node: Option<u64>) -> Option<usize> {
    peers.iter().position(|(listed, _)| Some(*listed) == node)
}

impl MapClient {
    /// Creates a client for these coordinators: node number and service (local, or a
    /// [`super::RemoteMap`]).
    #[must_use]
    pub fn new(world: &World, peers: Vec<(u64, Arc<dyn MapService>)>) -> Self {
        Self::following(world, tokio::sync::watch::channel(peers.into()).1, Arc::default())
    }

    /// Creates a client for the coordinators that `peers` currently holds. It notifies `refresh`
    /// when it finds no leader among them.
    #[must_use]
    pub fn following(
        world: &World,
        peers: tokio::sync::watch::Receiver<Arc<[(u64, Arc<dyn MapService>)]>>,
        refresh: Arc<Notify>,
    ) -> Self {
        let first = peers.borrow().first().map(|(node, _)| *node);
        Self { world: world.clone(), peers, refresh, leader: Arc::new(watch::Sender::new(first)) }
    }

    /// The timeout of one attempt. A frozen coordinator must not use up the time that a block
    /// server has to renew its lease; a new leader is elected within half a second.
    fn attempt_timeout(left: Duration, reply_time: ReplyTime, rounds: usize) -> Duration {
        if reply_time == ReplyTime::LongPoll {
            return left;
        }
        // Applies to a single coordinator too, because a reply may be lost.
        let timeout = MAP_ATTEMPT_TIMEOUT * (1 << rounds.min(MAX_MAP_DOUBLINGS));
        timeout.min(left / 4).max(MIN_MAP_ATTEMPT_TIMEOUT).min(left)
    }

    /// Completes when another request finds a new leader other than `node`.
    async fn leader_changed(&self, node: u64) {
        let mut leader = self.leader.subscribe();
        let previous = *leader.borrow();
        // The sender lives as long as this client.
        drop(leader.wait_for(|leader| *leader != previous && *leader != Some(node)).await);
    }

    /// Makes one attempt. Returns `None` on a timeout or a change of leader.
    async fn attempt<R>(
        &self,
        node: u64,
        limit: Time,
        call: impl Future<Output = Result<R, MapError>> + Send,
    ) -> Option<Result<R, MapError>> {
        let answer = self.world.until(limit, call);
        let leader_changed = self.leader_changed(node);
        futures_util::pin_mut!(answer, leader_changed);
        match select(answer, leader_changed).await {
            Either::Left((answer, _)) => answer.ok(),
            Either::Right(_) => None,
        }
    }

    /// Calls the leader. `call` runs once per attempt, with that attempt's deadline.
    async fn call_leader<R, F>(
        &self,
        deadline: Time,
        reply_time: ReplyTime,
        call: impl Fn(Arc<dyn MapService>, Time) -> F,
    ) -> Result<R, MapError>
    where
        F: Future<Output = Result<R, MapError>> + Send,
    {
        let mut last = MapError::Deadline;
        let mut next = *self.leader.borrow();
        let (mut timed_out, started) = (None, self.world.clock.now());
        for attempts in 1.. {
            let (now, peers) = (self.world.clock.now(), Arc::clone(&self.peers.borrow()));
            let index = position(&peers, next).unwrap_or(0);
            let Some((node, peer)) = peers.get(index).filter(|_| now < deadline) else { break };
            let rounds = (attempts - 1) / peers.len();
            let limit = now + Self::attempt_timeout(deadline.since(now), reply_time, rounds);
            // The coordinator times out slightly earlier, so that its reply arrives in time.
            let early = limit - (limit.since(now) / 20).min(Duration::from_millis(50));
            let future = call(Arc::clone(peer), early);
            let error = match self.attempt(*node, limit, future).await {
                Some(Ok(answer)) => {
                    self.leader.send_if_modified(|previous| previous.replace(*node) != Some(*node));
                    return Ok(answer);
                }
                Some(Err(
                    error @ (MapError::Superseded(_) | MapError::Expired(_) | MapError::Refused(_)),
                )) => return Err(error),
                Some(Err(error)) => error,
                None => {
                    timed_out = Some(*node);
                    MapError::Deadline
                }
            };
            let redirect = match error {
                MapError::NotLeader { leader } => leader,
                // Another request may have found the leader meanwhile.
                MapError::Deadline => *self.leader.borrow(),
                _ => None,
            };
            // Ignore redirects to a coordinator that has just timed out.
            let redirect = position(&peers, redirect.filter(|_| redirect != timed_out));
            // Follow the first two redirects immediately. Otherwise try the peers in turn, and
            // pause after each round.
            let follow = redirect.is_some_and(|redirect| redirect != index) && attempts <= 2;
            next = Some(peers[redirect.unwrap_or(index + 1) % peers.len()].0);
            if !follow && attempts % peers.len() == 0 {
                self.refresh.notify_one();
                let now = self.world.clock.now();
                let pause = now + wire::pause_between_rounds(now.since(started));
                self.world.clock.sleep_until(pause.min(deadline)).await;
            }
            // The leader's reason to wait says more than a follower's redirect.
            if !matches!((&last, &error), (MapError::NotYet(_), MapError::NotLeader { .. })) {
                last = error;
            }
        }
        Err(last)
    }

    async fn call(&self, request: pb::ask::What, deadline: Time) -> Result<MapReply, MapError> {
        let request = &MapRequest(request);
        self.call_leader(deadline, ReplyTime::Immediate, |peer, limit| async move {
            peer.call(request.clone(), limit).await
        })
        .await
    }

    /// Long-polls for a view newer than version `newer_than`; returns `None` at the deadline.
    ///
    /// # Errors
    /// When no leader answered.
    #[world::compile_once]
    pub async fn view(&self, newer_than: u64, deadline: Time) -> Result<Option<MapView>, MapError> {
        // Any view satisfies version 0, so the reply should be immediate.
        let reply_time = if newer_than == 0 { ReplyTime::Immediate } else { ReplyTime::LongPoll };
        self.call_leader(deadline, reply_time, |peer, limit| async move {
            peer.chart(newer_than, limit).await
        })
        .await
    }

    /// Long-polls for the changes after version `known`; returns `None` at the deadline.
    ///
    /// # Errors
    /// When no leader answered.
    pub(crate) async fn poll_view(
        &self,
        known: u64,
        deadline: Time,
    ) -> Result<Option<ViewUpdate>, MapError> {
        self.call_leader(deadline, ReplyTime::LongPoll, |peer, limit| async move {
            peer.view_update(known, limit).await
        })
        .await
    }

    /// Like [`Self::poll_view`], if the map is known to have changed. Returns `None` soon if it has
    /// not, and skips a frozen coordinator.
    pub(crate) async fn fetch_view(
        &self,
        known: u64,
        deadline: Time,
    ) -> Result<Option<ViewUpdate>, MapError> {
        self.call_leader(deadline, ReplyTime::Immediate, |peer, limit| async move {
            peer.view_update(known, limit).await
        })
        .await
    }

    /// Fences a session at all block servers. Returns once none can act for the session.
    ///
    /// # Errors
    /// When the deadline passed first. The fence may still be recorded.
    #[world::compile_once]
    pub async fn fence(&self, session: Fence, deadline: Time) -> Result<(), MapError> {
        self.call_leader(deadline, ReplyTime::Immediate, |peer, limit| async move {
            peer.fence(session, limit).await
        })
        .await
    }

    /// Grants space to a session: see [`crate::VirtualDisk::reserve`].
    ///
    /// # Errors
    /// When no leader answered.
    #[world::compile_once]
    pub async fn reserve(
        &self,
        session: Fence,
        request: SpaceRequest,
        deadline: Time,
    ) -> Result<u64, MapError> {
        self.call_leader(deadline, ReplyTime::Immediate, |peer, limit| async move {
            peer.reserve(session, request, limit).await
        })
        .await
    }

    /// Changes the set of servers. Replicas move in the background afterwards.
    ///
    /// # Errors
    /// When no leader answered, or [`MapError::Refused`] if the change is not allowed.
    #[world::compile_once]
    pub async fn change(&self, change: Change, deadline: Time) -> Result<(), MapError> {
        self.call_leader(deadline, ReplyTime::Immediate, |peer, limit| {
            let change = change.clone();
            async move { peer.change(change, limit).await }
        })
        .await
    }

    /// Changes the settings of the cluster.
    ///
    /// # Errors
    /// When no leader answered, [`MapError::NotYet`] if other servers must return first, or
    /// [`MapError::Refused`] if the change is not allowed.
    #[world::compile_once]
    pub async fn configure(&self, setting: Setting, deadline: Time) -> Result<(), MapError> {
        self.call_leader(deadline, ReplyTime::Immediate, |peer, limit| {
            let setting = setting.clone();
            async move { peer.configure(setting, limit).await }
        })
        .await
    }

    /// See [`MapService::report_machine`].
    ///
    /// # Errors
    /// When no leader answered.
    pub async fn report_machine(
        &self,
        report: &MachineReport,
        deadline: Time,
    ) -> Result<MachineStatus, MapError> {
        self.call_leader(deadline, ReplyTime::Immediate, |peer, limit| async move {
            peer.report_machine(report.clone(), limit).await
        })
        .await
    }

    /// See [`MapService::check_adoption`].
    ///
    /// # Errors
    /// When no leader answered, [`MapError::NotYet`] while the server runs, or
    /// [`MapError::Refused`] if the directory is not the server's.
    pub async fn check_adoption(
        &self,
        server: ServerId,
        directory: u128,
        deadline: Time,
    ) -> Result<(), MapError> {
        self.call_leader(deadline, ReplyTime::Immediate, |peer, limit| async move {
            peer.check_adoption(server, directory, limit).await
        })
        .await
    }

    /// See [`MapService::replace_disk`].
    ///
    /// # Errors
    /// When no leader answered, [`MapError::NotYet`] if the disk cannot be replaced yet, or
    /// [`MapError::Refused`] if the server is unknown or runs on its disk.
    #[world::compile_once]
    pub async fn replace_disk(&self, server: ServerId, deadline: Time) -> Result<(), MapError> {
        self.call_leader(deadline, ReplyTime::Immediate, |peer, limit| async move {
            peer.replace_disk(server, limit).await
        })
        .await
    }

    /// The identity of the map, the state of its volume and the block servers that refuse it.
    ///
    /// # Errors
    /// When no leader answered.
    #[world::compile_once]
    pub async fn status(&self, deadline: Time) -> Result<MapStatus, MapError> {
        self.call_leader(deadline, ReplyTime::Immediate, |peer, limit| async move {
            peer.status(limit).await
        })
        .await
    }

    /// Records that the volume has a file system. Does nothing while the map has no id.
    ///
    /// # Errors
    /// When no leader answered, or the map is suspended.
    #[world::compile_once]
    pub async fn mark_formatted(&self, deadline: Time) -> Result<(), MapError> {
        self.call_leader(deadline, ReplyTime::Immediate, |peer, limit| async move {
            peer.mark_formatted(limit).await
        })
        .await
    }

    /// See [`MapService::journal_loss`].
    ///
    /// # Errors
    /// When no leader answered, or [`MapError::Refused`] if the request is not allowed.
    #[world::compile_once]
    pub async fn journal_loss(
        &self,
        request: LossRequest,
        deadline: Time,
    ) -> Result<bool, MapError> {
        self.call_leader(deadline, ReplyTime::Immediate, |peer, limit| {
            let request = request.clone();
            async move { peer.journal_loss(request, limit).await }
        })
        .await
    }

    /// The current catalog of snapshots.
    ///
    /// # Errors
    /// When no leader answered.
    #[world::compile_once]
    pub async fn catalog(&self, deadline: Time) -> Result<Arc<Catalog>, MapError> {
        self.call_leader(deadline, ReplyTime::Immediate, |peer, limit| async move {
            peer.catalog(limit).await
        })
        .await
    }

    /// See [`MapService::follow`].
    ///
    /// # Errors
    /// When no leader answered, or [`MapError::Refused`] if the volume cannot be followed.
    pub async fn follow(
        &self,
        volume: Volume,
        interval: Duration,
        deadline: Time,
    ) -> Result<Publication, MapError> {
        self.call_leader(deadline, ReplyTime::Immediate, |peer, limit| async move {
            peer.follow(volume, interval, limit).await
        })
        .await
    }

    /// Returns the newest published snapshot of `volume`, and asks for a single new one if it is older
    /// than `max_age`. The request lasts for a few seconds.
    ///
    /// # Errors
    /// As [`Self::follow`].
    #[world::compile_once]
    pub async fn publish(
        &self,
        volume: Volume,
        max_age: Duration,
        deadline: Time,
    ) -> Result<Publication, MapError> {
        match self.call(follow::ask(volume, Duration::MAX, Some(max_age)), deadline).await?.0 {
            Some(pb::answer::What::Publication(x)) => Ok(follow::from_publication(x)),
            _ => unexpected_reply(),
        }
    }

    /// See [`MapService::replicas`].
    ///
    /// # Errors
    /// When no leader answered.
    #[world::compile_once]
    pub async fn replicas(
        &self,
        volume: Volume,
        report: Option<&super::replicas::ReplicaReport>,
        deadline: Time,
    ) -> Result<super::replicas::ReplicaActivity, MapError> {
        self.call_leader(deadline, ReplyTime::Immediate, |peer, limit| async move {
            peer.replicas(volume, report.cloned(), limit).await
        })
        .await
    }

    /// Changes the snapshots of `volume`, and returns a catalog that includes the change.
    ///
    /// # Errors
    /// When no leader answered, or [`MapError::Refused`] if the change is not allowed.
    #[world::compile_once]
    pub async fn snapshot(
        &self,
        volume: Volume,
        command: snapshot::Command,
        deadline: Time,
    ) -> Result<Arc<Catalog>, MapError> {
        self.call_leader(deadline, ReplyTime::Immediate, |peer, limit| {
            let command = command.clone();
            async move { peer.snapshot(volume, command, limit).await }
        })
        .await
    }

    /// Lists all block servers.
    ///
    /// # Errors
    /// When no leader answered.
    #[world::compile_once]
    pub async fn servers(&self, deadline: Time) -> Result<Vec<ServerInfo>, MapError> {
        self.call_leader(deadline, ReplyTime::Immediate, |peer, limit| async move {
            peer.servers(limit).await
        })
        .await
    }
}
