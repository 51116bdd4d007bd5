//! Carries the calls of the volume map over the simulated network.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use blockstore::{
    Fence, MapReply, MapRequest, SpaceRequest,
    ids::{Incarnation, ServerId, Volume},
    map::{Change, MapError, MapService, MapView, Publication, ServerInfo, ViewUpdate},
    protocol::{
        empty_disk::{DiskReport, DiskVerdict},
        identity::{Claim, MapStatus},
        link::{Call, Checked, Notice, Verdict},
    },
    snapshot::{Catalog, Command},
};
use world::Time;

use super::ServiceConnection;
use blockstore::map::{MachineReport, MachineStatus};

/// One machine's connection to the volume map at one coordinator's address.
pub(crate) type MapConnection = ServiceConnection<dyn MapService>;

impl MapConnection {
    async fn relay<R: Send + 'static, F>(
        &self,
        deadline: Time,
        call: impl FnOnce(Arc<dyn MapService>, Time) -> F + Send,
    ) -> Result<R, MapError>
    where
        F: Future<Output = Result<R, MapError>> + Send + 'static,
    {
        // `RemoteMap` reports `Stopped` for every call without a reply.
        let silent = || Err(MapError::Stopped("no reply".to_owned()));
        self.ask(deadline, call).await.unwrap_or_else(silent)
    }
}

#[async_trait]
impl MapService for MapConnection {
    async fn confirm(
        &self,
        server: ServerId,
        start: Incarnation,
        fences: u64,
        deadline: Time,
    ) -> Result<(), MapError> {
        let ask = move |map: Arc<dyn MapService>, until| async move {
            map.confirm(server, start, fences, until).await
        };
        self.relay(deadline, ask).await
    }

    async fn chart(&self, newer_than: u64, deadline: Time) -> Result<Option<MapView>, MapError> {
        self.relay(deadline, move |map, until| async move { map.chart(newer_than, until).await })
            .await
    }

    async fn fence(&self, session: Fence, deadline: Time) -> Result<(), MapError> {
        self.relay(deadline, move |map, until| async move { map.fence(session, until).await }).await
    }

    async fn view_update(
        &self,
        known: u64,
        deadline: Time,
    ) -> Result<Option<ViewUpdate>, MapError> {
        self.relay(deadline, move |map, until| async move { map.view_update(known, until).await })
            .await
    }

    async fn notify(
        &self,
        sender: (ServerId, Incarnation),
        notice: Notice,
        deadline: Time,
    ) -> Result<Verdict, MapError> {
        self.relay(
            deadline,
            move |map, until| async move { map.notify(sender, notice, until).await },
        )
        .await
    }

    async fn change(&self, change: Change, deadline: Time) -> Result<(), MapError> {
        self.relay(deadline, |map, until| async move { map.change(change, until).await }).await
    }

    async fn configure(&self, x: blockstore::map::Setting, deadline: Time) -> Result<(), MapError> {
        self.relay(deadline, |map, until| async move { map.configure(x, until).await }).await
    }

    async fn report_usage(
        &self,
        sender: (ServerId, Incarnation),
        stored: u64,
        deadline: Time,
    ) -> Result<blockstore::map::Rates, MapError> {
        let ask = move |map: Arc<dyn MapService>, until| async move {
            map.report_usage(sender, stored, until).await
        };
        self.relay(deadline, ask).await
    }

    async fn reserve(
        &self,
        session: Fence,
        ask: SpaceRequest,
        deadline: Time,
    ) -> Result<u64, MapError> {
        let ask = move |map: Arc<dyn MapService>, until| async move {
            map.reserve(session, ask, until).await
        };
        self.relay(deadline, ask).await
    }

    async fn servers(&self, deadline: Time) -> Result<Vec<ServerInfo>, MapError> {
        self.relay(deadline, |map, until| async move { map.servers(until).await }).await
    }

    async fn status(&self, deadline: Time) -> Result<MapStatus, MapError> {
        self.relay(deadline, |map, until| async move { map.status(until).await }).await
    }

    async fn check_disk(&self, x: DiskReport, deadline: Time) -> Result<DiskVerdict, MapError> {
        self.relay(deadline, |map, until| async move { map.check_disk(x, until).await }).await
    }

    async fn replace_disk(&self, id: ServerId, deadline: Time) -> Result<(), MapError> {
        self.relay(deadline, |map, until| async move { map.replace_disk(id, until).await }).await
    }

    async fn mark_formatted(&self, deadline: Time) -> Result<(), MapError> {
        self.relay(deadline, |map, until| async move { map.mark_formatted(until).await }).await
    }

    async fn catalog(&self, deadline: Time) -> Result<Arc<Catalog>, MapError> {
        self.relay(deadline, |map, until| async move { map.catalog(until).await }).await
    }

    async fn snapshot(
        &self,
        volume: Volume,
        command: Command,
        deadline: Time,
    ) -> Result<Arc<Catalog>, MapError> {
        let ask = move |map: Arc<dyn MapService>, until| async move {
            map.snapshot(volume, command, until).await
        };
        self.relay(deadline, ask).await
    }

    async fn replicas(
        &self,
        volume: Volume,
        report: Option<blockstore::map::ReplicaReport>,
        deadline: Time,
    ) -> Result<blockstore::map::ReplicaActivity, MapError> {
        let ask = move |map: Arc<dyn MapService>, until| async move {
            map.replicas(volume, report, until).await
        };
        self.relay(deadline, ask).await
    }

    async fn follow(
        &self,
        volume: Volume,
        interval: Duration,
        deadline: Time,
    ) -> Result<Publication, MapError> {
        let ask = move |map: Arc<dyn MapService>, until| async move {
            map.follow(volume, interval, until).await
        };
        self.relay(deadline, ask).await
    }

    async fn call(&self, request: MapRequest, deadline: Time) -> Result<MapReply, MapError> {
        let ask =
            move |map: Arc<dyn MapService>, until| async move { map.call(request, until).await };
        self.relay(deadline, ask).await
    }

    async fn journal_loss(
        &self,
        request: blockstore::map::LossRequest,
        deadline: Time,
    ) -> Result<bool, MapError> {
        let ask = move |map: Arc<dyn MapService>, until| {
            let request = request.clone();
            async move { map.journal_loss(request, until).await }
        };
        self.relay(deadline, ask).await
    }

    async fn checked(&self, claim: Claim, call: Call, deadline: Time) -> Result<Checked, MapError> {
        let ask = move |map: Arc<dyn MapService>, until| async move {
            map.checked(claim, call, until).await
        };
        self.relay(deadline, ask).await
    }

    async fn report_machine(&self, _: MachineReport, _: Time) -> Result<MachineStatus, MapError> {
        unreachable!()
    }

    async fn check_adoption(&self, _: ServerId, _: u128, _: Time) -> Result<(), MapError> {
        unreachable!()
    }

    fn local_catalog(&self) -> Arc<Catalog> {
        Arc::default()
    }
}
