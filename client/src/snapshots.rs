//! Takes snapshots of the file system and reverts to them, in a session of its own.

use std::{sync::Arc, time::Duration};

use blockstore::{
    Fence,
    client::{Client, ClientConfig},
    ids::Volume,
    map::{MAIN, MapError},
    snapshot::{Catalog, Command, Period, Snapshot, check_name},
};
use fs::{Recovery, freeze::Freeze};
use lockservice::{Clerk, Locks as _, clerk, message::Kind};
use world::Time;

use crate::{
    cluster::open_volume,
    connect::Connector,
    error::{Context as _, Error},
    snapshot_names::unused_name,
};

/// Limit on the time for which writers are stopped. Their calls fail after a minute.
const MAX_PAUSE: Duration = Duration::from_secs(40);
/// The time for cleaning up after a failure.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(2);

const NOT_STOPPED: &str = "a mount has not written its changes back in time: `plumeria status` \
    shows which one is unresponsive";

/// A session for one snapshot or one revert. Writers wait until it is [closed](Self::close).
pub struct SnapshotSession {
    connector: Connector,
    clerk: Arc<Clerk>,
    disk: Arc<Client>,
    volume: Volume,
    /// A snapshot may have been begun and not completed.
    is_unfinished: bool,
    /// A revert may have reached only some chains.
    is_reverting: bool,
}

impl Connector {
    /// Opens a session for a snapshot of the file system, or for a revert.
    ///
    /// # Errors
    /// If the cluster is unreachable.
    pub async fn snapshot_session(&self) -> Result<SnapshotSession, Error> {
        let owner = format!("snapshot for {}", self.config.session.owner);
        let session = self.config.session.clone();
        let config = clerk::Config { owner, kind: Kind::Tool, replace: false, ..session };
        let clerk = self.open_session(config).await?;
        let (world, cluster) = (&self.world, &self.cluster);
        let defaults = ClientConfig::new(Fence(clerk.session().0));
        let config = ClientConfig { deadline: self.config.timeout, ..defaults };
        let opened = open_volume(world, &cluster.map, &cluster.block_servers, config).await;
        let disk = opened.inspect_err(|_| clerk.abandon())?;
        // A dead mount must be recovered before the snapshot, and there may be no other client.
        let recovery =
            Recovery::new(world.clone(), self.hooks.wrap_disk(clerk.session(), disk.clone()));
        let recoverer = self.hooks.wrap_recoverer(clerk.session(), recovery);
        clerk.attach(Arc::new(clerk::NoopHolder), Some(recoverer));
        let connector = self.clone();
        Ok(SnapshotSession {
            connector,
            clerk,
            disk,
            volume: MAIN,
            is_unfinished: false,
            is_reverting: false,
        })
    }

    /// The current catalog of snapshots.
    ///
    /// # Errors
    /// If no coordinator answers.
    pub async fn catalog(&self) -> Result<Arc<Catalog>, Error> {
        let deadline = self.world.clock.now() + self.config.timeout;
        self.cluster.map.catalog(deadline).await.map_err(map_error)
    }

    /// Changes the snapshots of `volume`. Deleting one and setting the schedule need no session.
    ///
    /// # Errors
    /// [`Error::Refused`] if the change is not allowed, or if no coordinator answers.
    pub async fn change_snapshots(
        &self,
        volume: Volume,
        command: Command,
    ) -> Result<Arc<Catalog>, Error> {
        let deadline = self.world.clock.now() + self.config.timeout;
        self.cluster.map.snapshot(volume, command, deadline).await.map_err(map_error)
    }
}

impl SnapshotSession {
    /// Takes a snapshot that has every change that any mount completed before the call.
    ///
    /// # Errors
    /// [`Error::Refused`] for a name that is invalid or in use, or while a process of an earlier
    /// release is connected; otherwise the step that failed or timed out.
    pub async fn create(&mut self, name: &str) -> Result<Snapshot, Error> {
        let (world, clerk) = (self.connector.world.clone(), Arc::clone(&self.clerk));
        let mut freeze = Freeze::prepare(&world, &*clerk).await.map_err(fs_error)?;
        self.create_with(&mut freeze, name, None).await
    }

    /// Takes the scheduled snapshot of `period`, unless another client takes or has taken it.
    pub(crate) async fn create_scheduled(
        &mut self,
        name: &str,
        period: Period,
    ) -> Result<Option<Snapshot>, Error> {
        let (world, clerk) = (self.connector.world.clone(), Arc::clone(&self.clerk));
        let mut freeze = Freeze::prepare(&world, &*clerk).await.map_err(fs_error)?;
        if !freeze.claim_schedule().await.map_err(fs_error)?
            || !self.connector.catalog().await?.is_due(MAIN, period, world.clock.wall().seconds)
        {
            return Ok(None);
        }
        self.create_with(&mut freeze, name, Some(period)).await.map(Some)
    }

    async fn create_with(
        &mut self,
        freeze: &mut Freeze<'_>,
        name: &str,
        period: Option<Period>,
    ) -> Result<Snapshot, Error> {
        check_name(name).map_err(Error::Refused)?;
        if self.check_chains().await?.find(self.volume, name).is_some() {
            let remedy = "choose another name, or delete it first";
            return Err(Error::Refused(format!("snapshot {name} exists; {remedy}")));
        }
        let (world, deadline) = (self.connector.world.clone(), self.pause_deadline());
        let stopped = world.until(deadline, freeze.stop_writers()).await;
        stopped.or_unreachable(NOT_STOPPED)?.map_err(fs_error)?;
        let taken = world.until(deadline, self.take(freeze, name, period)).await;
        taken.or_unreachable("cannot take the snapshot in time: see `plumeria status`")?
    }

    /// Replaces the file system's content with that of the snapshot `name`. Returns a new snapshot
    /// of the content before.
    ///
    /// # Errors
    /// [`Error::Refused`] if there is no such snapshot or the volume is mounted; otherwise the step
    /// that failed or timed out.
    pub async fn revert(&mut self, name: &str) -> Result<Snapshot, Error> {
        let (world, clerk) = (self.connector.world.clone(), Arc::clone(&self.clerk));
        let mut freeze = Freeze::prepare(&world, &*clerk).await.map_err(fs_error)?;
        let catalog = self.check_chains().await?;
        let id = find(&catalog, self.volume, name)?.id;
        let evicted = world.until(self.pause_deadline(), freeze.evict_clients()).await;
        evicted.or_unreachable(NOT_STOPPED)?.map_err(fs_error)?;
        let undo = unused_name(&catalog, self.volume, "before-revert", world.clock.wall().seconds);
        let undo = self.take(&freeze, &undo, None).await?;
        let (session, revision) = (self.fence(), self.connector.catalog().await?.revision());
        self.is_reverting = true;
        let reverted = self.change(Command::Revert { session, id, revision }).await;
        let catalog = reverted.inspect_err(|error| {
            self.is_reverting = !matches!(error, Error::Refused(_));
        })?;
        self.sync(&catalog).await?;
        self.is_reverting = false;
        freeze.check().await.map_err(fs_error).map(|()| undo)
    }

    /// Ends the session, and lets the writers continue.
    ///
    /// After an interrupted revert the session is left to expire instead. Its recovery then waits
    /// until every block server has the outcome, before any client can start.
    pub async fn close(self) {
        let world = &self.connector.world;
        let cleanup = || world.clock.now() + CLEANUP_TIMEOUT;
        if self.is_unfinished {
            // After a failure the snapshot stays incomplete until the next one replaces it.
            let abort = self.change(Command::Abort { session: self.fence() });
            let _ = world.until(cleanup(), abort).await;
        }
        if self.is_reverting
            || !matches!(world.until(cleanup(), self.clerk.close()).await, Ok(Ok(())))
        {
            self.clerk.abandon();
        }
    }

    /// Takes a snapshot while the writers are stopped.
    async fn take(
        &mut self,
        freeze: &Freeze<'_>,
        name: &str,
        period: Option<Period>,
    ) -> Result<Snapshot, Error> {
        let session = self.fence();
        self.is_unfinished = true;
        let begin = Command::Begin { session, name: name.to_owned(), period, created: 0 };
        let catalog = self.change(begin).await?;
        let begun = catalog.snapshots(self.volume).iter().find(|it| it.name == name);
        let id = begun.ok_or_else(|| no_such_snapshot(name))?.id;
        self.sync(&catalog).await?;
        freeze.check().await.map_err(fs_error)?;
        let catalog = self.change(Command::Complete { session, id }).await?;
        self.is_unfinished = false;
        find(&catalog, self.volume, name).cloned()
    }

    /// Checks that all chains work, so that no writer is stopped for a snapshot that cannot be taken.
    async fn check_chains(&self) -> Result<Arc<Catalog>, Error> {
        let catalog = self.connector.catalog().await?;
        self.sync(&catalog).await.map(|()| catalog)
    }

    async fn sync(&self, catalog: &Catalog) -> Result<(), Error> {
        self.disk.sync_catalog(catalog).await.or_unreachable("cannot reach all of the volume")
    }

    async fn change(&self, command: Command) -> Result<Arc<Catalog>, Error> {
        self.connector.change_snapshots(self.volume, command).await
    }

    fn fence(&self) -> Fence {
        Fence(self.clerk.session().0)
    }

    fn pause_deadline(&self) -> Time {
        self.connector.world.clock.now() + self.connector.config.timeout.min(MAX_PAUSE)
    }
}

/// The complete snapshot `name` of `volume`.
///
/// # Errors
/// [`Error::Refused`] if there is none.
pub fn find<'a>(catalog: &'a Catalog, volume: Volume, name: &str) -> Result<&'a Snapshot, Error> {
    catalog.find(volume, name).ok_or_else(|| no_such_snapshot(name))
}

fn no_such_snapshot(name: &str) -> Error {
    Error::Refused(format!("there is no snapshot {name:?}: see `plumeria snapshot ls`"))
}

fn map_error(error: MapError) -> Error {
    match error {
        MapError::Refused(reason) => Error::Refused(reason),
        other => Error::Unreachable {
            context: "cannot reach the catalog of snapshots".to_owned(),
            source: other.into(),
        },
    }
}

fn fs_error(error: fs::Error) -> Error {
    match error {
        fs::Error::Format(reason) => Error::Refused(reason),
        other => {
            Error::Failed { context: "cannot stop the writers".to_owned(), source: other.into() }
        }
    }
}
