//! The controller's sessions. Concurrent operations on a volume share one, and the last closes it. An
//! idle controller therefore holds no lock, and delays no revert, repair or deletion of a volume.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use client::{
    Connection, Connector, VolumeRef,
    config::Client,
    failure::{Failure, Kind, Outcome},
    remote::Remote,
};
use fs::mkfs::Root;
use runtime::session::ClientIdentity;
use tokio::sync::Mutex;
use tonic::Status;
use wire::rights::MAIN_VOLUME;
use world::World;

pub(super) struct Sessions {
    world: World,
    connector: Connector,
    timeout: Duration,
    /// By volume. Locked while a session is being opened.
    open: Mutex<BTreeMap<String, Weak<Connection>>>,
}

impl Sessions {
    pub(super) fn new(world: &World, client: &Client, timeout: Duration) -> Outcome<Self> {
        let access = Remote::new(world, client, wire::Role::Tool, 0)?.access(world);
        let connector = ClientIdentity::tool("csi")
            .main_connector(world, &access, false, timeout)
            .with_root(Root { uid: 0, gid: 0, mode: 0o755 });
        Ok(Self { world: world.clone(), connector, timeout, open: Mutex::default() })
    }

    /// A session on `volume`, or `None` if there is no such volume. Pass it to [`Self::release`].
    pub(super) async fn acquire(&self, volume: &str) -> Result<Option<Arc<Connection>>, Status> {
        let locked =
            self.world.until(self.world.clock.now() + self.timeout, self.open.lock()).await;
        let mut open = locked.map_err(|_| Status::unavailable("the cluster does not answer"))?;
        open.retain(|_, session| session.strong_count() > 0);
        if let Some(session) = open.get(volume).and_then(Weak::upgrade) {
            if session.fs().failure().is_none() {
                return Ok(Some(session));
            }
            Arc::into_inner(session).into_iter().for_each(Connection::abandon);
        }
        let session = self.connect(volume).await.map_err(|failure| match failure.kind {
            Kind::Unreachable => Status::unavailable(format!("{failure:#}")),
            _ => Status::failed_precondition(format!("{failure:#}")),
        })?;
        let Some(session) = session.map(Arc::new) else { return Ok(None) };
        open.insert(volume.to_owned(), Arc::downgrade(&session));
        Ok(Some(session))
    }

    pub(super) async fn release(&self, session: Arc<Connection>) {
        let Some(last) = Arc::into_inner(session) else { return };
        // Every change that an operation has reported is durable already.
        if let Err(error) = last.close(&self.world, self.timeout).await {
            tracing::warn!(?error, "CSI controller cannot close a session; it ends with its lease");
        }
    }

    async fn connect(&self, volume: &str) -> Outcome<Option<Connection>> {
        let mut connector = self.connector.clone();
        if volume != MAIN_VOLUME {
            let catalog = connector.catalog().await?;
            let Ok(found) = VolumeRef::find(&catalog, volume) else { return Ok(None) };
            connector = connector.with_volume(found);
        }
        connector.connect().await.map(Some).map_err(Failure::from)
    }
}
