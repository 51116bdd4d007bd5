//! Recovers the dead sessions that no client of their volume can recover. Until then their last
//! commits may exist only on a quorum of block servers, which nothing repairs.
//!
//! A recovery session holds no locks, and accepts work only at its start. Commands that need a volume
//! to themselves therefore do not count it as a user; they wait for the dead session's locks.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use blockstore::snapshot::Catalog;
use lockservice::{
    Clerk, Held, Locks as _, Namespace, RecoverError, Recoverer, Reports, Server, SessionId, clerk,
    message::{Kind, SessionRow},
};
use world::{World, background, watch};

use crate::{
    connect::Connector,
    error::{Context as _, Error},
    volume_ref::VolumeRef,
};

/// A session is recovered once two checks at this interval find it without a recoverer. A client that
/// is starting thus recovers its own predecessor.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How often a new recovery session checks whether the lock table has assigned its work.
const ASSIGNMENT_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How often a recovery session checks whether its work is done.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The pause after a recovery session could not be started.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The timeout of each request that ends a session. After it, the session expires with its lease.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Starts recoveries on all volumes while `locks`, the server of the home shard, is the leader. When
/// `stop` completes, hands the unfinished ones over and returns. `connect` is called only for a recovery.
pub async fn run_recoverer(
    world: World,
    locks: Arc<Server>,
    connect: impl Fn() -> Connector,
    stop: impl Future<Output = ()>,
) {
    // Each task holds a receiver until it has ended its session.
    let stopping = watch::Sender::new(false);
    let start_recoveries = async {
        let mut previous = BTreeSet::new();
        loop {
            world.clock.sleep(CHECK_INTERVAL).await;
            let current = without_recoverer(&locks);
            let due: BTreeSet<Namespace> = current.intersection(&previous).map(|it| it.0).collect();
            previous = current;
            if due.is_empty() {
                background::succeeded();
            }
            for namespace in due {
                match RecoverySession::start(connect(), Arc::clone(&locks), namespace).await {
                    Ok(session) => {
                        drop(world.spawn("recoverer", session.run(stopping.subscribe())));
                    }
                    Err(error) => {
                        background::failed(&crate::error::describe(&error));
                        tracing::warn!(?error, "cannot start to recover a dead session; retrying");
                        world.clock.sleep(RETRY_INTERVAL).await;
                    }
                }
            }
        }
    };
    tokio::select! {
        biased;
        () = stop => {}
        () = start_recoveries => {}
    }
    stopping.send_replace(true);
    stopping.closed().await;
}

/// The dead sessions without a recoverer; none unless `locks` is the leader.
fn without_recoverer(locks: &Server) -> BTreeSet<(Namespace, SessionId)> {
    let rows = if locks.leading_term().is_some() { locks.local_sessions() } else { Vec::new() };
    let unassigned = rows.iter().filter(|row| !row.live && row.recoverer.is_none());
    unassigned.map(|row| (row.client.profile().namespace(), row.session)).collect()
}

/// The volume whose locks are in `namespace`; `None` if it was deleted.
fn volume_in(catalog: &Catalog, namespace: Namespace) -> Option<VolumeRef> {
    VolumeRef::all(catalog).into_iter().find(|volume| volume.namespace == namespace)
}

/// A session that recovers the sessions of one volume that were dead at its start.
struct RecoverySession {
    connector: Connector,
    locks: Arc<Server>,
    clerk: Arc<Clerk>,
    recoverer: Arc<FailureRecorder>,
    /// The volume at the start; `None` if it was deleted.
    volume: Option<VolumeRef>,
}

impl RecoverySession {
    #[world::compile_once]
    async fn start(
        mut connector: Connector,
        locks: Arc<Server>,
        namespace: Namespace,
    ) -> Result<Self, Error> {
        let volume = volume_in(&*connector.catalog().await?, namespace);
        connector.volume = volume.clone().unwrap_or_else(|| VolumeRef::deleted(namespace));
        connector.config.session.owner =
            format!("recovery {:016x}", connector.world.rng().next_u64());
        let (clerk, disk) = connector.open_tool().await?;
        if clerk.session().is_read_only() {
            close(&connector.world, &clerk).await;
            let reason = "the leading coordinator's certificate needs the role admin";
            return Err(Error::Refused(reason.to_owned()));
        }
        let has_journals = volume.as_ref().is_some_and(|volume| volume.size.is_none());
        let inner = connector.recoverer(clerk.session(), disk, has_journals);
        let recoverer = Arc::new(FailureRecorder { inner, has_failed: AtomicBool::new(false) });
        clerk.attach(Arc::new(clerk::NoopHolder), Some(recoverer.clone()));
        let session = Self { connector, locks, clerk, recoverer, volume };
        if let Err(error) = session.accept_work().await {
            session.hand_over().await;
            return Err(error);
        }
        Ok(session)
    }

    /// Waits until the lock table has assigned the dead sessions, and then declines further ones.
    async fn accept_work(&self) -> Result<(), Error> {
        let (Connector { world, cluster, .. }, own) = (&self.connector, self.clerk.session());
        let deadline = world.clock.now() + self.clerk.lease();
        let assigned = async {
            let is_able = |row: &SessionRow| row.session == own && row.client.able;
            while !self.locks.local_sessions().iter().any(is_able) {
                world.clock.sleep(ASSIGNMENT_POLL_INTERVAL).await;
            }
        };
        world.until(deadline, assigned).await.or_unreachable("no recovery was assigned")?;
        // A session that is recovering others stays open, but gets no further recovery.
        match cluster.locks.close(own, deadline).await {
            Ok(()) | Err(lockservice::Error::Recovering | lockservice::Error::Expired) => Ok(()),
            Err(error) => Err(error).or_unreachable("cannot reach the lock service"),
        }
    }

    async fn run(self, mut stopping: watch::Receiver<bool>) {
        let is_done = tokio::select! {
            biased;
            _ = stopping.wait_for(|is_stopping| *is_stopping) => false,
            is_done = self.wait_for_recoveries() => is_done,
        };
        if is_done {
            close(&self.connector.world, &self.clerk).await;
        } else {
            self.hand_over().await;
        }
    }

    /// Returns `false` if another session should continue. The clerk repeats a failed recovery, but
    /// another client may succeed where this one cannot, as `fsck --repair` does with a damaged journal.
    async fn wait_for_recoveries(&self) -> bool {
        let (clock, own) = (&self.connector.world.clock, self.clerk.session());
        while clock.now() < self.clerk.valid_until() {
            let rows = self.locks.local_sessions();
            if !rows.iter().any(|row| row.recoverer == Some(own)) {
                break;
            }
            if self.recoverer.has_failed.swap(false, Ordering::Relaxed)
                && (self.can_another_recover().await || self.has_volume_changed().await)
            {
                return false;
            }
            clock.sleep(POLL_INTERVAL).await;
        }
        true
    }

    /// The local rows have no leases, so they cannot tell which sessions are silent.
    async fn can_another_recover(&self) -> bool {
        let Connector { world, cluster, volume, .. } = &self.connector;
        let rows =
            cluster.locks.list_sessions(Reports::Omitted, world.clock.now() + CLOSE_TIMEOUT).await;
        let can_recover = |row: &SessionRow| {
            let is_running = row.live && !row.is_silent();
            is_running && row.client.able && row.client.profile().namespace() == volume.namespace
        };
        rows.is_ok_and(|rows| rows.iter().any(can_recover))
    }

    async fn has_volume_changed(&self) -> bool {
        let (catalog, namespace) =
            (self.connector.catalog().await, self.connector.volume.namespace);
        catalog.is_ok_and(|catalog| volume_in(&catalog, namespace) != self.volume)
    }

    /// Ends the session as a crash would, but without the wait for its lease. Its own recoverer fences
    /// it before the lock table reassigns its work.
    async fn hand_over(&self) {
        self.clerk.abandon();
        let Connector { world, config, .. } = &self.connector;
        let config = clerk::Config { kind: Kind::Tool, replace: true, ..config.session.clone() };
        let open = self.connector.open_session(config);
        if let Ok(Ok(successor)) = world.until(world.clock.now() + CLOSE_TIMEOUT, open).await {
            successor.attach(Arc::new(clerk::NoopHolder), None);
            close(world, &successor).await;
        }
    }
}

async fn close(world: &World, clerk: &Clerk) {
    let closed = world.until(world.clock.now() + CLOSE_TIMEOUT, clerk.close()).await;
    if !matches!(closed, Ok(Ok(()))) {
        clerk.abandon();
    }
}

/// Records that an attempt of `inner` has failed.
struct FailureRecorder {
    inner: Arc<dyn Recoverer>,
    has_failed: AtomicBool,
}

#[async_trait]
impl Recoverer for FailureRecorder {
    async fn recover(&self, dead: SessionId, held: Vec<Held>) -> Result<(), RecoverError> {
        let result = self.inner.recover(dead, held).await;
        self.has_failed.fetch_or(result.is_err(), Ordering::Relaxed);
        result
    }
}
