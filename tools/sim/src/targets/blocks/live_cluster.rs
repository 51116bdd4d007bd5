//! Records and checks histories on a real, running cluster.
//!
//! Clients write, read, discard and flush a few sectors while an external script kills and freezes
//! the cluster's processes. The history is then checked for linearizability with the simulation's
//! model.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use blockstore::{
    CHUNK, Durability, Error, Fence, Offset, PAGE, VirtualDisk,
    client::{Client, ClientConfig},
    ids::Volume,
    map::MapClient,
    protocol::service::Dial,
};
use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use world::World;

use super::history::{History, Registers, Sector, SectorOp, Value};
use crate::{
    linearizability::{Verdict, check},
    runtime::rng::Rng,
};

/// A volume that holds no file system.
const VOLUME: Volume = Volume(9);
/// Clients per history. Each has its own session.
const CLIENTS: u64 = 3;
/// Concurrent workers per client.
const WORKERS: u64 = 2;
const SECTOR: u64 = 512;
/// The offsets of a history's sectors: in two pages of one chunk, and in a second chunk.
const OFFSETS: [u64; 4] = [0, SECTOR, 2 * PAGE, 5 * CHUNK];
/// The timeout of one operation, including any failover.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(90);
/// The linearizability checker's budget per sector.
const SEARCH_BUDGET: u64 = 20_000_000;

/// Statistics of checked histories.
#[derive(Clone, Copy, Debug, Default)]
pub struct HistoryStats {
    /// The number of operations.
    pub operations: u64,
    /// The number of operations with an unknown outcome.
    pub unknown: u64,
    /// The number of sessions that were fenced.
    pub fenced: u64,
}

/// The connections to a running cluster.
#[derive(Clone)]
pub struct Cluster {
    /// The world of the clients.
    pub world: World,
    /// The client of the volume map.
    pub map: MapClient,
    /// The dialer for block servers.
    pub lines: Arc<dyn Dial>,
}

/// The state of one history while it is recorded.
struct Recording {
    cluster: Cluster,
    /// The offset that is added to all sectors.
    base: u64,
    history: Mutex<History>,
    value: AtomicU64,
    fenced: AtomicU64,
}

impl Cluster {
    /// Records a history for about `time` and checks it for linearizability.
    ///
    /// # Errors
    /// If the history is not linearizable, the check runs out of budget, or an operation times out.
    pub async fn history(&self, seed: u64, time: Duration) -> Result<HistoryStats, String> {
        // Use fresh sectors, even if this seed has run before.
        let base = self.world.rng().next_u64() % (1 << 28) * 64 * CHUNK;
        let recording = Arc::new(Recording {
            cluster: self.clone(),
            base,
            history: Mutex::default(),
            value: AtomicU64::new(0),
            fenced: AtomicU64::new(0),
        });
        let mut rng = Rng::new(seed);
        let mut sessions = Vec::new();
        for _ in 0..CLIENTS {
            let session = Fence(self.world.rng().next_u64() | 1 << 63);
            sessions.push((session, self.open(session).await?));
        }
        let end = self.world.clock.now() + time;
        let workers = sessions.iter().flat_map(|(session, disk)| {
            let mut workers = Vec::new();
            for _ in 0..WORKERS {
                workers.push(recording.work(*session, disk, rng.fork(), end));
            }
            workers
        });
        let workers: Vec<_> = workers.collect();
        // Half of the histories fence a session.
        let fence_after = Some(rng.millis(0, 2 * time.as_millis() as u64)).filter(|at| *at < time);
        let fencing = recording.fence(&sessions, fence_after);
        let (done, fenced) = futures_util::future::join(join_all(workers), fencing).await;
        done.into_iter().chain([fenced]).collect::<Result<Vec<()>, String>>()?;
        recording.verify().await
    }

    async fn open(&self, session: Fence) -> Result<Arc<Client>, String> {
        let config = ClientConfig {
            volume: VOLUME,
            deadline: OPERATION_TIMEOUT,
            ..ClientConfig::new(session)
        };
        let (map, lines) = (self.map.clone(), Arc::clone(&self.lines));
        Client::open(&self.world, map, lines, config).await.map_err(|error| error.to_string())
    }
}

impl Recording {
    fn now(&self) -> Duration {
        self.cluster.world.clock.now().as_duration()
    }

    async fn work(
        &self,
        session: Fence,
        disk: &Client,
        mut rng: Rng,
        end: world::Time,
    ) -> Result<(), String> {
        let clock = &self.cluster.world.clock;
        while clock.now() < end {
            clock.sleep(rng.millis(0, 80)).await;
            let at = OFFSETS[rng.pick(OFFSETS.len())];
            let done = match rng.between(0, 100) {
                0..45 => self.write(session, disk, at, rng.chance(30)).await,
                45..85 => self.read(session, disk, at).await,
                85..93 => self.discard(session, disk, at / PAGE * PAGE).await,
                _ => disk.flush().await,
            };
            match done {
                Ok(()) => {}
                // The session is over. The outcome of this operation stays unknown.
                Err(Error::Fenced(_)) => return Ok(()),
                Err(error) => return Err(format!("after {OPERATION_TIMEOUT:?}: {error}")),
            }
        }
        Ok(())
    }

    async fn write(
        &self,
        session: Fence,
        disk: &Client,
        at: Sector,
        durable: bool,
    ) -> Result<(), Error> {
        let value = self.value.fetch_add(1, Relaxed) + 1;
        let id = self.history.lock().begin(session.0, SectorOp::Write(at, value), self.now());
        let bytes = Bytes::from(value.to_le_bytes().repeat(SECTOR as usize / 8));
        let when = if durable { Durability::Now } else { Durability::Later };
        disk.write(Offset(self.base + at), vec![bytes], when).await?;
        self.history.lock().end(id, self.now(), None);
        Ok(())
    }

    async fn read(&self, session: Fence, disk: &Client, at: Sector) -> Result<(), Error> {
        let id = self.history.lock().begin(session.0, SectorOp::Read(at), self.now());
        let bytes = disk.read(Offset(self.base + at), SECTOR).await?;
        let value = bytes.first_chunk::<8>().map_or(0, |word| Value::from_le_bytes(*word));
        self.history.lock().end(id, self.now(), Some(value));
        Ok(())
    }

    async fn discard(&self, session: Fence, disk: &Client, page: u64) -> Result<(), Error> {
        let ids: Vec<_> = {
            let mut history = self.history.lock();
            let within = OFFSETS.iter().filter(|at| (page..page + PAGE).contains(at));
            within.map(|at| history.begin(session.0, SectorOp::Write(*at, 0), self.now())).collect()
        };
        disk.discard(Offset(self.base + page), PAGE).await?;
        let mut history = self.history.lock();
        for id in ids {
            history.end(id, self.now(), None);
        }
        Ok(())
    }

    /// If `fence_after` is set, waits that long and lets the first session fence the last.
    async fn fence(
        &self,
        sessions: &[(Fence, Arc<Client>)],
        fence_after: Option<Duration>,
    ) -> Result<(), String> {
        let ([(_, first), .., (last, _)], Some(fence_after)) = (sessions, fence_after) else {
            return Ok(());
        };
        self.cluster.world.clock.sleep(fence_after).await;
        let end = self.now() + OPERATION_TIMEOUT;
        while let Err(error) = first.fence(*last).await {
            if self.now() > end {
                return Err(format!("a session could not be fenced: {error}"));
            }
        }
        self.history.lock().fenced(last.0, self.now());
        self.fenced.fetch_add(1, Relaxed);
        Ok(())
    }

    /// Reads every sector once more and checks the history.
    async fn verify(&self) -> Result<HistoryStats, String> {
        let session = Fence(self.cluster.world.rng().next_u64() | 1 << 63);
        let disk = self.cluster.open(session).await?;
        for at in OFFSETS {
            self.read(session, &disk, at)
                .await
                .map_err(|error| format!("the final read failed: {error}"))?;
        }
        let operations = self.history.lock().operations();
        let unknown = |outcome| matches!(outcome, &crate::linearizability::Outcome::Unknown { .. });
        let stats = HistoryStats {
            operations: operations.len() as u64,
            unknown: operations.iter().filter(|one| unknown(&one.outcome)).count() as u64,
            fenced: self.fenced.load(Relaxed),
        };
        match check(&Registers, &operations, SEARCH_BUDGET) {
            Verdict::Linearizable { .. } => Ok(stats),
            Verdict::Violated { report } => {
                Err(format!("the history is not linearizable:\n{report}"))
            }
            Verdict::Exhausted { key } => {
                Err(format!("the linearizability check ran out of budget on sector {key}"))
            }
        }
    }
}
