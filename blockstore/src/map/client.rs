//! The client of the volume map. It finds the leading coordinator and retries until the deadline;
//! every map request is idempotent.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use futures_util::future::{Either, select};
use tokio::sync::watch;
use world::{Time, World};

use super::api::{Change, MapError, MapService, MapView, ServerInfo};
use crate::{
    disk::{Fence, SpaceRequest},
    ids::{Incarnation, ServerId},
    protocol::{
        identity::{Call, Checked, Claim, MapStatus},
        link::{Heartbeat, KnownVersions, LeaseGrant, LinkError, MapLink, MapUpdate, Registration},
    },
};

/// The pause after each round over all coordinators.
const PAUSE: Duration = Duration::from_millis(50);
/// The initial timeout of one attempt. It doubles with each round, so that a slow leader eventually
/// succeeds.
const SILENCE: Duration = Duration::from_millis(400);
/// The lower bound of that timeout when the deadline is near.
const LEAST_SILENCE: Duration = Duration::from_millis(50);
/// Limit on how often the timeout doubles.
const DOUBLINGS: usize = 3;

/// How soon a reply is expected.
#[derive(Clone, Copy, PartialEq, Eq)]
enum For {
    /// Promptly. A silent coordinator may be frozen, so another one is tried.
    Immediate,
    /// At any time until the deadline. Replies to other requests reveal a change of leader.
    LongPoll,
}

/// A client of the volume map that follows its leader. Cheap to clone.
#[derive(Clone)]
pub struct MapClient {
    world: World,
    peers: Arc<Vec<(u64, Arc<dyn MapService>)>>,
    /// The index in `peers` of the coordinator that answered last.
    leader: Arc<watch::Sender<usize>>,
}

impl MapClient {
    /// Creates a client for these coordinators: node number and service (local, or a
    /// [`super::RemoteMap`]).
    #[must_use]
    pub fn new(world: &World, peers: Vec<(u64, Arc<dyn MapService>)>) -> Self {
        Self {
            world: world.clone(),
            peers: Arc::new(peers),
            leader: Arc::new(watch::Sender::new(0)),
        }
    }

    /// The timeout of one attempt. A frozen coordinator must not use up the time that a block
    /// server has to renew its lease; a new leader is elected within half a second.
    fn patience(&self, left: Duration, what: For, tries: usize) -> Duration {
        if what == For::LongPoll {
            return left;
        }
        // Applies to a single coordinator too, because a reply may be lost.
        let silence = SILENCE * (1 << (tries / self.peers.len()).min(DOUBLINGS));
        silence.min(left / 4).max(LEAST_SILENCE).min(left)
    }

    /// Completes when another request finds a new leader other than the peer at `index`.
    async fn moved(&self, place: usize) {
        let mut leader = self.leader.subscribe();
        let led = *leader.borrow();
        // The sender lives as long as this client.
        let _ = leader.wait_for(|leader| *leader != led && *leader != place).await;
    }

    /// Makes one attempt. Returns `None` on a timeout or a change of leader.
    async fn ask<R>(
        &self,
        (place, limit): (usize, Time),
        call: impl Future<Output = Result<R, MapError>> + Send,
    ) -> Option<Result<R, MapError>> {
        let answer = self.world.until(limit, call);
        let moved = self.moved(place);
        futures_util::pin_mut!(answer, moved);
        match select(answer, moved).await {
            Either::Left((answer, _)) => answer.ok(),
            Either::Right(_) => None,
        }
    }

    /// Calls the leader. `call` runs once per attempt, with that attempt's deadline.
    async fn find<R, F>(
        &self,
        deadline: Time,
        what: For,
        ask: impl Fn(Arc<dyn MapService>, Time) -> F,
    ) -> Result<R, MapError>
    where
        F: Future<Output = Result<R, MapError>> + Send,
    {
        let mut last = MapError::Deadline;
        let mut place = *self.leader.borrow();
        let mut silent = None;
        for tries in 1.. {
            let now = self.world.clock.now();
            if now >= deadline || self.peers.is_empty() {
                break;
            }
            let limit = now + self.patience(deadline.since(now), what, tries - 1);
            // The coordinator times out slightly earlier, so that its reply arrives in time.
            let early = limit - (limit.since(now) / 20).min(Duration::from_millis(50));
            let call = ask(Arc::clone(&self.peers[place].1), early);
            let error = match self.ask((place, limit), call).await {
                Some(Ok(answer)) => {
                    self.leader.send_if_modified(|led| std::mem::replace(led, place) != place);
                    return Ok(answer);
                }
                Some(Err(
                    error @ (MapError::Superseded(_) | MapError::Expired(_) | MapError::Refused(_)),
                )) => return Err(error),
                Some(Err(error)) => error,
                None => {
                    silent = Some(place);
                    MapError::Deadline
                }
            };
            let named = match error {
                MapError::NotLeader { leader: Some(leader) } => {
                    self.peers.iter().position(|(node, _)| *node == leader)
                }
                // Another request may have found the leader meanwhile.
                MapError::Deadline => Some(*self.leader.borrow()),
                _ => None,
            };
            // Ignore redirects to a coordinator that has just timed out.
            let named = named.filter(|named| Some(*named) != silent);
            // Follow the first two redirects immediately. Otherwise try the peers in turn, and
            // pause after each round.
            let follow = named.is_some_and(|named| named != place) && tries <= 2;
            place = named.unwrap_or(place + 1) % self.peers.len();
            if !follow && tries % self.peers.len() == 0 {
                let pause = self.world.clock.now() + PAUSE;
                self.world.clock.sleep_until(pause.min(deadline)).await;
            }
            // The leader's reason to wait says more than a follower's redirect.
            if !matches!((&last, &error), (MapError::NotYet(_), MapError::NotLeader { .. })) {
                last = error;
            }
        }
        Err(last)
    }

    /// Long-polls for a view newer than version `newer_than`; returns `None` at the deadline.
    ///
    /// # Errors
    /// When no leader answered.
    pub async fn view(&self, newer_than: u64, deadline: Time) -> Result<Option<MapView>, MapError> {
        // Any view satisfies version 0, so the reply should be immediate.
        let what = if newer_than == 0 { For::Immediate } else { For::LongPoll };
        self.find(deadline, what, |peer, limit| async move { peer.chart(newer_than, limit).await })
            .await
    }

    /// Fences a session at all block servers. Returns once none can act for the session.
    ///
    /// # Errors
    /// When the deadline passed first. The fence may still be recorded.
    pub async fn fence(&self, session: Fence, deadline: Time) -> Result<(), MapError> {
        self.find(deadline, For::Immediate, |peer, limit| async move {
            peer.fence(session, limit).await
        })
        .await
    }

    /// Grants space to a session: see [`crate::VirtualDisk::reserve`].
    ///
    /// # Errors
    /// When no leader answered.
    pub async fn reserve(
        &self,
        session: Fence,
        ask: SpaceRequest,
        deadline: Time,
    ) -> Result<u64, MapError> {
        self.find(deadline, For::Immediate, |peer, limit| async move {
            peer.reserve(session, ask, limit).await
        })
        .await
    }

    /// Changes the set of servers. Replicas move in the background afterwards.
    ///
    /// # Errors
    /// When no leader answered, or [`MapError::Refused`] if the change is not allowed.
    pub async fn change(&self, change: Change, deadline: Time) -> Result<(), MapError> {
        self.find(deadline, For::Immediate, |peer, limit| {
            let change = change.clone();
            async move { peer.change(change, limit).await }
        })
        .await
    }

    /// The identity of the map, the state of its volume and the block servers that refuse it.
    ///
    /// # Errors
    /// When no leader answered.
    pub async fn status(&self, deadline: Time) -> Result<MapStatus, MapError> {
        self.find(deadline, For::Immediate, |peer, limit| async move { peer.status(limit).await })
            .await
    }

    /// Records that the volume has a file system. Does nothing while the map has no id.
    ///
    /// # Errors
    /// When no leader answered, or the map is suspended.
    pub async fn mark_formatted(&self, deadline: Time) -> Result<(), MapError> {
        self.find(deadline, For::Immediate, |peer, limit| async move {
            peer.mark_formatted(limit).await
        })
        .await
    }

    /// Lists all block servers.
    ///
    /// # Errors
    /// When no leader answered.
    pub async fn servers(&self, deadline: Time) -> Result<Vec<ServerInfo>, MapError> {
        self.find(deadline, For::Immediate, |peer, limit| async move { peer.servers(limit).await })
            .await
    }
}

fn link_error(error: MapError) -> LinkError {
    match error {
        MapError::Superseded(server) => LinkError::Superseded(server),
        MapError::Expired(server) => LinkError::Expired(server),
        MapError::Refused(text) => LinkError::Refused(text),
        other => LinkError::Unreachable(other.to_string()),
    }
}

#[async_trait]
impl MapLink for MapClient {
    async fn register(
        &self,
        registration: Registration,
        deadline: Time,
    ) -> Result<Incarnation, LinkError> {
        self.find(deadline, For::Immediate, |peer, limit| {
            let registration = registration.clone();
            async move { peer.register(registration, limit).await }
        })
        .await
        .map_err(link_error)
    }

    async fn heartbeat(
        &self,
        heartbeat: Heartbeat,
        deadline: Time,
    ) -> Result<LeaseGrant, LinkError> {
        self.find(deadline, For::Immediate, |peer, limit| {
            let heartbeat = heartbeat.clone();
            async move { peer.heartbeat(heartbeat, limit).await }
        })
        .await
        .map_err(link_error)
    }

    async fn news(
        &self,
        server: ServerId,
        incarnation: Incarnation,
        known: KnownVersions,
        deadline: Time,
    ) -> Result<Option<MapUpdate>, LinkError> {
        self.find(deadline, For::LongPoll, |peer, limit| async move {
            peer.news(server, incarnation, known, limit).await
        })
        .await
        .map_err(link_error)
    }

    async fn confirm_fences(
        &self,
        server: ServerId,
        incarnation: Incarnation,
        fences: u64,
        deadline: Time,
    ) -> Result<(), LinkError> {
        self.find(deadline, For::Immediate, |peer, limit| async move {
            peer.confirm(server, incarnation, fences, limit).await
        })
        .await
        .map_err(link_error)
    }

    async fn checked(
        &self,
        claim: Claim,
        call: Call,
        deadline: Time,
    ) -> Result<Checked, LinkError> {
        let what = if matches!(call, Call::News(..)) { For::LongPoll } else { For::Immediate };
        self.find(deadline, what, |peer, limit| {
            let (claim, call) = (claim.clone(), call.clone());
            async move { peer.checked(claim, call, limit).await }
        })
        .await
        .map_err(link_error)
    }
}
