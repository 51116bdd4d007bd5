//! What the machine does by itself, and what this process uses of it: the measures beside which numbers stand.

use std::{
    fs,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};

/// A scratch directory that is gone afterwards.
pub(crate) struct Scratch(pub(crate) PathBuf);

impl Scratch {
    pub(crate) fn new(beside: &Path) -> Result<Self> {
        let dir = beside.join(format!("plumeria-bench.{}", std::process::id()));
        fs::create_dir_all(&dir).with_context(|| format!("make {}", dir.display()))?;
        Ok(Self(dir))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// One thread that appends and syncs, as the log does: into zeroed space, 64 bytes at a time.
pub(crate) fn append_stream(path: &Path, time: Duration) -> Result<f64> {
    let file = fs::File::options().write(true).create_new(true).open(path)?;
    let size = 4 << 20;
    file.write_all_at(&vec![0; size as usize], 0)?;
    file.sync_all()?;
    let record = [7; 64];
    let (begun, mut count) = (Instant::now(), 0_u64);
    while begun.elapsed() < time {
        file.write_all_at(&record, count * 64 % size)?;
        file.sync_data()?;
        count += 1;
    }
    Ok(count as f64 / begun.elapsed().as_secs_f64())
}

/// MB a second at which one thread writes a new file of so many MiB in order, and syncs it.
pub(crate) fn written(path: &Path, mib: u64) -> Result<f64> {
    let piece = vec![0x5a; 1 << 20];
    let begun = Instant::now();
    let file = fs::File::create(path)?;
    for at in 0..mib {
        file.write_all_at(&piece, at << 20)?;
    }
    file.sync_data()?;
    Ok((mib << 20) as f64 / 1e6 / begun.elapsed().as_secs_f64())
}

/// Bytes of a file that small writes are spread over.
const SIZE: u64 = 64 << 20;

/// How long each of so many threads takes each time to write 4 KiB into a file of its own that has its space, and to sync it.
pub(crate) fn synced_writes(path: &Path, threads: u32, time: Duration) -> Result<Vec<Duration>> {
    let paths: Vec<PathBuf> =
        (0..threads).map(|number| path.with_extension(number.to_string())).collect();
    for path in paths.iter().filter(|path| !path.exists()) {
        written(path, SIZE >> 20)?;
    }
    std::thread::scope(|scope| {
        let all: Vec<_> =
            paths.iter().map(|path| scope.spawn(|| write_and_sync(path, time))).collect();
        let times = all.into_iter().map(|one| one.join().ok().context("a writer ended badly")?);
        Ok(times.collect::<Result<Vec<_>>>()?.concat())
    })
}

fn write_and_sync(path: &Path, time: Duration) -> Result<Vec<Duration>> {
    let file = fs::File::options().write(true).open(path)?;
    let (begun, mut times) = (Instant::now(), Vec::new());
    while begun.elapsed() < time {
        let (at, one) = (times.len() as u64 * 17 * 4096 % SIZE, Instant::now());
        file.write_all_at(&[7; 4096], at)?;
        file.sync_data()?;
        times.push(one.elapsed());
    }
    Ok(times)
}

/// The median.
pub(crate) fn middle(times: Vec<Duration>) -> Duration {
    part(times, 50)
}

/// The time that so many percent stay below; none if there are no times.
pub(crate) fn part(mut times: Vec<Duration>, percent: usize) -> Duration {
    times.sort_unstable();
    times.get(times.len() * percent / 100).copied().unwrap_or_default()
}

/// Memory of this process, in bytes.
pub(crate) fn resident() -> Result<u64> {
    memory("self", "VmRSS:")
}

/// Memory of a process, in bytes.
pub(crate) fn resident_of(pid: u32) -> Result<u64> {
    memory(&pid.to_string(), "VmRSS:")
}

/// The most memory that a process had at any time, in bytes.
pub(crate) fn peak_of(pid: u32) -> Result<u64> {
    memory(&pid.to_string(), "VmHWM:")
}

fn memory(process: &str, what: &'static str) -> Result<u64> {
    let status = fs::read_to_string(format!("/proc/{process}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix(what));
    let kib: u64 = line.and_then(|line| line.split_whitespace().next()).context(what)?.parse()?;
    Ok(kib << 10)
}

/// Processor time of this process.
pub(crate) fn used() -> Result<Duration> {
    time_of("self")
}

/// Processor time of a process.
pub(crate) fn used_by(pid: u32) -> Result<Duration> {
    time_of(&pid.to_string())
}

fn time_of(process: &str) -> Result<Duration> {
    let stat = fs::read_to_string(format!("/proc/{process}/stat"))?;
    let (_, rest) = stat.rsplit_once(") ").context("stat")?;
    let fields: Vec<&str> = rest.split_whitespace().collect();
    let ticks: u64 = fields[11].parse::<u64>()? + fields[12].parse::<u64>()?;
    Ok(Duration::from_millis(ticks * 1000 / rustix::param::clock_ticks_per_second()))
}

/// Processor time that was spent on this machine since it started, by anybody.
pub(crate) fn machine_used() -> Result<Duration> {
    let stat = fs::read_to_string("/proc/stat")?;
    // The first line sums all processors: user, nice, system, idle, waiting for disks, interrupts.
    let all: Vec<u64> =
        stat.lines().next().context("stat")?.split_whitespace().flat_map(str::parse).collect();
    let busy = all.iter().take(7).sum::<u64>() - all[3] - all[4];
    Ok(Duration::from_millis(busy * 1000 / rustix::param::clock_ticks_per_second()))
}
