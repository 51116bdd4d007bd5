//! Takes snapshots of a volume, reverts it and deletes it, in a session of its own.

use std::{sync::Arc, time::Duration};

use blockstore::{
    Fence,
    client::Client,
    ids::Volume,
    snapshot::{Catalog, Command, Series, Snapshot, VolumeCommand, check_name, published_name},
};
use fs::freeze::Freeze;
use lockservice::{Clerk, Locks as _, clerk};
use wire::rights::Access;
use world::Time;

use crate::{
    change_watch::ChangeWatch,
    connect::Connector,
    error::{Context as _, Error},
    restore_mark,
    snapshot_names::unused_name,
    take_snapshot::{Retention, find, require_room_for_snapshot, sync},
};

/// Limit on the time for which writers are stopped. Their calls fail after a minute.
const MAX_PAUSE: Duration = Duration::from_secs(40);
/// How often a publication checks whether all mounts are idle.
const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often a scheduled snapshot that waits for the writers looks for a silent one.
const SILENCE_CHECKS_PER_LEASE: u32 = 10;
/// The time for cleaning up after a failure.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) const NOT_STOPPED: &str = "a writer has not written its changes back in time: `plumeria status` \
    shows an unresponsive mount or a full disk";

/// Who wants a [`SnapshotSession`].
#[derive(Clone, Copy)]
pub(crate) enum Requester {
    User,
    /// A mount or worker, for the schedule or before an undelete.
    Mount,
    Publisher,
}

/// The outcome of [`SnapshotSession::create_scheduled`].
pub(crate) enum Scheduled {
    Taken(Snapshot),
    NotDue,
    PutOff,
}

/// A session for one snapshot, revert or deletion. Mounts wait until it is [closed](Self::close).
/// For a raw disk the caller must hold [`crate::LOCK_RAW_WRITER`]: shared suffices for a snapshot.
pub struct SnapshotSession {
    connector: Connector,
    pub(crate) clerk: Arc<Clerk>,
    pub(crate) disk: Arc<Client>,
    volume: Volume,
    /// A snapshot may have been begun and not completed.
    is_unfinished: bool,
    /// A revert may have reached only some chains.
    is_reverting: bool,
    /// A snapshot was added that mounts must show when the session is closed.
    has_created: bool,
}

impl Connector {
    /// Opens a session for a snapshot, a revert or a deletion. It also recovers dead sessions.
    ///
    /// # Errors
    /// If the cluster is unreachable.
    #[world::compile_once]
    pub async fn snapshot_session(&self) -> Result<SnapshotSession, Error> {
        self.open_snapshot_session(Requester::User).await
    }

    pub(crate) async fn open_snapshot_session(
        &self,
        requester: Requester,
    ) -> Result<SnapshotSession, Error> {
        self.require_access(Access::ReadWrite)?;
        let mut connector = self.clone();
        connector.config.session.owner = format!("snapshot for {}", self.config.session.owner);
        let (clerk, disk) = match requester {
            Requester::User => connector.open_tool().await?,
            Requester::Mount => connector.open_internal_tool(false).await?,
            // Replacing is safe, because a session is fenced before it loses the barrier, and the
            // map completes no snapshot for a fenced session.
            Requester::Publisher => connector.open_internal_tool(true).await?,
        };
        Ok(SnapshotSession::attach(connector, clerk, disk))
    }
}

impl SnapshotSession {
    /// Uses a session from [`Connector::open_tool`].
    pub(crate) fn attach(connector: Connector, clerk: Arc<Clerk>, disk: Arc<Client>) -> Self {
        let (volume, has_journals) = (connector.volume.handle, connector.volume.size.is_none());
        // A dead mount must be recovered before the snapshot, and there may be no other client.
        let recoverer = connector.recoverer(clerk.session(), disk.clone(), has_journals);
        clerk.attach(Arc::new(clerk::NoopHolder), Some(recoverer));
        Self {
            connector,
            clerk,
            disk,
            volume,
            is_unfinished: false,
            is_reverting: false,
            has_created: false,
        }
    }

    /// Takes a snapshot that has every change that any mount completed before the call.
    ///
    /// # Errors
    /// [`Error::Refused`] for a name that is invalid or in use, or while a process of an earlier
    /// release is connected; otherwise the step that failed or timed out.
    #[world::compile_once]
    pub async fn create(&mut self, name: &str) -> Result<Snapshot, Error> {
        self.create_now(name, Retention::Manual).await
    }

    /// As [`Self::create`]. When the session is closed, all mounts show the snapshot.
    pub(crate) async fn create_now(
        &mut self,
        name: &str,
        retention: Retention,
    ) -> Result<Snapshot, Error> {
        let (world, clerk) = (self.connector.world.clone(), Arc::clone(&self.clerk));
        let mut freeze = Freeze::prepare(&world, &*clerk).await.map_err(fs_error)?;
        self.create_with(&mut freeze, name, retention).await.inspect(|_| self.has_created = true)
    }

    /// Takes the scheduled snapshot of `series`, unless another client takes or has taken it, or a
    /// silent mount would lose its session to it.
    pub(crate) async fn create_scheduled(
        &mut self,
        name: &str,
        series: Series,
    ) -> Result<Scheduled, Error> {
        let (world, clerk) = (self.connector.world.clone(), Arc::clone(&self.clerk));
        let mut freeze = Freeze::prepare(&world, &*clerk).await.map_err(fs_error)?;
        if !freeze.claim_schedule().await.map_err(fs_error)?
            || !self.connector.catalog().await?.wants(
                self.volume,
                series,
                world.clock.wall().seconds,
            )
        {
            return Ok(Scheduled::NotDue);
        }
        if Freeze::has_silent_writer(&*clerk).await {
            return Ok(Scheduled::PutOff);
        }
        // A mount that has just fallen silent shows that half a lease before a request ends its session.
        let found_silent = async {
            world.clock.sleep(clerk.lease() / SILENCE_CHECKS_PER_LEASE).await;
            while !Freeze::has_silent_writer(&*clerk).await {
                world.clock.sleep(clerk.lease() / SILENCE_CHECKS_PER_LEASE).await;
            }
        };
        let create = self.create_with(&mut freeze, name, Retention::Scheduled(series));
        tokio::select! {
            biased;
            taken = create => taken.map(Scheduled::Taken),
            () = found_silent => Ok(Scheduled::PutOff),
        }
    }

    /// Takes a snapshot for read replicas as soon as all mounts are idle. From `force_at` on, stops
    /// the writers instead, for at most `max_pause`. Also returns the time up to which the snapshot
    /// has all changes.
    pub(crate) async fn publish(
        &mut self,
        watch: &mut ChangeWatch,
        force_at: impl Fn() -> Time,
        max_pause: Duration,
    ) -> Result<(Snapshot, Time), Error> {
        let (world, clerk) = (self.connector.world.clone(), Arc::clone(&self.clerk));
        let mut freeze = Freeze::prepare(&world, &*clerk).await.map_err(fs_error)?;
        watch.arm().await?;
        let idle_at = self.wait_for_idle_mounts(&mut freeze, watch, force_at).await?;
        if idle_at.is_none() {
            let written = world.until(self.pause_deadline(), freeze.write_back()).await;
            written.or_unreachable(NOT_STOPPED)?.map_err(fs_error)?;
            self.check_chains().await?;
        }
        let (name, now) = (published_name(self.fence()), world.clock.now());
        let take = async {
            if idle_at.is_none() {
                freeze.stop_writers().await.map_err(fs_error)?;
            }
            self.require_not_restoring().await?;
            self.take(&freeze, &name).await
        };
        let taken = world.until(now + max_pause, take).await;
        let snapshot =
            taken.or_unreachable("the snapshot would stop the writers for too long")??;
        Ok((snapshot, idle_at.unwrap_or(now)))
    }

    /// Takes the barrier once no mount holds it. Returns that time, or `None` at the `deadline`.
    async fn wait_for_idle_mounts(
        &self,
        freeze: &mut Freeze<'_>,
        watch: &mut ChangeWatch,
        deadline: impl Fn() -> Time,
    ) -> Result<Option<Time>, Error> {
        let clock = &self.connector.world.clock;
        if clock.now() < deadline() {
            self.check_chains().await?;
        }
        while let now = clock.now()
            && now < deadline()
        {
            if freeze.try_stop_writers().await.map_err(fs_error)? {
                return Ok(Some(now));
            }
            clock.sleep(IDLE_POLL_INTERVAL).await;
            // A mount that has resumed writing must be asked again.
            watch.arm().await?;
        }
        Ok(None)
    }

    async fn create_with(
        &mut self,
        freeze: &mut Freeze<'_>,
        name: &str,
        retention: Retention,
    ) -> Result<Snapshot, Error> {
        check_name(name).map_err(Error::Refused)?;
        if self.check_chains().await?.find(self.volume, name).is_some() {
            let remedy = "choose another name, or delete it first";
            return Err(Error::Refused(format!("snapshot {name} exists; {remedy}")));
        }
        restore_mark::require_unreserved(&*self.disk, name).await?;
        // A raw disk has one writer, so the wait for the lease of a dead one stops nobody.
        let lease = self.connector.volume.size.map_or(Duration::ZERO, |_| self.clerk.lease());
        let (world, deadline) = (self.connector.world.clone(), self.pause_deadline() + lease);
        let stopped = world.until(deadline, freeze.stop_writers()).await;
        stopped.or_unreachable(NOT_STOPPED)?.map_err(fs_error)?;
        let deadline = deadline.min(self.pause_deadline());
        let take = async {
            self.require_not_restoring().await?;
            self.take_with(freeze, name, retention).await
        };
        let taken = world.until(deadline, take).await;
        taken.or_unreachable("cannot take the snapshot in time: see `plumeria status`")?
    }

    /// Replaces the file system's content with that of the snapshot `name`. Returns a new snapshot
    /// of the content before.
    ///
    /// # Errors
    /// [`Error::Refused`] if there is no such snapshot or the volume is mounted; otherwise the step
    /// that failed or timed out.
    #[world::compile_once]
    pub async fn revert(&mut self, name: &str) -> Result<Snapshot, Error> {
        let (world, clerk) = (self.connector.world.clone(), Arc::clone(&self.clerk));
        let mut freeze = Freeze::prepare(&world, &*clerk).await.map_err(fs_error)?;
        let catalog = self.check_chains().await?;
        let id = find(&catalog, self.volume, name)?.id;
        require_room_for_snapshot(&catalog, self.volume)?;
        let evicted = world.until(self.pause_deadline(), freeze.evict_clients()).await;
        evicted.or_unreachable(NOT_STOPPED)?.map_err(fs_error)?;
        let undo = unused_name(&catalog, self.volume, "before-revert", world.clock.wall().seconds);
        let undo = self.take(&freeze, &undo).await?;
        let catalog = self.revert_catalog(id).await?;
        sync(&self.disk, &catalog).await?;
        self.is_reverting = false;
        freeze.check().map_err(fs_error).map(|()| undo)
    }

    /// Sends the revert, again if the catalog has changed meanwhile. Publications and their expiry
    /// change it at any time, on any volume.
    async fn revert_catalog(&mut self, id: u32) -> Result<Arc<Catalog>, Error> {
        let (session, deadline) = (self.fence(), self.pause_deadline());
        let mut revision = self.connector.catalog().await?.revision();
        loop {
            self.is_reverting = true;
            let reverted = self.change(Command::Revert { session, id, revision }).await;
            if !matches!(reverted, Err(Error::Refused(_))) {
                return reverted;
            }
            self.is_reverting = false;
            let sent = std::mem::replace(&mut revision, self.connector.catalog().await?.revision());
            if sent == revision || self.connector.world.clock.now() >= deadline {
                return reverted;
            }
        }
    }

    /// Deletes the volume. Its space is freed in the background.
    ///
    /// # Errors
    /// [`Error::Refused`] for the main volume, one that is mounted or followed, or without
    /// `with_snapshots` one that has snapshots; otherwise the step that failed or timed out.
    #[world::compile_once]
    pub async fn delete_volume(&mut self, with_snapshots: bool) -> Result<(), Error> {
        let (world, name) = (&self.connector.world, &self.connector.volume.name);
        if self.connector.volume.is_main() {
            return Err(Error::Refused(format!("volume {name} cannot be deleted")));
        }
        // Checked before the workers are stopped.
        let catalog = self.connector.catalog().await?;
        if !with_snapshots && catalog.snapshots(self.volume).iter().any(|it| it.is_complete) {
            return Err(Error::Refused(format!(
                "volume {name} has snapshots; delete them first, or add --with-snapshots"
            )));
        }
        if !catalog.published(self.volume).is_empty() {
            self.connector.refuse_read_replicas().await?;
        }
        let mut freeze = Freeze::prepare(world, &*self.clerk).await.map_err(fs_error)?;
        let evicted = world.until(self.pause_deadline(), freeze.evict_clients()).await;
        evicted.or_unreachable(NOT_STOPPED)?.map_err(fs_error)?;
        let delete = VolumeCommand::Delete { session: self.fence(), with_snapshots };
        self.change(Command::Volume(delete)).await.map(drop)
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
        if self.has_created {
            self.connector.wait_for_cached_lists().await;
        }
    }

    /// Fails while the volume is half restored. A restore begins and ends under the barrier.
    pub(crate) async fn require_not_restoring(&self) -> Result<(), Error> {
        restore_mark::require_unset(&self.connector.volume, &*self.disk).await
    }

    /// Takes a snapshot while the writers are stopped.
    pub(crate) async fn take(
        &mut self,
        freeze: &Freeze<'_>,
        name: &str,
    ) -> Result<Snapshot, Error> {
        self.take_with(freeze, name, Retention::Manual).await
    }

    async fn take_with(
        &mut self,
        freeze: &Freeze<'_>,
        name: &str,
        retention: Retention,
    ) -> Result<Snapshot, Error> {
        self.is_unfinished = true;
        let check = async { freeze.check().map_err(fs_error) };
        let take =
            self.connector.take_snapshot((self.fence(), &self.disk), (name, retention), check);
        take.await.inspect(|_| self.is_unfinished = false)
    }

    /// Checks that all chains work, so that no writer is stopped for a snapshot that cannot be taken.
    pub(crate) async fn check_chains(&self) -> Result<Arc<Catalog>, Error> {
        let catalog = self.connector.catalog().await?;
        sync(&self.disk, &catalog).await.map(|()| catalog)
    }

    async fn change(&self, command: Command) -> Result<Arc<Catalog>, Error> {
        self.connector.change_catalog(command).await
    }

    pub(crate) fn fence(&self) -> Fence {
        Fence(self.clerk.session().0)
    }

    pub(crate) fn pause_deadline(&self) -> Time {
        self.connector.world.clock.now() + self.connector.config.timeout.min(MAX_PAUSE)
    }
}

pub(crate) fn fs_error(error: fs::Error) -> Error {
    if matches!(error, fs::Error::Refused(_)) {
        return Error::Refused(error.to_string());
    }
    Error::Failed { context: "cannot stop the writers".to_owned(), source: error.into() }
}
