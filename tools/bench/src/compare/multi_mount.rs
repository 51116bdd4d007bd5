//! Workloads on several mounts of one cluster: coherence latency, contention and overhead.

use std::{
    fs,
    io::{Read as _, Write as _},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use rustix::fs::{FlockOperation, fcntl_lock, flock};

use super::{Input, single_mount};
use crate::{
    cluster::Cluster,
    measure::{cpu_time_of, join, median, percentile, resident_memory_of, system_cpu_time},
};

/// The number of changes of each kind in the visibility workload, in percent of `--files`.
const CHANGES: u64 = 10;
/// The time limit of a loop of samples. With a cache that expires, one sample can take a second.
const MAX_SAMPLE_TIME: Duration = Duration::from_secs(3);
/// The number of lines in the tail workload, in percent of `--files`.
const LINES: u64 = 30;
/// The writer's pause after each line.
const LINE_INTERVAL: Duration = Duration::from_millis(2);
/// The duration of the counter workload.
const COUNTER_DURATION: Duration = Duration::from_secs(2);
/// How long the idle mount is measured.
const IDLE_DURATION: Duration = Duration::from_secs(10);
/// How long a change may take to become visible before the workload fails.
const VISIBILITY_TIMEOUT: Duration = Duration::from_secs(20);

/// How a writer opens its file. A file that is open for reading too can be mapped, which limits
/// how a mount can share it.
#[derive(Clone, Copy)]
struct AccessMode {
    file_name: &'static str,
    can_read: bool,
}

/// `O_RDWR` and `O_WRONLY`.
const ACCESS_MODES: [AccessMode; 2] = [
    AccessMode { file_name: "read-write", can_read: true },
    AccessMode { file_name: "write-only", can_read: false },
];

impl AccessMode {
    fn create(self, dir: &Path) -> std::io::Result<fs::File> {
        let path = dir.join(self.file_name);
        fs::File::options().read(self.can_read).write(true).create_new(true).open(path)
    }
}

/// Counts up to `count`, but ends after [`MAX_SAMPLE_TIME`].
pub(super) fn samples(count: u64) -> impl Iterator<Item = u64> {
    let started = Instant::now();
    (0..count).take_while(move |number| *number == 0 || started.elapsed() < MAX_SAMPLE_TIME)
}

/// Creates a directory through the first mount.
pub(super) fn directory(cluster: &Cluster, name: &str) -> Result<PathBuf> {
    let dir = cluster.mounted().join(name);
    fs::create_dir(&dir).with_context(|| format!("create {}", dir.display()))?;
    Ok(dir)
}

pub(super) fn messages(input: &Input, cluster: &Cluster, name: &str) -> Result<Vec<f64>> {
    let dir = directory(cluster, name)?;
    let before = cluster.counters()?;
    single_mount::untar(&input.tar, &dir)?;
    let after = cluster.counters()?;
    let requests = after.disk_requests - before.disk_requests;
    Ok(vec![(after.lock_messages - before.lock_messages) as f64, requests as f64])
}

pub(super) fn stat(input: &Input, cluster: &Cluster, name: &str) -> Result<Vec<f64>> {
    let dir = directory(cluster, name)?;
    let rate = |work: &dyn Fn(&Path) -> Result<usize>| {
        let other = cluster.mount("other")?;
        let started = Instant::now();
        let count = work(&other.path.join(name))?;
        ensure!(count == input.files, "{count} of {} files", input.files);
        Ok(count as f64 / started.elapsed().as_secs_f64())
    };
    single_mount::fill(&dir, input.files)?;
    let by_name = |dir: &Path| {
        let exists = |number: &usize| dir.join(format!("file-{number:06}")).metadata().is_ok();
        Ok((0..input.files).filter(exists).count())
    };
    let listed = |dir: &Path| {
        let lines = fs::read_dir(dir)?.map(|line| Ok(line?.metadata()?.len()));
        Ok(lines.collect::<Result<Vec<_>>>()?.len())
    };
    Ok(vec![rate(&by_name)?, rate(&listed)?])
}

/// Polls `path` until it has `content`. Returns the delay, and whether the first read was stale.
pub(super) fn wait_until_visible(path: &Path, content: &[u8]) -> Result<(Duration, bool)> {
    let started = Instant::now();
    let mut stale = false;
    while fs::read(path).ok().as_deref() != Some(content) {
        stale = true;
        ensure!(
            started.elapsed() < VISIBILITY_TIMEOUT,
            "timed out waiting for a change to {}",
            path.display()
        );
    }
    Ok((started.elapsed(), stale))
}

pub(super) fn visible(input: &Input, cluster: &Cluster, name: &str) -> Result<Vec<f64>> {
    let first_path = directory(cluster, name)?;
    let other = cluster.mount("other")?;
    let second_path = other.path.join(name);
    let [read_write, write_only] = ACCESS_MODES.map(|mode| mode.create(&first_path));
    let (read_write, write_only) = (read_write?, write_only?);
    let (mut times, mut stale) = ([const { Vec::new() }; 4], 0);
    for number in samples(input.percent_of_files(CHANGES)) {
        let (new, content) = (format!("new-{number}"), format!("{number:08}"));
        ensure!(!second_path.join(&new).exists(), "{new} already exists");
        fs::write(first_path.join(&new), &content)?;
        let fresh = wait_until_visible(&second_path.join(&new), content.as_bytes())?;
        let overwrite = |file: &fs::File, mode: AccessMode| {
            file.write_all_at(content.as_bytes(), 0)?;
            wait_until_visible(&second_path.join(mode.file_name), content.as_bytes())
        };
        let first = overwrite(&read_write, ACCESS_MODES[0])?;
        let second = overwrite(&write_only, ACCESS_MODES[1])?;
        fs::write(first_path.join("next"), &content)?;
        fs::rename(first_path.join("next"), first_path.join("replaced"))?;
        let replaced = wait_until_visible(&second_path.join("replaced"), content.as_bytes())?;
        for (times, (time, was_stale)) in times.iter_mut().zip([fresh, first, second, replaced]) {
            times.push(time);
            stale += u32::from(was_stale);
        }
    }
    let ms = |time: Duration| time.as_secs_f64() * 1e3;
    let mut results = times.each_ref().map(|times| ms(median(times.clone()))).to_vec();
    results.extend([ms(percentile(times.concat(), 99)), f64::from(stale)]);
    Ok(results)
}

pub(super) fn tail(input: &Input, cluster: &Cluster, name: &str) -> Result<Vec<f64>> {
    let lines = input.percent_of_files(LINES);
    let first_path = directory(cluster, name)?;
    let other = cluster.mount("other")?;
    let follow = |mode: AccessMode| {
        let log = mode.create(&first_path)?;
        follow_log(log, fs::File::open(other.path.join(name).join(mode.file_name))?, lines)
    };
    let (read_write, write_only) = (follow(ACCESS_MODES[0])?, follow(ACCESS_MODES[1])?);
    Ok(vec![read_write.0, write_only.0, (read_write.1 + write_only.1) as f64])
}

/// Appends lines to `log`, and polls `reader` for them. Returns the median delay in milliseconds,
/// and the number of corrupt lines.
fn follow_log(mut log: fs::File, mut reader: fs::File, lines: u64) -> Result<(f64, u64)> {
    let started = Instant::now();
    let write = move || {
        for number in 0..lines {
            let time = started.elapsed().as_nanos();
            // One write per line, like a typical logger.
            log.write_all(format!("{number:08} {time:020} {}\n", "x".repeat(60)).as_bytes())?;
            thread::sleep(LINE_INTERVAL);
        }
        anyhow::Ok(())
    };
    let (mut times, mut corrupt, mut rest) = (Vec::new(), 0, Vec::new());
    let writer = thread::spawn(write);
    while (times.len() as u64) + corrupt < lines {
        ensure!(
            started.elapsed() < VISIBILITY_TIMEOUT + LINE_INTERVAL * lines as u32,
            "timed out waiting for lines"
        );
        if reader.read_to_end(&mut rest)? == 0 {
            thread::sleep(LINE_INTERVAL / 10);
            continue;
        }
        let read_at = started.elapsed();
        let whole = rest.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
        for line in rest.drain(..whole).collect::<Vec<_>>().split_inclusive(|byte| *byte == b'\n') {
            match line_timestamp(line, times.len() as u64 + corrupt) {
                Some(written_at) => times.push(read_at.saturating_sub(written_at)),
                None => corrupt += 1,
            }
        }
    }
    writer.join().map_err(|_| anyhow::anyhow!("the writer thread panicked"))??;
    Ok((median(times).as_secs_f64() * 1e3, corrupt))
}

/// Returns the timestamp of `line` if it is intact and has the expected `number`.
fn line_timestamp(line: &[u8], number: u64) -> Option<Duration> {
    let mut fields = std::str::from_utf8(line).ok()?.trim_end().split(' ');
    let has_number = fields.next()?.parse() == Ok(number);
    let nanos = fields.next()?.parse().ok()?;
    (has_number && fields.next()? == "x".repeat(60)).then(|| Duration::from_nanos(nanos))
}

type Lock = fn(&fs::File, FlockOperation) -> rustix::io::Result<()>;

/// A counter in a file, and how it is locked.
struct Counter {
    name: &'static str,
    /// If this is another file, the counter is opened for each increment.
    locked: &'static str,
    lock: Lock,
}

/// Increments the counter in `dir` until `stop` is set. Returns the number of increments.
fn count(dir: &Path, counter: &Counter, stop: &AtomicBool) -> Result<u64> {
    let open = |name: &str| fs::File::options().read(true).write(true).open(dir.join(name));
    let increment = |file: &fs::File| {
        let mut number = [0; 8];
        file.read_exact_at(&mut number, 0)?;
        file.write_all_at(&(u64::from_le_bytes(number) + 1).to_le_bytes(), 0)
    };
    let (locked, mut counted) = (open(counter.locked)?, 0);
    while !stop.load(Relaxed) {
        (counter.lock)(&locked, FlockOperation::LockExclusive)?;
        match counter.locked == counter.name {
            true => increment(&locked)?,
            false => increment(&open(counter.name)?)?,
        }
        (counter.lock)(&locked, FlockOperation::Unlock)?;
        counted += 1;
    }
    Ok(counted)
}

pub(super) fn counter(_: &Input, cluster: &Cluster, name: &str) -> Result<Vec<f64>> {
    let (dir, other) = (directory(cluster, name)?, cluster.mount("other")?);
    let dirs = [dir, other.path.join(name)];
    let run = |name, locked, lock: Lock| count_on_both(&dirs, &Counter { name, locked, lock });
    let whole = run("flock", "flock", |file, operation| flock(file, operation))?;
    let posix = run("fcntl", "fcntl", |file, operation| fcntl_lock(file, operation))?;
    let apart = run("counter", "lock", |file, operation| fcntl_lock(file, operation))?;
    Ok(vec![whole.0, posix.0, apart.0, whole.1 + posix.1 + apart.1])
}

/// Returns the increments per second, and the number of lost ones.
fn count_on_both(dirs: &[PathBuf; 2], counter: &Counter) -> Result<(f64, f64)> {
    let first_path = dirs[0].join(counter.name);
    fs::write(dirs[0].join(counter.locked), [0; 8])?;
    fs::write(&first_path, 0_u64.to_le_bytes())?;
    let stop = AtomicBool::new(false);
    let started = Instant::now();
    let counted = thread::scope(|scope| {
        let both = dirs.each_ref().map(|dir| scope.spawn(|| count(dir, counter, &stop)));
        thread::sleep(COUNTER_DURATION);
        stop.store(true, Relaxed);
        both.into_iter().map(join).sum::<Result<u64>>()
    })?;
    let took = started.elapsed();
    let number = fs::read(first_path)?
        .try_into()
        .ok()
        .map(u64::from_le_bytes)
        .context("read the counter")?;
    Ok((counted as f64 / took.as_secs_f64(), counted as f64 - number as f64))
}

pub(super) fn scale(input: &Input, cluster: &Cluster, name: &str) -> Result<Vec<f64>> {
    let one = cpu_per_create(input, cluster, name, 1)?;
    Ok(vec![
        cpu_per_create(input, cluster, name, 2)? / one,
        cpu_per_create(input, cluster, name, 4)? / one,
    ])
}

/// System-wide CPU seconds per create while `mounts` mounts each fill their own directory.
fn cpu_per_create(input: &Input, cluster: &Cluster, name: &str, mounts: usize) -> Result<f64> {
    let mounts = (0..mounts).map(|number| cluster.mount(&format!("scale-{number}")));
    let mounts: Vec<_> = mounts.collect::<Result<_>>()?;
    let own = |number: usize| mounts[number].path.join(format!("{name}-{}-{number}", mounts.len()));
    (0..mounts.len()).try_for_each(|number| fs::create_dir(own(number)))?;
    let before = system_cpu_time()?;
    thread::scope(|scope| {
        let fill = |number: usize| single_mount::fill(&own(number), input.files);
        let all: Vec<_> =
            (0..mounts.len()).map(|number| scope.spawn(move || fill(number))).collect();
        all.into_iter().try_for_each(join)
    })?;
    let used = system_cpu_time()? - before;
    Ok(used.as_secs_f64() / (mounts.len() * input.files) as f64)
}

pub(super) fn idle(_: &Input, cluster: &Cluster, _: &str) -> Result<Vec<f64>> {
    let other = cluster.mount("idle")?;
    thread::sleep(Duration::from_secs(1));
    let before = cpu_time_of(other.pid)?;
    thread::sleep(IDLE_DURATION);
    let used = cpu_time_of(other.pid)? - before;
    let memory = resident_memory_of(other.pid)? as f64 / f64::from(1 << 20);
    Ok(vec![100.0 * used.as_secs_f64() / IDLE_DURATION.as_secs_f64(), memory])
}
