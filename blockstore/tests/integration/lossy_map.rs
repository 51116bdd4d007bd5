//! A volume map that loses some polls.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use blockstore::{
    Fence, SpaceRequest,
    ids::{Incarnation, ServerId, Volume},
    map::{
        self, LossRequest, MachineReport, MachineStatus, MapError, MapReply, MapRequest, MapServer,
        MapService, MapView, Publication, Rates, ReplicaActivity, ReplicaReport, ServerInfo,
        Setting, ViewUpdate,
    },
    protocol::{
        empty_disk::{DiskReport, DiskVerdict},
        identity::{Claim, MapStatus},
        link::{Call, Checked, Notice, Verdict},
    },
    snapshot::{self, Catalog},
};
use parking_lot::Mutex;
use world::Time;

use crate::fake::take;

/// A map service whose long polls for a view hang forever.
pub(crate) struct LossyMap {
    pub(crate) map: Arc<MapServer>,
    /// The number of polls that will hang.
    pub(crate) lost: Mutex<u32>,
}

#[async_trait]
impl MapService for LossyMap {
    async fn view_update(
        &self,
        known: u64,
        deadline: Time,
    ) -> Result<Option<ViewUpdate>, MapError> {
        if known > 0 && take(&mut self.lost.lock()) {
            std::future::pending::<()>().await;
        }
        self.map.view_update(known, deadline).await
    }

    async fn confirm(
        &self,
        server: ServerId,
        incarnation: Incarnation,
        fences: u64,
        deadline: Time,
    ) -> Result<(), MapError> {
        self.map.confirm(server, incarnation, fences, deadline).await
    }

    async fn fence(&self, session: Fence, deadline: Time) -> Result<(), MapError> {
        self.map.fence(session, deadline).await
    }

    async fn change(&self, change: map::Change, deadline: Time) -> Result<(), MapError> {
        self.map.change(change, deadline).await
    }

    async fn reserve(
        &self,
        session: Fence,
        request: SpaceRequest,
        deadline: Time,
    ) -> Result<u64, MapError> {
        self.map.reserve(session, request, deadline).await
    }

    async fn servers(&self, deadline: Time) -> Result<Vec<ServerInfo>, MapError> {
        self.map.servers(deadline).await
    }

    async fn chart(&self, newer_than: u64, deadline: Time) -> Result<Option<MapView>, MapError> {
        self.map.chart(newer_than, deadline).await
    }

    async fn notify(
        &self,
        sender: (ServerId, Incarnation),
        notice: Notice,
        deadline: Time,
    ) -> Result<Verdict, MapError> {
        self.map.notify(sender, notice, deadline).await
    }

    async fn checked(&self, claim: Claim, call: Call, deadline: Time) -> Result<Checked, MapError> {
        self.map.checked(claim, call, deadline).await
    }

    async fn status(&self, deadline: Time) -> Result<MapStatus, MapError> {
        self.map.status(deadline).await
    }

    async fn check_disk(
        &self,
        report: DiskReport,
        deadline: Time,
    ) -> Result<DiskVerdict, MapError> {
        self.map.check_disk(report, deadline).await
    }

    async fn replace_disk(&self, server: ServerId, deadline: Time) -> Result<(), MapError> {
        self.map.replace_disk(server, deadline).await
    }

    async fn configure(&self, setting: Setting, deadline: Time) -> Result<(), MapError> {
        self.map.configure(setting, deadline).await
    }

    async fn report_usage(
        &self,
        sender: (ServerId, Incarnation),
        stored: u64,
        deadline: Time,
    ) -> Result<Rates, MapError> {
        self.map.report_usage(sender, stored, deadline).await
    }

    async fn report_machine(
        &self,
        report: MachineReport,
        deadline: Time,
    ) -> Result<MachineStatus, MapError> {
        self.map.report_machine(report, deadline).await
    }

    async fn check_adoption(
        &self,
        server: ServerId,
        directory: u128,
        deadline: Time,
    ) -> Result<(), MapError> {
        self.map.check_adoption(server, directory, deadline).await
    }

    async fn journal_loss(&self, request: LossRequest, deadline: Time) -> Result<bool, MapError> {
        self.map.journal_loss(request, deadline).await
    }

    async fn mark_formatted(&self, deadline: Time) -> Result<(), MapError> {
        self.map.mark_formatted(deadline).await
    }

    async fn catalog(&self, deadline: Time) -> Result<Arc<Catalog>, MapError> {
        self.map.catalog(deadline).await
    }

    fn local_catalog(&self) -> Arc<Catalog> {
        self.map.local_catalog()
    }

    async fn follow(
        &self,
        volume: Volume,
        interval: Duration,
        deadline: Time,
    ) -> Result<Publication, MapError> {
        self.map.follow(volume, interval, deadline).await
    }

    async fn replicas(
        &self,
        volume: Volume,
        report: Option<ReplicaReport>,
        deadline: Time,
    ) -> Result<ReplicaActivity, MapError> {
        self.map.replicas(volume, report, deadline).await
    }

    async fn snapshot(
        &self,
        volume: Volume,
        command: snapshot::Command,
        deadline: Time,
    ) -> Result<Arc<Catalog>, MapError> {
        self.map.snapshot(volume, command, deadline).await
    }

    async fn call(&self, request: MapRequest, deadline: Time) -> Result<MapReply, MapError> {
        self.map.call(request, deadline).await
    }
}
