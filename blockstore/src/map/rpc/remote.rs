//! The client side: sends each call of [`MapService`] to a coordinator.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use world::{Address, Time, World};

use super::{checked, notice, unexpected_reply};
use crate::{
    disk::{Fence, SpaceRequest},
    ids::{Incarnation, ServerId, Volume},
    map::{
        api::{
            Change, MapError, MapReply, MapRequest, MapService, MapView, Publication, ServerInfo,
            ViewUpdate,
        },
        codec::{self, Malformed, empty_disk, follow, machines, settings},
        replicas::{ReplicaActivity, ReplicaReport},
    },
    pb::{
        self, answer::What as ReplyBody, ask::What as RequestBody, map_client::MapClient as Stub,
    },
    protocol::{
        empty_disk::{DiskReport, DiskVerdict},
        identity::{Claim, MapStatus},
        journal_loss::LossRequest,
        link::{Call, Checked, Notice, Verdict},
        machines::{MachineReport, MachineStatus},
        settings::{Rates, Setting},
    },
    snapshot::{self, Catalog},
};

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
        let answer = call.await.map_err(|error| {
            let reason = error.to_string();
            if error.is_denied() { MapError::Refused(reason) } else { MapError::Stopped(reason) }
        })?;
        match answer.what {
            Some(ReplyBody::Failure(x)) => Err(codec::from_failure(x)),
            body => Ok(body),
        }
    }

    async fn request_catalog(
        &self,
        body: RequestBody,
        deadline: Time,
    ) -> Result<Arc<Catalog>, MapError> {
        match self.request(body, deadline).await? {
            Some(ReplyBody::Catalog(x)) => Ok(codec::from_catalog(x)?),
            _ => unexpected_reply(),
        }
    }
}

impl From<Malformed> for MapError {
    fn from(error: Malformed) -> Self {
        Self::Stopped(error.to_string())
    }
}

#[async_trait]
impl MapService for RemoteMap {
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
        self.request(RequestBody::Fence(session.0), deadline).await.map(drop)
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

    async fn notify(
        &self,
        sender: (ServerId, Incarnation),
        notice: Notice,
        deadline: Time,
    ) -> Result<Verdict, MapError> {
        match self.request(RequestBody::Notice(notice::ask(sender, notice)), deadline).await? {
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
        match self.request(RequestBody::Checked(checked::ask(&claim, &call)), deadline).await? {
            Some(ReplyBody::Checked(x)) => Ok(checked::from_answer(x)?),
            _ => unexpected_reply(),
        }
    }

    async fn status(&self, deadline: Time) -> Result<MapStatus, MapError> {
        match self.request(RequestBody::Status(pb::StatusAsk {}), deadline).await? {
            Some(ReplyBody::Status(x)) => Ok(codec::identity::from_status(x)),
            _ => unexpected_reply(),
        }
    }

    async fn check_disk(
        &self,
        report: DiskReport,
        deadline: Time,
    ) -> Result<DiskVerdict, MapError> {
        match self.request(RequestBody::CheckDisk(empty_disk::report(&report)), deadline).await? {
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
        self.request(RequestBody::ReplaceDisk(server.0), deadline).await.map(drop)
    }

    async fn configure(&self, setting: Setting, deadline: Time) -> Result<(), MapError> {
        let body = RequestBody::Configure(settings::setting(&setting));
        self.request(body, deadline).await.map(drop)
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
        self.request(body, deadline).await.map(drop)
    }

    async fn mark_formatted(&self, deadline: Time) -> Result<(), MapError> {
        self.request(RequestBody::MarkFormatted(pb::MarkFormatted {}), deadline).await.map(drop)
    }

    async fn catalog(&self, deadline: Time) -> Result<Arc<Catalog>, MapError> {
        self.request_catalog(RequestBody::Catalog(pb::CatalogAsk {}), deadline).await
    }

    async fn replicas(
        &self,
        volume: Volume,
        report: Option<ReplicaReport>,
        deadline: Time,
    ) -> Result<ReplicaActivity, MapError> {
        match self.request(follow::ask_replicas(volume, report), deadline).await? {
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
        match self.request(follow::ask(volume, interval, None), deadline).await? {
            Some(ReplyBody::Publication(x)) => Ok(follow::from_publication(x)),
            _ => unexpected_reply(),
        }
    }

    async fn call(&self, request: MapRequest, deadline: Time) -> Result<MapReply, MapError> {
        self.request(request.0, deadline).await.map(MapReply)
    }

    async fn snapshot(
        &self,
        volume: Volume,
        command: snapshot::Command,
        deadline: Time,
    ) -> Result<Arc<Catalog>, MapError> {
        self.request_catalog(RequestBody::Snapshot(command.to_message(volume)), deadline).await
    }

    fn local_catalog(&self) -> Arc<Catalog> {
        Arc::default()
    }
}
