//! The volume map over gRPC: [`MapRpc`] serves a [`MapService`], and [`RemoteMap`] calls one.

mod access;
mod checked;
mod follow;
mod notice;

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use tonic::{Request, Response, Status};
use world::{Address, Time, World};

use super::{
    api::{
        Change, MapError, MapService, MapView, Publication, ServerInfo, ViewUpdate,
        check_disk_from_servers, configure_before_version_6, needs_version_6, no_disk_replacement,
        no_snapshots, status_from_view,
    },
    codec::{self, Malformed, empty_disk, machines, settings},
};
use crate::{
    disk::{Fence, SpaceRequest},
    ids::{Incarnation, ServerId, Volume},
    pb::{
        self,
        answer::What as ReplyBody,
        ask::What as RequestBody,
        map_client::MapClient as Stub,
        map_server::{Map as Rpc, MapServer as Server},
    },
    protocol::{
        empty_disk::{DiskReport, DiskVerdict},
        identity::{Claim, MapStatus},
        journal_loss::LossRequest,
        link::{
            Call, Checked, Heartbeat, KnownVersions, LeaseGrant, MapUpdate, Notice, Registration,
            Verdict,
        },
        machines::{MachineReport, MachineStatus},
        settings::{Rates, Setting},
    },
    snapshot::{self, Catalog, SPARE_EPOCHS_VERSION, shared_bounds},
};

pub use access::{RecoveringNode, rules};

/// Limit on the wait that a caller may request.
const MAX_WAIT: Duration = Duration::from_secs(60);

/// Serves a [`MapService`] to other processes.
pub struct MapRpc {
    world: World,
    service: Arc<dyn MapService>,
    recovering_node: RecoveringNode,
}

impl MapRpc {
    /// The tonic service, for a [`wire::Server`]. Over TLS, only operators may fence sessions.
    #[must_use]
    pub fn serve(world: &World, service: Arc<dyn MapService>) -> Server<Self> {
        Self::serve_with_recovery(world, service, Arc::new(|_| None))
    }

    /// Like [`Self::serve`]. Over TLS, the node that recovers a session may also fence it.
    #[must_use]
    pub fn serve_with_recovery(
        world: &World,
        service: Arc<dyn MapService>,
        recovering_node: RecoveringNode,
    ) -> Server<Self> {
        wire::limits!(Server::new(Self { world: world.clone(), service, recovering_node }))
    }

    async fn journal_loss(&self, ask: pb::LossAsk, deadline: Time) -> Result<ReplyBody, Failed> {
        let request = codec::loss::from_request(ask)?;
        Ok(ReplyBody::LossAccepted(self.service.journal_loss(request, deadline).await?))
    }

    async fn chart(&self, ask: pb::ChartAsk, deadline: Time) -> Result<Option<ReplyBody>, Failed> {
        let update = match ask.accepts_changes {
            true => self.service.view_update(ask.newer_than, deadline).await?,
            false => self.service.chart(ask.newer_than, deadline).await?.map(ViewUpdate::Whole),
        };
        Ok(update.map(|update| match update {
            ViewUpdate::Whole(view) => ReplyBody::Chart(codec::view(&view)),
            ViewUpdate::Changes(view) => ReplyBody::Changes(codec::view(&view)),
        }))
    }

    async fn register(
        &self,
        ask: &pb::Registration,
        version_4: bool,
        deadline: Time,
    ) -> Result<ReplyBody, Failed> {
        let registration = codec::from_registration(ask)?;
        let incarnation = if version_4 {
            checked::register_version_4(&*self.service, registration, deadline).await?
        } else {
            self.service.register(registration, deadline).await?
        };
        Ok(ReplyBody::Registered(incarnation.0))
    }

    async fn servers(&self, deadline: Time) -> Result<ReplyBody, Failed> {
        let servers = self.service.servers(deadline).await?;
        let servers = servers.iter().map(codec::server_info).collect();
        Ok(ReplyBody::Servers(pb::Servers { servers }))
    }

    async fn checked(
        &self,
        ask: pb::CheckedAsk,
        version: Option<wire::Version>,
        deadline: Time,
    ) -> Result<ReplyBody, Failed> {
        let (claim, call) = checked::from_ask(ask)?;
        if let Call::Heartbeat(heartbeat) = &call
            && version.is_some_and(|version| version < SPARE_EPOCHS_VERSION)
        {
            let sender = (heartbeat.server, heartbeat.incarnation);
            // The heartbeat itself reports every other failure, in the form that the server expects.
            if let Ok(Verdict::Declined) =
                self.service.notify(sender, Notice::RunsEarlierRelease, deadline).await
            {
                return Err(Failed(MapError::Refused(format!(
                    "the cluster's snapshots use a format that block server {} does not support; \
                     upgrade it",
                    heartbeat.server
                ))));
            }
        }
        Ok(ReplyBody::Checked(checked::answer(self.service.checked(claim, call, deadline).await?)))
    }

    /// `version` is the newest that the caller supports.
    async fn execute(
        &self,
        ask: pb::Ask,
        version: Option<wire::Version>,
    ) -> Result<Option<ReplyBody>, Failed> {
        // Such a caller sends no claim.
        let version_4 = version == Some(wire::Version(4));
        let wait = Duration::from_nanos(ask.wait).min(MAX_WAIT);
        let deadline = self.world.clock.now() + wait;
        let map = &self.service;
        let body = ask.what.ok_or_else(|| Malformed("empty request".to_owned()))?;
        Ok(match body {
            RequestBody::Register(x) => Some(self.register(&x, version_4, deadline).await?),
            RequestBody::Heartbeat(x) => {
                let granted = map.heartbeat(codec::from_heartbeat(&x), deadline).await?;
                Some(ReplyBody::Granted(codec::granted(&granted)))
            }
            RequestBody::News(x) => {
                let known = codec::from_known(x.known);
                let (server, incarnation) = (ServerId(x.server), Incarnation(x.incarnation));
                let news = map.news(server, incarnation, known, deadline).await?;
                news.map(|news| ReplyBody::News(codec::update(&news)))
            }
            RequestBody::Confirm(x) => {
                let (server, incarnation) = (ServerId(x.server), Incarnation(x.incarnation));
                map.confirm(server, incarnation, x.fences, deadline).await?;
                None
            }
            RequestBody::Notice(x) => {
                let (sender, notice) = notice::from_ask(x)?;
                Some(notice::answer(map.notify(sender, notice, deadline).await?))
            }
            RequestBody::Chart(x) => self.chart(x, deadline).await?,
            RequestBody::Fence(id) => {
                Some(ReplyBody::Flushed(map.fence_and_flush(Fence(id), deadline).await?))
            }
            RequestBody::Reserve(x) => {
                let pb::SpaceAsk { session, spent, holds, least, most } = x;
                let ask = SpaceRequest { spent, holds, least, most };
                Some(ReplyBody::Reserved(map.reserve(Fence(session), ask, deadline).await?))
            }
            RequestBody::Change(x) => {
                map.change(codec::from_change(x)?, deadline).await.map(|()| None)?
            }
            RequestBody::Servers(_) => Some(self.servers(deadline).await?),
            RequestBody::Checked(x) => Some(self.checked(x, version, deadline).await?),
            RequestBody::Status(_) => {
                Some(ReplyBody::Status(codec::identity::status(map.status(deadline).await?)))
            }
            RequestBody::MarkFormatted(_) => map.mark_formatted(deadline).await.map(|()| None)?,
            RequestBody::Catalog(_) => {
                Some(ReplyBody::Catalog(map.catalog(deadline).await?.to_message()))
            }
            RequestBody::CheckDisk(x) => {
                let verdict = map.check_disk(empty_disk::from_report(&x)?, deadline).await?;
                Some(ReplyBody::DiskVerdict(empty_disk::verdict(verdict)))
            }
            RequestBody::ReplaceDisk(id) => {
                map.replace_disk(ServerId(id), deadline).await.map(|()| None)?
            }
            RequestBody::Configure(x) => {
                map.configure(settings::from_setting(x)?, deadline).await.map(|()| None)?
            }
            RequestBody::ReportUsage(x) => {
                let sender = (ServerId(x.server), Incarnation(x.incarnation));
                let rates = map.report_usage(sender, x.stored_bytes, deadline).await?;
                Some(ReplyBody::Rates(settings::rates(rates)))
            }
            RequestBody::ReportMachine(x) => {
                let status = map.report_machine(machines::from_report(&x)?, deadline).await?;
                Some(ReplyBody::MachineStatus(machines::status(&status)))
            }
            RequestBody::CheckAdoption(x) => {
                let (server, directory) = machines::from_adoption(x);
                map.check_adoption(server, directory, deadline).await.map(|()| None)?
            }
            RequestBody::Loss(x) => Some(self.journal_loss(x, deadline).await?),
            RequestBody::Follow(x) => Some(follow::serve(&**map, x, deadline).await?),
            RequestBody::Replicas(x) => Some(follow::serve_replicas(&**map, x, deadline).await?),
            RequestBody::Snapshot(x) => {
                let (volume, command) = codec::from_snapshot_command(x)?;
                let catalog = map.snapshot(volume, command, deadline).await?;
                Some(ReplyBody::Catalog(catalog.to_message()))
            }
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
        if let Some(principal) = wire::principal(&request) {
            access::check(
                &self.world,
                &principal,
                request.get_ref(),
                &*self.service,
                &self.recovering_node,
            )
            .await?;
        }
        let version = wire::peer(&request).map(|peer| peer.versions.newest);
        let mut body = match self.execute(request.into_inner(), version).await {
            Ok(body) => body,
            Err(Failed(error)) => Some(ReplyBody::Failure(codec::failure(&error))),
        };
        if let Some(
            ReplyBody::Catalog(catalog)
            | ReplyBody::Checked(pb::CheckedAnswer { catalog: Some(catalog), .. }),
        ) = &mut body
            && version >= Some(shared_bounds::VERSION)
        {
            shared_bounds::compress(catalog);
        }
        Ok(Response::new(pb::Answer { what: body, checks_claims: true, checks_disks: true }))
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

    async fn request(
        &self,
        body: RequestBody,
        deadline: Time,
    ) -> Result<Option<ReplyBody>, MapError> {
        unpack(self.send(body, deadline).await?)
    }

    async fn send(&self, body: RequestBody, deadline: Time) -> Result<pb::Answer, MapError> {
        let left = deadline.since(self.world.clock.now());
        // The service ends a long poll slightly before this side times out.
        let early = (left / 10).clamp(Duration::from_millis(20), Duration::from_millis(100));
        let wait = left - early.min(left / 2);
        let wait = u64::try_from(wait.as_nanos()).unwrap_or(u64::MAX);
        let ask = pb::Ask { wait, what: Some(body) };
        let mut stub = self.stub.clone();
        let call =
            wire::unary(
                &self.world,
                deadline,
                ask,
                |request| async move { stub.call(request).await },
            );
        call.await.map_err(|error| {
            let reason = error.to_string();
            if error.is_denied() { MapError::Refused(reason) } else { MapError::Stopped(reason) }
        })
    }
}

fn unpack(answer: pb::Answer) -> Result<Option<ReplyBody>, MapError> {
    match answer.what {
        Some(ReplyBody::Failure(x)) => Err(codec::from_failure(x)),
        body => Ok(body),
    }
}

fn unpack_catalog(answer: pb::Answer) -> Result<Arc<Catalog>, MapError> {
    match unpack(answer)? {
        Some(ReplyBody::Catalog(x)) => Ok(codec::from_catalog(x)?),
        _ => unexpected_reply(),
    }
}

/// The error for a reply that does not match its request.
fn unexpected_reply<T>() -> Result<T, MapError> {
    Err(MapError::Stopped("unexpected reply type".to_owned()))
}

impl From<Malformed> for MapError {
    fn from(error: Malformed) -> Self {
        Self::Stopped(error.to_string())
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods, reason = "the defaults are for outside implementations")]
impl MapService for RemoteMap {
    async fn register(
        &self,
        registration: Registration,
        deadline: Time,
    ) -> Result<Incarnation, MapError> {
        let body = RequestBody::Register(codec::registration(&registration));
        match self.request(body, deadline).await? {
            Some(ReplyBody::Registered(incarnation)) => Ok(Incarnation(incarnation)),
            _ => unexpected_reply(),
        }
    }

    async fn heartbeat(
        &self,
        heartbeat: Heartbeat,
        deadline: Time,
    ) -> Result<LeaseGrant, MapError> {
        let body = RequestBody::Heartbeat(codec::heartbeat(&heartbeat));
        match self.request(body, deadline).await? {
            Some(ReplyBody::Granted(x)) => Ok(codec::from_granted(x)?),
            _ => unexpected_reply(),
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
        match self.request(RequestBody::News(ask), deadline).await? {
            Some(ReplyBody::News(x)) => Ok(Some(codec::from_update(x)?)),
            None => Ok(None),
            _ => unexpected_reply(),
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
        self.request(RequestBody::Confirm(ask), deadline).await.map(drop)
    }

    async fn chart(&self, newer_than: u64, deadline: Time) -> Result<Option<MapView>, MapError> {
        let ask = pb::ChartAsk { newer_than, accepts_changes: false };
        match self.request(RequestBody::Chart(ask), deadline).await? {
            Some(ReplyBody::Chart(x)) => Ok(Some(codec::from_view(x)?)),
            None => Ok(None),
            _ => unexpected_reply(),
        }
    }

    async fn fence(&self, session: Fence, deadline: Time) -> Result<(), MapError> {
        self.fence_and_flush(session, deadline).await.map(drop)
    }

    async fn view_update(
        &self,
        known: u64,
        deadline: Time,
    ) -> Result<Option<ViewUpdate>, MapError> {
        let ask = pb::ChartAsk { newer_than: known, accepts_changes: true };
        match self.request(RequestBody::Chart(ask), deadline).await? {
            Some(ReplyBody::Chart(x)) => Ok(Some(ViewUpdate::Whole(codec::from_view(x)?))),
            Some(ReplyBody::Changes(x)) => Ok(Some(ViewUpdate::Changes(codec::from_view(x)?))),
            None => Ok(None),
            _ => unexpected_reply(),
        }
    }

    async fn fence_and_flush(&self, session: Fence, deadline: Time) -> Result<bool, MapError> {
        let reply = self.request(RequestBody::Fence(session.0), deadline).await?;
        Ok(reply == Some(ReplyBody::Flushed(true)))
    }

    async fn notify(
        &self,
        sender: (ServerId, Incarnation),
        notice: Notice,
        deadline: Time,
    ) -> Result<Verdict, MapError> {
        let answer = self.send(RequestBody::Notice(notice::ask(sender, notice)), deadline).await?;
        if !answer.checks_claims {
            return Ok(Verdict::Declined);
        }
        match unpack(answer)? {
            Some(ReplyBody::Verdict(x)) => Ok(notice::from_verdict(x)),
            _ => unexpected_reply(),
        }
    }

    async fn change(&self, change: Change, deadline: Time) -> Result<(), MapError> {
        self.request(RequestBody::Change(codec::change(&change)), deadline).await.map(drop)
    }

    async fn reserve(
        &self,
        session: Fence,
        ask: SpaceRequest,
        deadline: Time,
    ) -> Result<u64, MapError> {
        let SpaceRequest { spent, holds, least, most } = ask;
        let ask = pb::SpaceAsk { session: session.0, spent, holds, least, most };
        match self.request(RequestBody::Reserve(ask), deadline).await? {
            Some(ReplyBody::Reserved(bytes)) => Ok(bytes),
            _ => unexpected_reply(),
        }
    }

    async fn servers(&self, deadline: Time) -> Result<Vec<ServerInfo>, MapError> {
        match self.request(RequestBody::Servers(pb::ServersAsk {}), deadline).await? {
            Some(ReplyBody::Servers(x)) => {
                Ok(x.servers.iter().map(codec::from_server_info).collect::<Result<_, _>>()?)
            }
            _ => unexpected_reply(),
        }
    }

    async fn checked(&self, claim: Claim, call: Call, deadline: Time) -> Result<Checked, MapError> {
        let answer = self.send(RequestBody::Checked(checked::ask(&claim, &call)), deadline).await?;
        if !answer.checks_claims {
            return checked::call_version_4(self, &claim, call, deadline).await;
        }
        match unpack(answer)? {
            Some(ReplyBody::Checked(x)) => Ok(checked::from_answer(x)?),
            _ => unexpected_reply(),
        }
    }

    async fn status(&self, deadline: Time) -> Result<MapStatus, MapError> {
        let answer = self.send(RequestBody::Status(pb::StatusAsk {}), deadline).await?;
        if !answer.checks_claims {
            return status_from_view(self, deadline).await;
        }
        match unpack(answer)? {
            Some(ReplyBody::Status(x)) => Ok(codec::identity::from_status(x)),
            _ => unexpected_reply(),
        }
    }

    async fn check_disk(
        &self,
        report: DiskReport,
        deadline: Time,
    ) -> Result<DiskVerdict, MapError> {
        let answer =
            self.send(RequestBody::CheckDisk(empty_disk::report(&report)), deadline).await?;
        if !answer.checks_disks {
            return check_disk_from_servers(self, &report, deadline).await;
        }
        match unpack(answer)? {
            Some(ReplyBody::DiskVerdict(x)) => Ok(empty_disk::from_verdict(x)),
            _ => unexpected_reply(),
        }
    }

    async fn journal_loss(&self, request: LossRequest, deadline: Time) -> Result<bool, MapError> {
        match self.request(RequestBody::Loss(codec::loss::request(&request)), deadline).await? {
            Some(ReplyBody::LossAccepted(is_accepted)) => Ok(is_accepted),
            _ => unexpected_reply(),
        }
    }

    async fn replace_disk(&self, server: ServerId, deadline: Time) -> Result<(), MapError> {
        let answer = self.send(RequestBody::ReplaceDisk(server.0), deadline).await?;
        if !answer.checks_disks {
            // A follower redirects the caller here.
            self.servers(deadline).await?;
            return Err(no_disk_replacement());
        }
        unpack(answer).map(drop)
    }

    async fn configure(&self, setting: Setting, deadline: Time) -> Result<(), MapError> {
        let body = RequestBody::Configure(settings::setting(&setting));
        let answer = self.send(body, deadline).await?;
        if !answer.checks_disks {
            return configure_before_version_6(self, setting, deadline).await;
        }
        unpack(answer).map(drop)
    }

    async fn report_usage(
        &self,
        (server, incarnation): (ServerId, Incarnation),
        stored_bytes: u64,
        deadline: Time,
    ) -> Result<Rates, MapError> {
        let report = pb::UsageReport { server: server.0, incarnation: incarnation.0, stored_bytes };
        match self.request(RequestBody::ReportUsage(report), deadline).await? {
            Some(ReplyBody::Rates(x)) => Ok(settings::from_rates(x)),
            _ => unexpected_reply(),
        }
    }

    async fn report_machine(
        &self,
        report: MachineReport,
        deadline: Time,
    ) -> Result<MachineStatus, MapError> {
        match self.request(RequestBody::ReportMachine(machines::report(&report)), deadline).await? {
            Some(ReplyBody::MachineStatus(x)) => Ok(machines::from_status(x)),
            _ => unexpected_reply(),
        }
    }

    async fn check_adoption(
        &self,
        server: ServerId,
        directory: u128,
        deadline: Time,
    ) -> Result<(), MapError> {
        let body = RequestBody::CheckAdoption(machines::adoption(server, directory));
        let answer = self.send(body, deadline).await?;
        if !answer.checks_disks {
            // A follower redirects the caller here.
            self.servers(deadline).await?;
            return Err(needs_version_6("adopting a disk"));
        }
        unpack(answer).map(drop)
    }

    async fn mark_formatted(&self, deadline: Time) -> Result<(), MapError> {
        let answer = self.send(RequestBody::MarkFormatted(pb::MarkFormatted {}), deadline).await?;
        if !answer.checks_claims {
            // Succeeds only at the leader, and a version 4 leader has a map without an id.
            return status_from_view(self, deadline).await.map(drop);
        }
        unpack(answer).map(drop)
    }

    async fn catalog(&self, deadline: Time) -> Result<Arc<Catalog>, MapError> {
        let answer = self.send(RequestBody::Catalog(pb::CatalogAsk {}), deadline).await?;
        if !answer.checks_claims {
            // Succeeds only at the leader, and a version 4 leader has no snapshots.
            return status_from_view(self, deadline).await.map(|_| Arc::default());
        }
        unpack_catalog(answer)
    }

    async fn replicas(
        &self,
        volume: Volume,
        report: Option<super::replicas::ReplicaReport>,
        deadline: Time,
    ) -> Result<super::replicas::ReplicaActivity, MapError> {
        match unpack(self.send(follow::ask_replicas(volume, report), deadline).await?)? {
            Some(ReplyBody::ReplicaActivity(x)) => Ok(follow::from_activity(x)),
            _ => unexpected_reply(),
        }
    }

    async fn follow(
        &self,
        volume: Volume,
        interval: Duration,
        deadline: Time,
    ) -> Result<Publication, MapError> {
        let answer = self.send(follow::ask(volume, interval), deadline).await?;
        if !answer.checks_claims {
            return Err(no_snapshots());
        }
        match unpack(answer)? {
            Some(ReplyBody::Publication(x)) => Ok(follow::from_publication(x)),
            _ => unexpected_reply(),
        }
    }

    async fn snapshot(
        &self,
        volume: Volume,
        command: snapshot::Command,
        deadline: Time,
    ) -> Result<Arc<Catalog>, MapError> {
        let answer = self.send(RequestBody::Snapshot(command.to_message(volume)), deadline).await?;
        if answer.checks_claims { unpack_catalog(answer) } else { Err(no_snapshots()) }
    }

    fn local_catalog(&self) -> Arc<Catalog> {
        Arc::default()
    }
}
