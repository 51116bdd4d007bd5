//! A worker's per-job local state. Each map's output is one file with a partition index, kept until
//! the job is over. Map output can be recomputed, so it is never synced.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use world::{File, OpenMode, Time, World};

use super::monitor::AttemptMonitor;
use crate::{
    bug::Bug,
    data::{
        files::User,
        shuffle::run::{Packer, Segment},
    },
    error::Error,
    proto::{Attempt, JobRow, Log},
    protocol::history,
};

/// A job's state is dropped after this long without a message about the job.
const JOB_IDLE_TIMEOUT: Duration = Duration::from_secs(900);
const MAP_OUTPUT_PREFIX: &str = "plumeria-map-";
/// Maximum number of logs per job that one worker saves to the history.
const MAX_SAVED_LOGS: u32 = 200;
const JOB_DIR_PREFIX: &str = "plumeria-job-";
/// An environment variable that identifies the processes of streaming programs.
const ATTEMPT_ENV_VAR: &str = "mapreduce_task_attempt_id";

/// A run on the local disk, such as a map's output or a spill. The file is deleted on drop.
pub(crate) struct Output {
    file: Arc<dyn File>,
    path: PathBuf,
    world: World,
    /// Offset and length of each partition.
    pub(crate) index: Vec<(u64, u64)>,
}

impl Output {
    pub(crate) fn segment(&self, partition: usize) -> Segment {
        let (offset, length) = self.index.get(partition).copied().unwrap_or_default();
        Segment::File { file: self.file.clone(), offset, length }
    }

    pub(crate) fn read(&self, partition: u32, offset: u64, length: u64) -> Result<Vec<u8>, Error> {
        let (begin, whole) = self.index.get(partition as usize).copied().unwrap_or_default();
        let length = length.min(whole.saturating_sub(offset));
        let mut bytes = vec![0; length as usize];
        self.file
            .read_exact_at(&mut bytes, begin + offset)
            .map_err(|error| Error::disk(format!("reading {}", self.path.display()), error))?;
        Ok(bytes)
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        // A command that exits removes the whole scratch directory first.
        if let Err(error) = self.world.disk.remove(&self.path)
            && error.kind() != std::io::ErrorKind::NotFound
        {
            tracing::warn!(path = %self.path.display(), %error, "cannot remove a map output file");
        }
    }
}

/// Writes an [`Output`] one partition at a time.
pub(crate) struct Writer {
    output: Output,
    packer: Packer,
    written: u64,
    /// Offset at which the current partition starts.
    partition_start: u64,
}

impl Writer {
    /// Appends a record to the current partition.
    pub(crate) fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        self.packer.put(key, value);
        if self.packer.packed().len() >= 1 << 20 { self.flush() } else { Ok(()) }
    }

    /// Appends already encoded blocks, such as fetched map output.
    pub(crate) fn append(&mut self, blocks: &[u8]) -> Result<(), Error> {
        self.packer.packed().extend_from_slice(blocks);
        if self.packer.packed().len() >= 1 << 20 { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<(), Error> {
        let packed = self.packer.packed();
        self.output.file.write_all_at(packed, self.written).map_err(|error| {
            Error::disk(format!("writing {}", self.output.path.display()), error)
        })?;
        self.written += packed.len() as u64;
        packed.clear();
        Ok(())
    }

    /// Completes the current partition.
    pub(crate) fn end_partition(&mut self) {
        self.packer.end_block();
        let end = self.written + self.packer.packed().len() as u64;
        self.output.index.push((self.partition_start, end - self.partition_start));
        self.partition_start = end;
    }

    pub(crate) fn finish(mut self) -> Result<Output, Error> {
        self.flush()?;
        Ok(self.output)
    }
}

/// The local state of one job.
pub(crate) struct JobStore {
    /// Set once the job's shipped files have been copied to its directory.
    pub(crate) shipped: tokio::sync::OnceCell<()>,
    /// The job's user. Only a secured worker sets it.
    pub(crate) user: OnceLock<User>,
    /// Finished map outputs, by map and attempt.
    outputs: Mutex<BTreeMap<(u32, u32), Arc<Output>>>,
    /// Running attempts, by (is reduce, task number, attempt). Finished attempts fail to upgrade.
    running: Mutex<BTreeMap<(bool, u32, u32), Weak<AttemptMonitor>>>,
    last_heard: Mutex<Time>,
    /// The latest job status from the coordinator, as JSON.
    view: Mutex<Vec<u8>>,
    killed: AtomicBool,
    /// Number of logs saved to the history.
    saved_logs: AtomicU32,
    /// The newest coordinator term seen.
    term: Mutex<u64>,
}

impl JobStore {
    /// Whether to accept requests from `term`. A newer term replaces the current one and cancels
    /// all running attempts.
    pub(crate) fn admit(&self, term: u64) -> bool {
        let mut newest = self.term.lock();
        if term > *newest {
            *newest = term;
            self.cancel();
        }
        term == *newest || Bug::DeposedObeyed.is_enabled()
    }

    /// The newest coordinator term seen.
    pub(crate) fn term(&self) -> u64 {
        *self.term.lock()
    }

    /// Registers a new attempt and returns its monitor.
    pub(crate) fn begin(&self, attempt: (bool, u32, u32)) -> Arc<AttemptMonitor> {
        let monitor = Arc::new(AttemptMonitor::default());
        let mut running = self.running.lock();
        running.retain(|_, monitor| monitor.strong_count() > 0);
        running.insert(attempt, Arc::downgrade(&monitor));
        monitor
    }

    /// The monitor of a running attempt.
    pub(crate) fn monitor(&self, attempt: (bool, u32, u32)) -> Option<Arc<AttemptMonitor>> {
        self.running.lock().get(&attempt).and_then(Weak::upgrade)
    }

    /// Progress reports for the running attempts.
    pub(crate) fn attempts(&self) -> Vec<Attempt> {
        let running = self.running.lock();
        let row =
            |((reduce, number, attempt), monitor): (&(bool, u32, u32), &Weak<AttemptMonitor>)| {
                let monitor = monitor.upgrade()?;
                Some(Attempt {
                    reduce: *reduce,
                    number: *number,
                    attempt: *attempt,
                    read: monitor.read.load(Ordering::Relaxed),
                    all: monitor.total.load(Ordering::Relaxed),
                    status: monitor.status(),
                    counters: Some((&monitor.live_counters(!reduce)).into()),
                    slot: monitor.slot_state().into(),
                })
            };
        running.iter().filter_map(row).collect()
    }

    /// Caches the job status sent by the coordinator.
    pub(crate) fn set_status(&self, view: Vec<u8>) {
        *self.view.lock() = view;
    }

    pub(crate) fn is_killed(&self) -> bool {
        self.killed.load(Ordering::Relaxed)
    }

    /// Cancels all running attempts.
    fn cancel(&self) {
        self.running.lock().values().filter_map(Weak::upgrade).for_each(|monitor| monitor.cancel());
    }

    pub(crate) fn add(&self, map: u32, attempt: u32, output: Output) {
        self.outputs.lock().insert((map, attempt), Arc::new(output));
    }

    pub(crate) fn get(&self, map: u32, attempt: u32) -> Option<Arc<Output>> {
        self.outputs.lock().get(&(map, attempt)).cloned()
    }
}

/// Whether `name` starts with `prefix` and a job ID.
fn is_named_after_job(name: &str, prefix: &str) -> bool {
    let id = name.strip_prefix(prefix).and_then(|rest| rest.split('-').next());
    id.is_some_and(|id| id.len() == 16 && u64::from_str_radix(id, 16).is_ok())
}

/// The local state of all jobs on a worker.
pub(crate) struct Store {
    world: World,
    /// The directory for map output.
    dir: PathBuf,
    /// The parent of the job directories. May be the same as `dir`.
    task_dir: PathBuf,
    jobs: Mutex<BTreeMap<u64, Arc<JobStore>>>,
    number: AtomicU64,
}

impl Store {
    /// Takes over both directories and removes the files that an earlier worker left there.
    pub(crate) fn open(world: &World, dir: &Path, task_dir: &Path) -> Result<Self, Error> {
        let failed = |error| Error::disk(format!("preparing {}", dir.display()), error);
        world.disk.create_dir_all(dir).map_err(failed)?;
        let mut leftovers = world.disk.list(dir).map_err(failed)?;
        if task_dir != dir {
            let failed = |error| Error::disk(format!("listing {}", task_dir.display()), error);
            leftovers.extend(world.disk.list(task_dir).map_err(failed)?);
        }
        for path in leftovers {
            let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
            if is_named_after_job(name, MAP_OUTPUT_PREFIX) {
                world.disk.remove(&path).map_err(failed)?;
            } else if is_named_after_job(name, JOB_DIR_PREFIX) {
                // A worker that was killed may have left its programs running.
                world.tasks.kill_orphans(&path, ATTEMPT_ENV_VAR).map_err(failed)?;
                world.disk.remove_all(&path).map_err(failed)?;
            }
        }
        let (jobs, number) = (Mutex::default(), AtomicU64::new(0));
        Ok(Self {
            world: world.clone(),
            dir: dir.to_owned(),
            task_dir: task_dir.to_owned(),
            jobs,
            number,
        })
    }

    pub(crate) fn writer(&self, job: u64, compress: bool) -> Result<Writer, Error> {
        let number = self.number.fetch_add(1, Ordering::Relaxed);
        let path = self.dir.join(format!("{MAP_OUTPUT_PREFIX}{job:016x}-{number}"));
        let file = self
            .world
            .disk
            .open(&path, OpenMode::CreateNew)
            .map_err(|error| Error::disk(format!("creating {}", path.display()), error))?;
        let output = Output { file, path, world: self.world.clone(), index: Vec::new() };
        Ok(Writer { output, packer: Packer::new(compress), written: 0, partition_start: 0 })
    }

    /// Returns or creates a job's state, and drops the state of expired jobs.
    pub(crate) fn job(&self, job: u64) -> Arc<JobStore> {
        let now = self.world.clock.now();
        let mut jobs = self.jobs.lock();
        let has_expired =
            |_: &u64, it: &mut Arc<JobStore>| now.since(*it.last_heard.lock()) >= JOB_IDLE_TIMEOUT;
        // Under the lock, so that a job which returns does not use its directory meanwhile.
        jobs.extract_if(.., has_expired).for_each(|(job, state)| self.clean_up(job, &state));
        let state = jobs.entry(job).or_insert_with(|| {
            Arc::new(JobStore {
                shipped: tokio::sync::OnceCell::new(),
                user: OnceLock::new(),
                outputs: Mutex::default(),
                running: Mutex::default(),
                last_heard: Mutex::new(now),
                view: Mutex::default(),
                killed: AtomicBool::new(false),
                saved_logs: AtomicU32::new(0),
                term: Mutex::default(),
            })
        });
        *state.last_heard.lock() = now;
        state.clone()
    }

    /// The user to whom a running job is bound.
    pub(crate) fn user(&self, job: u64) -> Option<User> {
        self.jobs.lock().get(&job)?.user.get().cloned()
    }

    /// The directory for a job's shipped files, working directories and logs.
    pub(crate) fn job_dir(&self, job: u64) -> PathBuf {
        self.task_dir.join(format!("{JOB_DIR_PREFIX}{job:016x}"))
    }

    /// Cancels a finished job's attempts and deletes its local state.
    pub(crate) fn end(&self, job: u64) {
        let Some(state) = self.jobs.lock().remove(&job) else { return };
        self.clean_up(job, &state);
    }

    fn clean_up(&self, job: u64, state: &JobStore) {
        state.cancel();
        let job_dir = self.job_dir(job);
        if self.world.disk.exists(&job_dir)
            && let Err(error) = self.world.disk.remove_all(&job_dir)
        {
            tracing::warn!(job_dir = %job_dir.display(), %error, "cannot remove the job's local directory");
        }
    }

    /// Whether no job needs the stored state.
    pub(crate) fn is_idle(&self) -> bool {
        let now = self.world.clock.now();
        self.jobs
            .lock()
            .values()
            .all(|state| now.since(*state.last_heard.lock()) >= JOB_IDLE_TIMEOUT)
    }

    /// Lists the running jobs.
    pub(crate) fn rows(&self) -> Vec<JobRow> {
        let now = self.world.clock.now();
        let jobs = self.jobs.lock();
        let row = |(job, state): (&u64, &Arc<JobStore>)| JobRow {
            job: *job,
            view: state.view.lock().clone(),
            over: false,
            age_ms: now.since(*state.last_heard.lock()).as_millis() as u64,
        };
        jobs.iter().map(row).collect()
    }

    /// Marks a job as killed. Returns whether this worker knows the job.
    pub(crate) fn kill(&self, job: u64) -> bool {
        let jobs = self.jobs.lock();
        let state = jobs.get(&job);
        state.inspect(|state| state.killed.store(true, Ordering::Relaxed)).is_some()
    }

    fn logs_of(&self, job: u64) -> PathBuf {
        self.job_dir(job).join("logs")
    }

    /// The log of a finished attempt, to be saved. `None` if the log is empty or the job has
    /// reached [`MAX_SAVED_LOGS`].
    pub(crate) fn log(&self, job: u64, label: &str) -> Option<Vec<u8>> {
        let known = self.jobs.lock().get(&job).cloned()?;
        let text = self.world.disk.read(&self.logs_of(job).join(label)).ok()?;
        let keep =
            !text.is_empty() && known.saved_logs.fetch_add(1, Ordering::Relaxed) < MAX_SAVED_LOGS;
        keep.then_some(text)
    }

    /// The local logs of a job, each truncated to its tail.
    pub(crate) fn logs(&self, job: u64) -> Result<Vec<Log>, Error> {
        let dir = self.logs_of(job);
        if !self.world.disk.exists(&dir) {
            return Ok(Vec::new());
        }
        let failed = |error| Error::disk(format!("reading the logs in {}", dir.display()), error);
        let mut logs = Vec::new();
        let mut remaining = history::MAX_JOB_LOG_BYTES;
        for path in self.world.disk.list(&dir).map_err(failed)? {
            let text = self.world.disk.read(&path).map_err(failed)?;
            let text = history::tail(&text);
            let text = text[text.len() - text.len().min(remaining)..].to_vec();
            remaining -= text.len();
            let label = path.file_name().map(|name| name.to_string_lossy().into_owned());
            let (label, place) = (label.unwrap_or_default(), String::new());
            logs.push(Log { label, text, place });
        }
        logs.retain(|log| !log.text.is_empty());
        Ok(logs)
    }
}

#[cfg(test)]
mod tests {
    use world::testing::FakeClock;

    use super::*;

    #[tokio::test]
    async fn expired_job_loses_its_directory() {
        let clock = FakeClock::manual(Time::ZERO);
        let dir = tempfile::tempdir().unwrap();
        let world = World { clock: Arc::clone(&clock) as _, ..World::real() };
        let store = Store::open(&world, dir.path(), dir.path()).unwrap();
        for job in 1..=3 {
            store.job(job);
            world.disk.create_dir_all(&store.job_dir(job)).unwrap();
            clock.advance(JOB_IDLE_TIMEOUT / 2);
        }
        assert_eq!([1, 2, 3].map(|job| store.job_dir(job).exists()), [false, true, true]);
    }
}
