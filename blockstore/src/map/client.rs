//! Finds the coordinator that leads the volume map and asks it; repeats until the deadline what
//! has no answer. Every request of the map can be repeated.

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

/// Between two rounds of asking all coordinators.
const PAUSE: Duration = Duration::from_millis(50);
/// How long a coordinator may be silent before the next is asked, or the same again if there is only one; and the least of
/// it where little time is left. It doubles with each round: whoever is only slow must be waited for in the end.
const SILENCE: Duration = Duration::from_millis(400);
const LEAST_SILENCE: Duration = Duration::from_millis(50);
/// It doubles no more often than this.
const DOUBLINGS: usize = 3;

/// What a coordinator is asked for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum For {
    /// Something that it can tell soon: one that is silent may be frozen, and another may lead.
    Immediate,
    /// What may happen until the deadline. That another leads is learned from answers to other requests.
    LongPoll,
}

/// The volume map, whichever coordinator leads it. Cheap to clone.
#[derive(Clone)]
pub struct MapClient {
    world: World,
    peers: Arc<Vec<(u64, Arc<dyn MapService>)>>,
    /// The coordinator that answered last, by place.
    leader: Arc<watch::Sender<usize>>,
}

impl MapClient {
    /// Asks these coordinators: node number and service (an object of this process, or
    /// [`super::RemoteMap`]).
    #[must_use]
    pub fn new(world: &World, peers: Vec<(u64, Arc<dyn MapService>)>) -> Self {
        Self {
            world: world.clone(),
            peers: Arc::new(peers),
            leader: Arc::new(watch::Sender::new(0)),
        }
    }

    /// How long a coordinator may take in this try. A frozen one must not use up what a block server has to renew its
    /// lease: its successor is elected in half a second.
    fn patience(&self, left: Duration, what: For, tries: usize) -> Duration {
        if what == For::LongPoll {
            return left;
        }
        // Also where there is only one: its answer may be lost.
        let silence = SILENCE * (1 << (tries / self.peers.len()).min(DOUBLINGS));
        silence.min(left / 4).max(LEAST_SILENCE).min(left)
    }

    /// Ready when another than the one at `place`, and than who led until now, answers.
    async fn moved(&self, place: usize) {
        let mut leader = self.leader.subscribe();
        let led = *leader.borrow();
        // The sender is not dropped before this client.
        let _ = leader.wait_for(|leader| *leader != led && *leader != place).await;
    }

    /// Asks one coordinator. `None`: it was silent, or somebody else leads by now.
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

    /// Asks the leader with `ask`, which is called again for every try with its own deadline.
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
            // Whoever waits on the other side gives up a little earlier than this side does.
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
                // Whoever has answered another request meanwhile.
                MapError::Deadline => Some(*self.leader.borrow()),
                _ => None,
            };
            // Whoever was silent is not asked again because another still takes it for the leader.
            let named = named.filter(|named| Some(*named) != silent);
            // A leader that was named is asked at once; else everyone in turn, with a pause after
            // each round, and after each try once it has become long.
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

    /// A chart newer than version `newer_than`; waits for one until the deadline, then `None`.
    ///
    /// # Errors
    /// When no leader answered.
    pub async fn view(&self, newer_than: u64, deadline: Time) -> Result<Option<MapView>, MapError> {
        // Who asks for any chart is answered at once, by whoever is not silent.
        let what = if newer_than == 0 { For::Immediate } else { For::LongPoll };
        self.find(deadline, what, |peer, limit| async move { peer.chart(newer_than, limit).await })
            .await
    }

    /// Fences a session at all block servers; answered once none can act for it any more.
    ///
    /// # Errors
    /// When that did not happen before the deadline; the fence itself may be recorded.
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

    /// Changes the set of servers. What is to be moved because of it moves afterwards.
    ///
    /// # Errors
    /// When no leader answered, or the change cannot be: [`MapError::Refused`] says why.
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

    /// All block servers.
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
