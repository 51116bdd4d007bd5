//! Publishes snapshots for read replicas. One publisher serves all replicas of a volume, so their
//! number and their health make no difference to the writers.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use blockstore::{ids::Volume, map::MapServer, snapshot::Snapshot};
use lockservice::Purpose;
use tokio::sync::mpsc;
use world::{Time, World, background, watch};

use crate::{
    change_watch::ChangeWatch,
    connect::Connector,
    error::{Error, describe},
    follow::INTERVALS_PER_MAX_LAG,
    publication_rate::PublicationRate,
    snapshots::{Requester, SnapshotSession},
    volume_ref::VolumeRef,
};

/// How often the requests of replicas are checked.
const TICK: Duration = Duration::from_millis(100);
/// Limit on the writers' pause. It doubles after each failure, up to the second value.
const FIRST_MAX_PAUSE: Duration = Duration::from_millis(500);
const LAST_MAX_PAUSE: Duration = Duration::from_secs(8);
/// The longest time until a failed attempt is repeated.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// A snapshot is replaced after this time even if no mount has announced a change.
const MAX_UNCHANGED: Duration = Duration::from_secs(600);
/// The least part of the bound on the lag that is kept for stopping the writers. It covers a slow
/// write-back, or the recovery of a dead mount.
const MIN_LAG_RESERVE: Duration = Duration::from_secs(20);

/// Publishes for all followed volumes until `stop` completes, and then closes its sessions. `connect`
/// is called only once a volume is followed.
pub async fn run_publisher(
    world: World,
    map: Arc<MapServer>,
    connect: impl Fn() -> Connector,
    stop: impl Future<Output = ()>,
) {
    let mut running: BTreeMap<Volume, watch::Sender<Duration>> = BTreeMap::new();
    // Each task holds a sender until it has closed its sessions.
    let (alive, mut all_ended) = mpsc::channel::<()>(1);
    let (mut stop, rate) = (std::pin::pin!(stop), PublicationRate::default());
    while world.until(world.clock.now() + TICK, &mut stop).await.is_err() {
        let followed = map.followed_volumes();
        running.retain(|volume, _| followed.contains_key(volume));
        for (volume, interval) in followed {
            let start = || {
                let ((sender, interval), alive) = (watch::channel(interval), alive.clone());
                let run =
                    Publisher::new(connect(), volume, rate.clone()).run(Arc::clone(&map), interval);
                background::spawn(&world, "publisher", async move {
                    run.await;
                    drop(alive);
                });
                sender
            };
            running.entry(volume).or_insert_with(start).send_replace(interval);
        }
    }
    drop((running, alive));
    all_ended.recv().await;
}

/// The publisher of one volume.
struct Publisher {
    connector: Connector,
    volume: Volume,
    rate: PublicationRate,
    watch: Option<ChangeWatch>,
    /// The session of the snapshot in progress.
    session: Option<SnapshotSession>,
    /// The newest snapshot and its time, unless an attempt has failed since.
    newest: Option<(Snapshot, Time)>,
    /// The time up to which the last announced snapshot has all changes.
    announced: Option<Time>,
    max_pause: Duration,
}

impl Publisher {
    fn new(mut connector: Connector, volume: Volume, rate: PublicationRate) -> Self {
        // The sessions of all coordinators have one owner, so that a new leader's sessions replace
        // those of a dead one. Otherwise writers would wait for its lease.
        Purpose::Publisher.owner().clone_into(&mut connector.config.session.owner);
        connector.config.session.replace = true;
        let max_pause = FIRST_MAX_PAUSE;
        Self {
            connector,
            volume,
            rate,
            watch: None,
            session: None,
            newest: None,
            announced: None,
            max_pause,
        }
    }

    /// Runs until the sender of `interval` is dropped.
    #[world::compile_once]
    async fn run(mut self, map: Arc<MapServer>, mut interval: watch::Receiver<Duration>) {
        let (world, mut has_failed) = (self.connector.world.clone(), false);
        let current_interval = interval.clone();
        while interval.has_changed().is_ok() {
            let outcome = tokio::select! {
                biased;
                () = async { while interval.changed().await.is_ok() {} } => None,
                outcome = self.refresh(&current_interval) => Some(outcome.map_err(|error| describe(&error))),
            };
            if let Some(session) = self.session.take() {
                session.close().await;
            }
            let Some(outcome) = outcome else { break };
            if let Some(reason) = outcome.as_ref().err().filter(|_| !has_failed) {
                let volume = &self.connector.volume.name;
                tracing::warn!(volume, reason, "cannot publish for read replicas; retrying");
            }
            background::record(&outcome);
            has_failed = outcome.is_err();
            self.announced = outcome.as_ref().ok().map(|(_, as_of)| *as_of).or(self.announced);
            map.announce(self.volume, outcome);
            let limit = if has_failed { RETRY_INTERVAL } else { Duration::MAX };
            let finished = world.clock.now();
            // The interval is sent again at each tick.
            while interval.changed().await.is_ok()
                && world.clock.now().since(finished) < limit.min(*interval.borrow())
            {}
        }
        if let Some(watch) = self.watch {
            watch.close().await;
        }
    }

    /// Returns a snapshot and the time up to which it has all changes. Takes one only if the volume may
    /// have changed.
    async fn refresh(
        &mut self,
        interval: &watch::Receiver<Duration>,
    ) -> Result<(Volume, Time), Error> {
        let (catalog, now) = (self.connector.catalog().await?, self.connector.world.clock.now());
        if let Some((snapshot, taken)) = &self.newest
            && now.since(*taken) < MAX_UNCHANGED
            && catalog.is_latest_published(self.volume, snapshot.id)
            && self.watch.as_ref().is_some_and(ChangeWatch::is_unchanged)
        {
            return Ok((snapshot.handle, now));
        }
        self.newest = None;
        let turn = self.rate.reserve(now);
        if turn > now {
            self.connector.world.clock.sleep_until(turn).await;
        }
        let volume = VolumeRef::all(&catalog).into_iter().find(|it| it.handle == self.volume);
        let volume = volume.ok_or_else(|| Error::Refused("the volume was deleted".to_owned()))?;
        volume.require_file_system()?;
        self.connector.volume = volume;
        let session = self.connector.open_snapshot_session(Requester::Publisher).await?;
        let session = self.session.insert(session);
        let watch = self.watch.get_or_insert_with(|| ChangeWatch::new(self.connector.clone()));
        // A replica with a shorter bound may start during the wait.
        let announced = self.announced;
        let force_at = || announced.map_or(now, |it| it + max_waiting_lag(*interval.borrow()));
        let published = session.publish(watch, force_at, self.max_pause).await;
        if matches!(published, Err(Error::Refused(_)))
            && matches!(session.require_not_restoring().await, Err(Error::Refused(_)))
        {
            // The restore began with a publication, and the volume counts as unchanged until it ends.
            let catalog = self.connector.catalog().await?;
            if let Some(last) = catalog.published(self.volume).iter().rfind(|it| it.is_complete) {
                return Ok((last.handle, now));
            }
        }
        self.max_pause = match published {
            Ok(_) => (self.max_pause / 2).max(FIRST_MAX_PAUSE),
            Err(_) => (self.max_pause * 2).min(LAST_MAX_PAUSE),
        };
        let (snapshot, as_of) = self.newest.insert(published?);
        Ok((snapshot.handle, *as_of))
    }
}

/// The lag up to which a publication waits for the mounts to be idle.
fn max_waiting_lag(interval: Duration) -> Duration {
    let max_lag = interval * INTERVALS_PER_MAX_LAG;
    max_lag.saturating_sub(MIN_LAG_RESERVE.max(max_lag / 2))
}
