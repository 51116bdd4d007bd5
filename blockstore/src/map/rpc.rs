//! The volume map over gRPC: [`MapRpc`] serves a [`MapService`], and [`RemoteMap`] calls one.

mod checked;

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use tonic::{Request, Response, Status};
use world::{Address, Time, World};

use super::{
    api::{Change, MapError, MapService, MapView, ServerInfo, status_from_chart},
    codec::{self, Malformed},
};
use crate::{
    disk::{Fence, SpaceRequest},
    ids::{Incarnation, ServerId},
    pb::{
        self,
        answer::What as Answered,
        ask::What as Asked,
        map_client::MapClient as Stub,
        map_server::{Map as Rpc, MapServer as Server},
    },
    protocol::{
        identity::{Call, Checked, Claim, MapStatus},
        link::{Heartbeat, KnownVersions, LeaseGrant, MapUpdate, Registration},
    },
};

/// Limit on the wait that a caller may request.
const PATIENCE: Duration = Duration::from_secs(60);

/// Serves a [`MapService`] to other processes.
pub struct MapRpc {
    world: World,
    service: Arc<dyn MapService>,
}

impl MapRpc {
    /// The tonic service, for a [`wire::Server`].
    #[must_use]
    pub fn serve(world: &World, service: Arc<dyn MapService>) -> Server<Self> {
        wire::limits!(Server::new(Self { world: world.clone(), service }))
    }

    /// `version_4`: the caller is too old to send a claim.
    async fn answer(&self, ask: pb::Ask, version_4: bool) -> Result<Option<Answered>, Failed> {
        let wait = Duration::from_nanos(ask.wait).min(PATIENCE);
        let deadline = self.world.clock.now() + wait;
        let map = &self.service;
        let what = ask.what.ok_or_else(|| Malformed("empty request".to_owned()))?;
        Ok(match what {
            Asked::Register(x) => {
                let registration = codec::from_registration(&x)?;
                let incarnation = if version_4 {
                    checked::register_version_4(&**map, registration, deadline).await?
                } else {
                    map.register(registration, deadline).await?
                };
                Some(Answered::Registered(incarnation.0))
            }
            Asked::Heartbeat(x) => {
                let granted = map.heartbeat(codec::from_heartbeat(&x), deadline).await?;
                Some(Answered::Granted(codec::granted(&granted)))
            }
            Asked::News(x) => {
                let known = x.known.unwrap_or_default();
                let known = KnownVersions { map: known.map, fences: known.fences };
                let (server, incarnation) = (ServerId(x.server), Incarnation(x.incarnation));
                let news = map.news(server, incarnation, known, deadline).await?;
                news.map(|news| Answered::News(codec::news(&news)))
            }
            Asked::Confirm(x) => {
                let (server, incarnation) = (ServerId(x.server), Incarnation(x.incarnation));
                map.confirm(server, incarnation, x.fences, deadline).await?;
                None
            }
            Asked::Chart(x) => {
                let chart = map.chart(x.newer_than, deadline).await?;
                chart.map(|chart| Answered::Chart(codec::chart(&chart)))
            }
            Asked::Fence(session) => {
                map.fence(Fence(session), deadline).await?;
                None
            }
            Asked::Reserve(x) => {
                let (spent, holds) = (x.spent, x.holds);
                let ask = SpaceRequest { spent, holds, least: x.least, most: x.most };
                Some(Answered::Reserved(map.reserve(Fence(x.session), ask, deadline).await?))
            }
            Asked::Change(x) => {
                map.change(codec::from_change(x)?, deadline).await?;
                None
            }
            Asked::Servers(_) => {
                let servers = map.servers(deadline).await?;
                let servers = servers.iter().map(codec::server_info).collect();
                Some(Answered::Servers(pb::Servers { servers }))
            }
            Asked::Checked(x) => {
                let (claim, call) = checked::from_ask(x)?;
                Some(Answered::Checked(checked::answer(map.checked(claim, call, deadline).await?)))
            }
            Asked::Status(_) => {
                Some(Answered::Status(codec::identity::status(map.status(deadline).await?)))
            }
            Asked::MarkFormatted(_) => map.mark_formatted(deadline).await.map(|()| None)?,
        })
    }
}

/// An error to return to the caller.
struct Failed(MapError);

impl From<MapError> for Failed {
    fn from(error: MapError) -> Self {
        Self(error)
    }
}

impl From<Malformed> for Failed {
    fn from(error: Malformed) -> Self {
        Self(MapError::Refused(error.to_string()))
    }
}

#[async_trait]
impl Rpc for MapRpc {
    async fn call(&self, request: Request<pb::Ask>) -> Result<Response<pb::Answer>, Status> {
        let version_4 = wire::peer(&request).is_some_and(|peer| peer.versions.newest.0 == 4);
        let what = match self.answer(request.into_inner(), version_4).await {
            Ok(what) => what,
            Err(Failed(error)) => Some(Answered::Failure(codec::failure(&error))),
        };
        Ok(Response::new(pb::Answer { what, checks_claims: true }))
    }
}

/// A coordinator's [`MapService`] in another process.
pub struct RemoteMap {
    world: World,
    stub: Stub<wire::Channel>,
}

impl RemoteMap {
    /// Creates a client for the coordinator at `address`. The first call connects.
    #[must_use]
    pub fn new(world: &World, me: wire::Identity, address: &Address) -> Self {
        let stub = wire::limits!(Stub::new(wire::channel(world, me, address)));
        Self { world: world.clone(), stub }
    }

    async fn ask(&self, what: Asked, deadline: Time) -> Result<Option<Answered>, MapError> {
        unpack(self.send(what, deadline).await?)
    }

    async fn send(&self, what: Asked, deadline: Time) -> Result<pb::Answer, MapError> {
        let left = deadline.since(self.world.clock.now());
        // The service ends a long poll slightly before this side times out.
        let early = (left / 10).clamp(Duration::from_millis(20), Duration::from_millis(100));
        let wait = left - early.min(left / 2);
        let wait = u64::try_from(wait.as_nanos()).unwrap_or(u64::MAX);
        let ask = pb::Ask { wait, what: Some(what) };
        let mut stub = self.stub.clone();
        let call =
            wire::unary(
                &self.world,
                deadline,
                ask,
                |request| async move { stub.call(request).await },
            );
        call.await.map_err(|error| MapError::Stopped(error.to_string()))
    }
}

fn unpack(answer: pb::Answer) -> Result<Option<Answered>, MapError> {
    match answer.what {
        Some(Answered::Failure(x)) => Err(codec::from_failure(x)),
        what => Ok(what),
    }
}

/// The error for a reply that does not match its request.
fn odd<T>() -> Result<T, MapError> {
    Err(MapError::Stopped("unexpected reply type".to_owned()))
}

impl From<Malformed> for MapError {
    fn from(error: Malformed) -> Self {
        Self::Stopped(error.to_string())
    }
}

#[async_trait]
impl MapService for RemoteMap {
    async fn register(
        &self,
        registration: Registration,
        deadline: Time,
    ) -> Result<Incarnation, MapError> {
        let what = Asked::Register(codec::registration(&registration));
        match self.ask(what, deadline).await? {
            Some(Answered::Registered(incarnation)) => Ok(Incarnation(incarnation)),
            _ => odd(),
        }
    }

    async fn heartbeat(
        &self,
        heartbeat: Heartbeat,
        deadline: Time,
    ) -> Result<LeaseGrant, MapError> {
        let what = Asked::Heartbeat(codec::heartbeat(&heartbeat));
        match self.ask(what, deadline).await? {
            Some(Answered::Granted(x)) => Ok(codec::from_granted(x)?),
            _ => odd(),
        }
    }

    async fn news(
        &self,
        server: ServerId,
        incarnation: Incarnation,
        known: KnownVersions,
        deadline: Time,
    ) -> Result<Option<MapUpdate>, MapError> {
        let known = pb::Known { map: known.map, fences: known.fences };
        let ask = pb::NewsAsk { server: server.0, incarnation: incarnation.0, known: Some(known) };
        match self.ask(Asked::News(ask), deadline).await? {
            Some(Answered::News(x)) => Ok(Some(codec::from_news(x)?)),
            None => Ok(None),
            _ => odd(),
        }
    }

    async fn confirm(
        &self,
        server: ServerId,
        incarnation: Incarnation,
        fences: u64,
        deadline: Time,
    ) -> Result<(), MapError> {
        let ask = pb::Confirm { server: server.0, incarnation: incarnation.0, fences };
        self.ask(Asked::Confirm(ask), deadline).await.map(drop)
    }

    async fn chart(&self, newer_than: u64, deadline: Time) -> Result<Option<MapView>, MapError> {
        match self.ask(Asked::Chart(pb::ChartAsk { newer_than }), deadline).await? {
            Some(Answered::Chart(x)) => Ok(Some(codec::from_chart(x)?)),
            None => Ok(None),
            _ => odd(),
        }
    }

    async fn fence(&self, session: Fence, deadline: Time) -> Result<(), MapError> {
        self.ask(Asked::Fence(session.0), deadline).await.map(drop)
    }

    async fn change(&self, change: Change, deadline: Time) -> Result<(), MapError> {
        self.ask(Asked::Change(codec::change(&change)), deadline).await.map(drop)
    }

    async fn reserve(
        &self,
        session: Fence,
        ask: SpaceRequest,
        deadline: Time,
    ) -> Result<u64, MapError> {
        let SpaceRequest { spent, holds, least, most } = ask;
        let ask = pb::SpaceAsk { session: session.0, spent, holds, least, most };
        match self.ask(Asked::Reserve(ask), deadline).await? {
            Some(Answered::Reserved(bytes)) => Ok(bytes),
            _ => odd(),
        }
    }

    async fn servers(&self, deadline: Time) -> Result<Vec<ServerInfo>, MapError> {
        match self.ask(Asked::Servers(pb::ServersAsk {}), deadline).await? {
            Some(Answered::Servers(x)) => {
                Ok(x.servers.iter().map(codec::from_server_info).collect::<Result<_, _>>()?)
            }
            _ => odd(),
        }
    }

    async fn checked(&self, claim: Claim, call: Call, deadline: Time) -> Result<Checked, MapError> {
        let answer = self.send(Asked::Checked(checked::ask(&claim, &call)), deadline).await?;
        if !answer.checks_claims {
            return checked::call_version_4(self, &claim, call, deadline).await;
        }
        match unpack(answer)? {
            Some(Answered::Checked(x)) => Ok(checked::from_answer(x)?),
            _ => odd(),
        }
    }

    async fn status(&self, deadline: Time) -> Result<MapStatus, MapError> {
        let answer = self.send(Asked::Status(pb::StatusAsk {}), deadline).await?;
        if !answer.checks_claims {
            return status_from_chart(self, deadline).await;
        }
        match unpack(answer)? {
            Some(Answered::Status(x)) => Ok(codec::identity::from_status(x)),
            _ => odd(),
        }
    }

    async fn mark_formatted(&self, deadline: Time) -> Result<(), MapError> {
        let answer = self.send(Asked::MarkFormatted(pb::MarkFormatted {}), deadline).await?;
        if !answer.checks_claims {
            // Succeeds only at the leader, and a version 4 leader has a map without an id.
            return status_from_chart(self, deadline).await.map(drop);
        }
        unpack(answer).map(drop)
    }
}
