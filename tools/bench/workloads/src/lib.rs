//! The workloads of `plumeria bench`. Each ends after a fixed amount of work, or when its share of
//! the time is over.
#![expect(clippy::disallowed_methods, reason = "a benchmark reads real clocks and real files")]

use std::{
    fs::{self, File},
    io::{self, Write as _},
    os::unix::fs::FileExt as _,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use rustix::fs::{Advice, fadvise, statvfs};

const LARGE_IO: usize = 1 << 20;
const SMALL_IO: usize = 4096;
/// The most operations of a workload on small files or blocks.
const MAX_OPERATIONS: u64 = 20_000;
/// The large file is synced after this many writes. That keeps the last sync within the time.
const WRITES_PER_SYNC: u64 = 256;
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// One row of the report.
pub struct Workload {
    /// The name in JSON output.
    pub key: &'static str,
    /// The name in a table.
    pub title: &'static str,
    /// The share of the total time, in percent.
    percent: u32,
    run: fn(&mut Bench) -> io::Result<Measurement>,
}

/// All workloads, in the order in which they run.
pub const WORKLOADS: [Workload; 8] = [
    Workload { key: "write", title: "write a large file, fsync", percent: 25, run: Bench::write },
    Workload { key: "read", title: "read it", percent: 15, run: Bench::read },
    Workload {
        key: "random_read",
        title: "read 4 KiB at random",
        percent: 10,
        run: Bench::read_at_random,
    },
    Workload { key: "append_fsync", title: "append 4 KiB, fsync", percent: 10, run: Bench::append },
    Workload { key: "create", title: "create files of 4 KiB", percent: 15, run: Bench::create },
    Workload { key: "stat", title: "stat them", percent: 5, run: Bench::stat },
    Workload { key: "read_small", title: "read them", percent: 5, run: Bench::read_small },
    Workload { key: "delete", title: "delete them", percent: 15, run: Bench::delete },
];

/// The result of one workload.
#[derive(Default)]
pub struct Measurement {
    /// The number of timed calls.
    pub operations: u64,
    /// Zero unless the workload is measured by its throughput.
    pub bytes: u64,
    /// The time of all calls.
    pub elapsed: Duration,
    /// Sorted once the workload has ended.
    latencies: Vec<Duration>,
}

impl Measurement {
    /// A quantile of the latencies, in seconds.
    pub fn quantile(&self, quantile: f64) -> Option<f64> {
        let index = (self.latencies.len().checked_sub(1)? as f64 * quantile).round() as usize;
        Some(self.latencies[index].as_secs_f64())
    }
}

/// Receives the current workload's title, its result so far, and the part of the run's time that is used.
pub type Progress = Box<dyn Fn(&'static str, &Measurement, Duration) + Send>;

/// One run, in a directory of its own.
pub struct Bench {
    /// Ends the run early.
    pub stop: Arc<AtomicBool>,
    dir: PathBuf,
    duration: Duration,
    progress: Progress,
    /// The title of the current workload.
    title: &'static str,
    /// The time limit of the current workload, and the sum of those before it.
    budget: Duration,
    spent: Duration,
    /// The size of the large file in units of [`LARGE_IO`]: first the goal, then what was written.
    large_blocks: u64,
    small_files: u64,
}

impl Bench {
    /// Prepares a run in the empty directory `dir`, with a large file of at most `size` bytes.
    pub fn new(dir: PathBuf, size: u64, duration: Duration, progress: Progress) -> Self {
        Self {
            stop: Arc::default(),
            dir,
            duration,
            progress,
            title: "",
            budget: Duration::ZERO,
            spent: Duration::ZERO,
            large_blocks: size / LARGE_IO as u64,
            small_files: 0,
        }
    }

    /// Runs all workloads, and deletes the directory.
    pub fn run_and_clean_up(mut self) -> io::Result<Vec<Measurement>> {
        let run = |workload: &Workload| {
            self.spent +=
                std::mem::replace(&mut self.budget, self.duration / 100 * workload.percent);
            self.title = workload.title;
            (workload.run)(&mut self)
        };
        let results: io::Result<_> = WORKLOADS.iter().map(run).collect();
        let removed = fs::remove_dir_all(&self.dir);
        results.and_then(|results| removed.map(|()| results))
    }

    /// Calls `step` with 0, 1 and so on, at least once and at most `limit` times.
    fn repeat(
        &self,
        limit: u64,
        bytes_per_step: usize,
        mut step: impl FnMut(u64) -> io::Result<()>,
    ) -> io::Result<Measurement> {
        let mut result = Measurement::default();
        let started = Instant::now();
        let mut shown = Duration::ZERO;
        while result.operations == 0 || (result.operations < limit && result.elapsed < self.budget)
        {
            if self.stop.load(Ordering::Relaxed) {
                return Err(io::ErrorKind::Interrupted.into());
            }
            let before = Instant::now();
            step(result.operations)?;
            result.latencies.push(before.elapsed());
            result.operations += 1;
            result.elapsed = started.elapsed();
            result.bytes += bytes_per_step as u64;
            if result.operations == 1 || result.elapsed >= shown + PROGRESS_INTERVAL {
                shown = result.elapsed;
                (self.progress)(self.title, &result, self.spent + shown.min(self.budget));
            }
        }
        result.latencies.sort_unstable();
        Ok(result)
    }

    fn write(&mut self) -> io::Result<Measurement> {
        let space = statvfs(&self.dir)?;
        let half_of_free = space.f_bavail.saturating_mul(space.f_frsize) / 2 / LARGE_IO as u64;
        // The data has no pattern, so that a compressing file system gains nothing.
        let mut block: Vec<u8> =
            (0..LARGE_IO as u64 / 8).flat_map(|n| mix(n).to_le_bytes()).collect();
        let mut file = File::create_new(self.dir.join("large"))?;
        let mut result = self.repeat(self.large_blocks.min(half_of_free), LARGE_IO, |number| {
            block[..8].copy_from_slice(&number.to_le_bytes());
            file.write_all(&block)?;
            if (number + 1).is_multiple_of(WRITES_PER_SYNC) { file.sync_all() } else { Ok(()) }
        })?;
        let started = Instant::now();
        file.sync_all()?;
        result.elapsed += started.elapsed();
        self.large_blocks = result.operations;
        Ok(result)
    }

    /// Opens the large file, and drops it from the kernel's cache.
    fn open_large(&self, advice: Advice) -> io::Result<File> {
        let file = File::open(self.dir.join("large"))?;
        fadvise(&file, 0, None, Advice::DontNeed)?;
        fadvise(&file, 0, None, advice)?;
        Ok(file)
    }

    fn read(&mut self) -> io::Result<Measurement> {
        let (file, mut block) = (self.open_large(Advice::Sequential)?, vec![0; LARGE_IO]);
        self.repeat(self.large_blocks, LARGE_IO, |number| {
            file.read_exact_at(&mut block, number * LARGE_IO as u64)?;
            if block[..8] == number.to_le_bytes() {
                return Ok(());
            }
            Err(io::Error::other(format!("MiB {number} of the file differs from what was written")))
        })
    }

    fn read_at_random(&mut self) -> io::Result<Measurement> {
        let (file, mut block) = (self.open_large(Advice::Random)?, [0; SMALL_IO]);
        let blocks = self.large_blocks * (LARGE_IO / SMALL_IO) as u64;
        self.repeat(MAX_OPERATIONS.min(blocks / 4), 0, |number| {
            file.read_exact_at(&mut block, mix(number) % blocks * SMALL_IO as u64)
        })
    }

    fn append(&mut self) -> io::Result<Measurement> {
        fs::remove_file(self.dir.join("large"))?;
        let mut file = File::options().append(true).create_new(true).open(self.dir.join("log"))?;
        self.repeat(MAX_OPERATIONS, 0, |_| {
            file.write_all(&[1; SMALL_IO]).and_then(|()| file.sync_all())
        })
    }

    fn small_file(&self, number: u64) -> PathBuf {
        self.dir.join(format!("file-{number}"))
    }

    fn create(&mut self) -> io::Result<Measurement> {
        let result =
            self.repeat(MAX_OPERATIONS, 0, |n| fs::write(self.small_file(n), [1; SMALL_IO]))?;
        self.small_files = result.operations;
        Ok(result)
    }

    fn stat(&mut self) -> io::Result<Measurement> {
        self.repeat(self.small_files, 0, |number| fs::metadata(self.small_file(number)).map(drop))
    }

    fn read_small(&mut self) -> io::Result<Measurement> {
        self.repeat(self.small_files, 0, |number| fs::read(self.small_file(number)).map(drop))
    }

    fn delete(&mut self) -> io::Result<Measurement> {
        self.repeat(self.small_files, 0, |number| fs::remove_file(self.small_file(number)))
    }
}

/// Maps consecutive numbers to unrelated ones.
fn mix(number: u64) -> u64 {
    use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
    BuildHasherDefault::<DefaultHasher>::default().hash_one(number)
}
