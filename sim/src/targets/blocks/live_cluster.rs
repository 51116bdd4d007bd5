//! Histories of real clusters: clients of a running cluster's virtual disk write, read, discard and flush a few sectors,
//! while somebody else kills and freezes its processes; then the judge of the simulation looks for an order of what they
//! saw. Who is killed, and when, is not known here.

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
    map::MapClient,
    message::Dial,
    place::Volume,
};
use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use world::World;

use super::history::{Act, History, Registers, Sector, Value};
use crate::{
    linearizability::{Verdict, check},
    runtime::rng::Dice,
};

/// A volume that no file system is on.
const VOLUME: Volume = Volume(9);
/// Clients of a history, each a session, and what each does at the same time.
const CLIENTS: u64 = 3;
const WORKERS: u64 = 2;
const SECTOR: u64 = 512;
/// Where the sectors of a history are: in two pages of one chunk, and in another chunk.
const PLACES: [u64; 4] = [0, SECTOR, 2 * PAGE, 5 * CHUNK];
/// How long one operation may take, whatever was killed.
const DEADLINE: Duration = Duration::from_secs(90);
/// Placements that the search for an order may try on one sector.
const BUDGET: u64 = 20_000_000;

/// What was judged.
#[derive(Clone, Copy, Debug, Default)]
pub struct Judged {
    /// Operations.
    pub operations: u64,
    /// Those without an answer.
    pub unknown: u64,
    /// Sessions that were fenced.
    pub fenced: u64,
}

/// A cluster, and how to reach it.
#[derive(Clone)]
pub struct Cluster {
    /// The world of the clients.
    pub world: World,
    /// Its volume map.
    pub map: MapClient,
    /// Its block servers.
    pub lines: Arc<dyn Dial>,
}

/// One history.
struct Scene {
    cluster: Cluster,
    /// Where its sectors begin.
    base: u64,
    history: Mutex<History>,
    value: AtomicU64,
    fenced: AtomicU64,
}

impl Cluster {
    /// Runs a history for about `time` and looks for an order of it.
    ///
    /// # Errors
    /// A sentence: there is no order, or an operation had no answer long after everything was well again.
    pub async fn history(&self, seed: u64, time: Duration) -> Result<Judged, String> {
        // Sectors that nobody used before, whoever ran with this seed.
        let base = self.world.dice.roll() % (1 << 28) * 64 * CHUNK;
        let scene = Arc::new(Scene {
            cluster: self.clone(),
            base,
            history: Mutex::default(),
            value: AtomicU64::new(0),
            fenced: AtomicU64::new(0),
        });
        let mut dice = Dice::new(seed);
        let mut sessions = Vec::new();
        for _ in 0..CLIENTS {
            let session = Fence(self.world.dice.roll() | 1 << 63);
            sessions.push((session, self.open(session).await?));
        }
        let end = self.world.clock.now() + time;
        let workers = sessions.iter().flat_map(|(session, disk)| {
            let mut workers = Vec::new();
            for _ in 0..WORKERS {
                workers.push(scene.work(*session, disk, dice.fork(), end));
            }
            workers
        });
        let workers: Vec<_> = workers.collect();
        // Half of the histories have a session fenced.
        let moment = Some(dice.millis(0, 2 * time.as_millis() as u64)).filter(|at| *at < time);
        let strike = scene.fence(&sessions, moment);
        let (done, fenced) = futures_util::future::join(join_all(workers), strike).await;
        done.into_iter().chain([fenced]).collect::<Result<Vec<()>, String>>()?;
        scene.judge().await
    }

    async fn open(&self, session: Fence) -> Result<Arc<Client>, String> {
        let config =
            ClientConfig { volume: VOLUME, deadline: DEADLINE, ..ClientConfig::new(session) };
        let (map, lines) = (self.map.clone(), Arc::clone(&self.lines));
        Client::open(&self.world, map, lines, config).await.map_err(|error| error.to_string())
    }
}

impl Scene {
    fn now(&self) -> Duration {
        self.cluster.world.clock.now().as_duration()
    }

    async fn work(
        &self,
        session: Fence,
        disk: &Client,
        mut dice: Dice,
        end: world::Time,
    ) -> Result<(), String> {
        let clock = &self.cluster.world.clock;
        while clock.now() < end {
            clock.sleep(dice.millis(0, 80)).await;
            let at = PLACES[dice.pick(PLACES.len())];
            let done = match dice.between(0, 100) {
                0..45 => self.write(session, disk, at, dice.chance(30)).await,
                45..85 => self.read(session, disk, at).await,
                85..93 => self.discard(session, disk, at / PAGE * PAGE).await,
                _ => disk.flush().await,
            };
            match done {
                Ok(()) => {}
                // It is the end of this session: what it had under way may have happened, or not.
                Err(Error::Fenced(_)) => return Ok(()),
                Err(error) => return Err(format!("after {DEADLINE:?}: {error}")),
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
        let id = self.history.lock().begin(session.0, Act::Write(at, value), self.now());
        let bytes = Bytes::from(value.to_le_bytes().repeat(SECTOR as usize / 8));
        let when = if durable { Durability::Now } else { Durability::Later };
        disk.write(Offset(self.base + at), vec![bytes], when).await?;
        self.history.lock().end(id, self.now(), None);
        Ok(())
    }

    async fn read(&self, session: Fence, disk: &Client, at: Sector) -> Result<(), Error> {
        let id = self.history.lock().begin(session.0, Act::Read(at), self.now());
        let bytes = disk.read(Offset(self.base + at), SECTOR).await?;
        let value = bytes.first_chunk::<8>().map_or(0, |word| Value::from_le_bytes(*word));
        self.history.lock().end(id, self.now(), Some(value));
        Ok(())
    }

    async fn discard(&self, session: Fence, disk: &Client, page: u64) -> Result<(), Error> {
        let ids: Vec<_> = {
            let mut history = self.history.lock();
            let within = PLACES.iter().filter(|at| (page..page + PAGE).contains(at));
            within.map(|at| history.begin(session.0, Act::Write(*at, 0), self.now())).collect()
        };
        disk.discard(Offset(self.base + page), PAGE).await?;
        let mut history = self.history.lock();
        for id in ids {
            history.end(id, self.now(), None);
        }
        Ok(())
    }

    /// One session has another one fenced, if there is a moment for it.
    async fn fence(
        &self,
        sessions: &[(Fence, Arc<Client>)],
        moment: Option<Duration>,
    ) -> Result<(), String> {
        let ([(_, first), .., (last, _)], Some(moment)) = (sessions, moment) else {
            return Ok(());
        };
        self.cluster.world.clock.sleep(moment).await;
        let end = self.now() + DEADLINE;
        while let Err(error) = first.fence(*last).await {
            if self.now() > end {
                return Err(format!("a session could not be fenced: {error}"));
            }
        }
        self.history.lock().fenced(last.0, self.now());
        self.fenced.fetch_add(1, Relaxed);
        Ok(())
    }

    /// Reads everything once more, and looks for an order.
    async fn judge(&self) -> Result<Judged, String> {
        let session = Fence(self.cluster.world.dice.roll() | 1 << 63);
        let disk = self.cluster.open(session).await?;
        for at in PLACES {
            self.read(session, &disk, at)
                .await
                .map_err(|error| format!("the last read: {error}"))?;
        }
        let operations = self.history.lock().operations();
        let unknown = |outcome| matches!(outcome, &crate::linearizability::Outcome::Unknown { .. });
        let judged = Judged {
            operations: operations.len() as u64,
            unknown: operations.iter().filter(|one| unknown(&one.outcome)).count() as u64,
            fenced: self.fenced.load(Relaxed),
        };
        match check(&Registers, &operations, BUDGET) {
            Verdict::Linearizable { .. } => Ok(judged),
            Verdict::Violated { report } => Err(format!("there is no order:\n{report}")),
            Verdict::Exhausted { key } => {
                Err(format!("the search for an order at {key} was given up"))
            }
        }
    }
}
