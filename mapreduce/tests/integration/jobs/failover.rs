//! Crashes the coordinator at every point of a job. A standby must take over and produce the same
//! output, without rerunning a committed reduce.

use std::{
    collections::VecDeque,
    future::Future,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use fs::InodeNo;
use mapreduce::{Cluster, DirEntry, Error, Files, JobSpec, Stat, Watch, WorkerAddress, run};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use world::testing::virtual_time;

use super::{
    election::MemoryElection,
    harness::{self, Counts, Workers, check, submission, until},
    memory::{FaultyFiles, MemoryFiles},
};

/// The file system of a coordinator that crashes in its n-th call, before or after the call takes
/// effect. The crash rolls back all writes and namespace changes that are not durable.
struct CrashingFiles {
    files: Arc<MemoryFiles>,
    calls_left: AtomicI64,
    after: bool,
    dead: AtomicBool,
    died: Semaphore,
    unsynced: Mutex<VecDeque<UnsyncedChange>>,
}

/// A change that is not durable yet.
enum UnsyncedChange {
    Made { path: String },
    Removed { path: String, ino: InodeNo },
    Moved { from: String, to: String },
    Written { ino: InodeNo, offset: u64 },
}

impl CrashingFiles {
    fn new(files: &Arc<MemoryFiles>, calls: i64, after: bool) -> Arc<Self> {
        let (files, died) = (files.clone(), Semaphore::new(0));
        let (dead, unsynced) = (false.into(), Mutex::default());
        Arc::new(Self { files, calls_left: calls.into(), after, dead, died, unsynced })
    }

    /// Rolls back the changes that are not durable.
    async fn roll_back(&self) {
        let unsynced = std::mem::take(&mut *self.unsynced.lock());
        for change in unsynced.into_iter().rev() {
            match change {
                UnsyncedChange::Made { path } => self.files.remove(&path).await.unwrap(),
                UnsyncedChange::Removed { path, ino } => self.files.name(&path, ino),
                UnsyncedChange::Moved { from, to } => self.files.rename(&to, &from).await.unwrap(),
                UnsyncedChange::Written { ino, offset } => self.files.cut(ino, offset),
            }
        }
    }

    /// Runs a call that makes all earlier changes durable.
    async fn syncing<T>(&self, work: impl Future<Output = T> + Send) -> T {
        let synced = self.unsynced.lock().len();
        let work = async {
            let done = work.await;
            let mut unsynced = self.unsynced.lock();
            let synced = synced.min(unsynced.len());
            unsynced.drain(..synced);
            drop(unsynced);
            done
        };
        self.call(work).await
    }

    /// Runs a call that makes `change`.
    async fn changing<T>(
        &self,
        change: Option<UnsyncedChange>,
        work: impl Future<Output = Result<T, fs::Error>> + Send,
    ) -> Result<T, fs::Error> {
        let work = async {
            let done = work.await;
            if done.is_ok() {
                self.unsynced.lock().extend(change);
            }
            done
        };
        self.call(work).await
    }

    /// The change that creating `path` makes, if the path does not exist.
    fn made(&self, path: &str) -> Option<UnsyncedChange> {
        let is_new = self.files.lookup(path).is_none();
        is_new.then(|| UnsyncedChange::Made { path: path.to_owned() })
    }

    async fn call<T>(&self, work: impl Future<Output = T> + Send) -> T {
        let calls_left = self.calls_left.fetch_sub(1, Ordering::SeqCst);
        if calls_left < 1 || (calls_left == 1 && !self.after) {
            self.die().await;
        }
        let done = work.await;
        if calls_left == 1 {
            self.die().await;
        }
        done
    }

    async fn die(&self) {
        if !self.dead.swap(true, Ordering::SeqCst) {
            self.roll_back().await;
        }
        self.died.add_permits(1);
        std::future::pending::<()>().await;
    }

    async fn died(&self) {
        self.died.acquire().await.unwrap().forget();
    }
}

#[async_trait]
impl Files for CrashingFiles {
    async fn stat(&self, path: &str) -> Result<Option<Stat>, fs::Error> {
        self.call(self.files.stat(path)).await
    }
    async fn list(&self, directory: InodeNo) -> Result<Vec<DirEntry>, fs::Error> {
        self.call(self.files.list(directory)).await
    }
    async fn read(&self, ino: InodeNo, offset: u64, length: u64) -> Result<Vec<Bytes>, fs::Error> {
        self.call(self.files.read(ino, offset, length)).await
    }
    async fn make_directories(&self, path: &str) -> Result<(), fs::Error> {
        // One directory at a time, like a real file system.
        for (end, _) in path.match_indices('/').skip(1).chain([(path.len(), "")]) {
            let part = &path[..end];
            if let Some(change) = self.made(part) {
                self.changing(Some(change), self.files.make_directories(part)).await?;
            }
        }
        Ok(())
    }
    async fn create(&self, path: &str) -> Result<InodeNo, fs::Error> {
        self.changing(self.made(path), self.files.create(path)).await
    }
    async fn write(&self, ino: InodeNo, offset: u64, data: Bytes) -> Result<(), fs::Error> {
        let change = Some(UnsyncedChange::Written { ino, offset });
        self.changing(change, self.files.write(ino, offset, data)).await
    }
    async fn sync(&self, ino: InodeNo) -> Result<(), fs::Error> {
        self.syncing(self.files.sync(ino)).await
    }
    async fn finish(&self, ino: InodeNo) -> Result<(), fs::Error> {
        self.syncing(self.files.finish(ino)).await
    }
    async fn rename(&self, from: &str, to: &str) -> Result<(), fs::Error> {
        let change = UnsyncedChange::Moved { from: from.to_owned(), to: to.to_owned() };
        self.changing(Some(change), self.files.rename(from, to)).await
    }
    async fn remove(&self, path: &str) -> Result<(), fs::Error> {
        // One entry at a time, like a real file system.
        let below = self.files.below(path).into_iter().rev().map(|name| format!("{path}/{name}"));
        for path in below.chain([path.to_owned()]) {
            let ino = self.files.lookup(&path);
            let change = ino.map(|ino| UnsyncedChange::Removed { path: path.clone(), ino });
            self.changing(change, self.files.remove(&path)).await?;
        }
        Ok(())
    }
    async fn settle(&self) -> Result<(), fs::Error> {
        self.syncing(self.files.settle()).await
    }
}

/// The session of the submitting process.
const CLIENT: u64 = 0;

pub(crate) fn input(files: &MemoryFiles) -> Counts {
    let mut counts = Counts::new();
    for number in 0..6 {
        let content = harness::text(number, 3000);
        harness::count(&mut counts, &content);
        files.put(&format!("/in/{number}"), &content);
    }
    counts
}

pub(crate) fn spec() -> JobSpec {
    JobSpec { split_bytes: 6000, ..harness::spec("/out") }
}

/// Two workers that can act as standbys.
async fn cluster(files: &Arc<MemoryFiles>, election: &Arc<MemoryElection>) -> Workers {
    let mut workers = Workers::new();
    for session in 1..=2 {
        workers.ballots = Some(election.for_session(&workers.world, session));
        workers.add(files.clone(), 64 << 20).await;
    }
    workers
}

/// Whether the output is complete and all temporary files are gone.
pub(crate) fn is_over(files: &MemoryFiles) -> bool {
    files.get("/out/_SUCCESS").is_some() && leftovers(files).is_empty()
}

/// The files that only a running job needs.
pub(crate) fn leftovers(files: &MemoryFiles) -> Vec<String> {
    let mut names = files.below("");
    let prefixes = ["_job-", "out/_journal", "out/_temporary"];
    names.retain(|name| prefixes.iter().any(|left| name.starts_with(left)));
    names
}

/// Asserts that no reduce attempt started writing after its part was committed.
pub(crate) fn check_once(files: &MemoryFiles) {
    let log = files.log();
    for part in 0..3 {
        let lookup = |line: &String| {
            line.starts_with("rename") && line.ends_with(&format!("/part-{part:05}"))
        };
        let lookup = log.iter().position(lookup).unwrap();
        let begun = format!("/part-{part:05}-");
        let begins =
            |line: &&String| line.starts_with("create /out/_temporary/") && line.contains(&begun);
        let again = log[lookup..].iter().find(begins);
        assert_eq!(again, None, "a finished reduce ran again");
    }
}

/// Runs the job and crashes the coordinator in call `point`. Returns false if the coordinator made
/// fewer calls.
async fn run_with_crash(point: i64, after: bool) -> bool {
    let files = Arc::new(MemoryFiles::new());
    let expected = input(&files);
    let election = Arc::new(MemoryElection::default());
    let workers = cluster(&files, &election).await;
    let crashing = CrashingFiles::new(&files, point, after);
    let coordinator = Cluster {
        files: crashing.clone(),
        peers: workers.peers.clone(),
        ballots: Some(election.for_session(&workers.world, CLIENT)),
    };
    let (places, watch) = (workers.places(), Watch::default());
    let done = tokio::select! {
        biased;
        // Dropping the future stops the coordinator's tasks, like a process crash.
        () = crashing.died() => None,
        done = run(&workers.world, &coordinator, &places, submission(spec()), &watch) => Some(done),
    };
    let lost = done.is_none();
    if let Some(done) = done {
        done.unwrap();
        crashing.roll_back().await;
        assert_eq!(
            leftovers(&files),
            [""; 0],
            "the job reported success before its cleanup was durable"
        );
    }
    election.end(CLIENT);
    if files.lookup("/out").is_none() {
        // The output was never visible, and the staging directory must be cleaned up.
        assert!(lost);
        until(&workers.world, || election.candidates() == 0).await;
        assert_eq!(files.below("").iter().find(|name| !name.starts_with("in")), None);
        return true;
    }
    until(&workers.world, || is_over(&files)).await;
    check(&files, "/out", &expected, 3);
    check_once(&files);
    until(&workers.world, || election.candidates() == 0).await;
    lost
}

#[virtual_time(threads)]
#[test]
async fn failover_at_every_file_call() {
    // Alternate between crashing before and after the call. The soak test does both.
    let both = std::env::var_os("PLUMERIA_CASES").is_some();
    let mut points = 0;
    loop {
        points += 1;
        let lost = run_with_crash(points, points % 2 == 0).await;
        if both {
            run_with_crash(points, points % 2 != 0).await;
        }
        if !lost {
            break;
        }
    }
    assert!(points > 30, "{points} points");
}

#[virtual_time(threads)]
#[test]
async fn deposed_coordinator_stops() {
    let files = Arc::new(MemoryFiles::new());
    let expected = input(&files);
    let election = Arc::new(MemoryElection::default());
    let mut workers = Workers::new();
    // Input reads block, so the job keeps running as long as the test needs.
    let waiting = Arc::new(FaultyFiles { stop_after: 0, ..FaultyFiles::new(&files) });
    workers.ballots = Some(election.for_session(&workers.world, 1));
    workers.add(waiting.clone(), 64 << 20).await;
    let coordinator = Cluster {
        files: files.clone(),
        peers: workers.peers.clone(),
        ballots: Some(election.for_session(&workers.world, CLIENT)),
    };
    let (places, watch): (Vec<WorkerAddress>, _) = (workers.places(), Watch::default());
    let job = run(&workers.world, &coordinator, &places, submission(spec()), &watch);
    let expire_session = async {
        until(&workers.world, || waiting.reads.load(Ordering::SeqCst) > 0).await;
        election.end(CLIENT);
    };
    let both = async { tokio::join!(job, expire_session) };
    let deadline = workers.world.clock.now() + Duration::from_secs(20);
    let (done, ()) =
        workers.world.until(deadline, both).await.expect("the deposed coordinator kept running");
    let error = done.unwrap_err();
    assert!(matches!(error, Error::Deposed), "{error}");
    waiting.gate.add_permits(1000);
    until(&workers.world, || is_over(&files)).await;
    check(&files, "/out", &expected, 3);
}
