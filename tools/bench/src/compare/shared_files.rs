//! Workloads in which two mounts share files. Each counts wrong results instead of failing on them.

use std::{
    collections::BTreeSet,
    fs,
    io::Write as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use rustix::fs::{FlockOperation, flock};

use super::{
    Input,
    multi_mount::{directory, samples, wait_until_visible},
    single_mount::{SMALL_FILE, fill, rate, timed},
};
use crate::{
    cluster::{Cluster, Mount, run_checked},
    measure::{join, percentile},
};

/// The number of files that one mount writes and the other reads, in percent of `--files`.
const HANDOFFS: u64 = 20;
/// The total number of alternating appends, in percent of `--files`.
const APPENDS: u64 = 40;
/// The total number of files that two mounts create at once, in percent of `--files`.
const SHARED_CREATES: u64 = 40;
/// The number of alternating creates or opens, in percent of `--files`.
const TURNS: u64 = 20;
/// The files of the large directory, in percent of `--files`.
const LARGE_DIRECTORY: u64 = 400;
/// The files that are added to it, the pause around `ls -l`, and that after each file.
const ADDED_FILES: u64 = 20;
const SETTLING_TIME: Duration = Duration::from_secs(6);
const ADD_INTERVAL: Duration = Duration::from_millis(300);

/// A new directory as seen through two mounts.
struct SharedDir {
    paths: [PathBuf; 2],
    _second_mount: Mount,
}

impl SharedDir {
    fn new(cluster: &Cluster, name: &str) -> Result<Self> {
        let first = directory(cluster, name)?;
        let mount = cluster.mount("other")?;
        // A mount's first write allocates space and opens connections, which is not measured.
        let mut file = fs::File::create_new(mount.path.join(format!("{name}.warm-up")))?;
        file.write_all(&SMALL_FILE)?;
        file.sync_all()?;
        Ok(Self { paths: [first, mount.path.join(name)], _second_mount: mount })
    }

    /// The directory on the mount that performs step `number`.
    fn in_turn(&self, number: u64) -> &Path {
        &self.paths[number as usize % 2]
    }
}

fn milliseconds(times: &[Duration], percent: usize) -> f64 {
    percentile(times.to_vec(), percent).as_secs_f64() * 1e3
}

/// Writes a new 4 KiB file on one mount, and reads it on the other.
pub(super) fn handoff(input: &Input, cluster: &Cluster, name: &str) -> Result<Vec<f64>> {
    let shared = SharedDir::new(cluster, name)?;
    let (mut totals, mut reads, mut stale) = (Vec::new(), Vec::new(), 0);
    for number in samples(input.percent_of_files(HANDOFFS)) {
        let [writer, reader] =
            shared.paths.each_ref().map(|dir| dir.join(format!("file-{number}")));
        let content = number.to_le_bytes().repeat(SMALL_FILE.len() / 8);
        let started = Instant::now();
        fs::write(writer, &content)?;
        let (read, was_stale) = wait_until_visible(&reader, &content)?;
        totals.push(started.elapsed());
        reads.push(read);
        stale += u32::from(was_stale);
    }
    let (total, read) = (milliseconds(&totals, 50), milliseconds(&reads, 50));
    Ok(vec![total, read, milliseconds(&reads, 99), stale.into()])
}

/// Appends records from both mounts in turn, through descriptors that stay open.
pub(super) fn appends(input: &Input, cluster: &Cluster, name: &str) -> Result<Vec<f64>> {
    let shared = SharedDir::new(cluster, name)?;
    let open = |dir: &Path| fs::File::options().append(true).create(true).open(dir.join("log"));
    let mut files = [open(&shared.paths[0])?, open(&shared.paths[1])?];
    let (started, mut count) = (Instant::now(), 0);
    for number in samples(input.percent_of_files(APPENDS)) {
        files[number as usize % 2].write_all(format!("{number:08}\n").as_bytes())?;
        count += 1;
    }
    // The time includes the close, at which MooseFS waits for its buffered records.
    drop(files);
    let per_second = count as f64 / started.elapsed().as_secs_f64();
    // A third mount has no cached size that could hide the last records.
    let log = fs::read(cluster.mount("check")?.path.join(name).join("log"))?;
    let errors = check_log(&log, count);
    Ok(vec![per_second, errors.torn as f64, errors.lost as f64, errors.misplaced as f64])
}

/// The defects of a log that should hold the records `0..count` in order.
#[derive(Debug, Default, PartialEq, Eq)]
struct LogErrors {
    torn: u64,
    lost: u64,
    /// Records that repeat, or that follow a later one.
    misplaced: u64,
}

fn check_log(log: &[u8], count: u64) -> LogErrors {
    let (mut errors, mut seen) = (LogErrors::default(), BTreeSet::new());
    for line in log.split_inclusive(|byte| *byte == b'\n') {
        let digits = line.strip_suffix(b"\n").filter(|digits| digits.len() == 8);
        let number = digits.and_then(|digits| str::from_utf8(digits).ok()?.parse::<u64>().ok());
        match number.filter(|number| *number < count) {
            Some(number) => {
                errors.misplaced += u64::from(seen.last().is_some_and(|last| *last >= number));
                seen.insert(number);
            }
            None => errors.torn += 1,
        }
    }
    LogErrors { lost: count - seen.len() as u64, ..errors }
}

/// Creates 4 KiB files in one directory from both mounts: first at once, then in strict turns.
pub(super) fn creates(input: &Input, cluster: &Cluster, name: &str) -> Result<Vec<f64>> {
    let shared = SharedDir::new(cluster, name)?;
    let create = |number: u64| {
        let path = shared.in_turn(number).join(format!("file-{number:06}"));
        anyhow::Ok(fs::File::create_new(path)?.write_all(&SMALL_FILE)?)
    };
    let mut count = input.percent_of_files(SHARED_CREATES);
    let at_once = rate(count as usize, || {
        let create_half = |first: u64| (first..count).step_by(2).try_for_each(create);
        thread::scope(|scope| {
            let second = scope.spawn(|| create_half(1));
            create_half(0)?;
            join(second)
        })
    })?;
    let (started, before) = (Instant::now(), count);
    for _ in samples(input.percent_of_files(TURNS)) {
        create(count)?;
        count += 1;
    }
    let in_turn = (count - before) as f64 / started.elapsed().as_secs_f64();
    let listed = fs::read_dir(cluster.mount("check")?.path.join(name))?.count() as u64;
    Ok(vec![at_once, in_turn, count.abs_diff(listed) as f64])
}

/// Runs `ls -l` on one mount as soon as the other has created the files, before any write-back.
pub(super) fn listing(input: &Input, cluster: &Cluster, name: &str) -> Result<Vec<f64>> {
    let shared = SharedDir::new(cluster, name)?;
    fill(&shared.paths[0], input.files)?;
    let mut ls = Command::new("ls");
    ls.arg("-l").arg(&shared.paths[1]).env("LC_ALL", "C").env("LS_BLOCK_SIZE", "1");
    let started = Instant::now();
    let output = ls.output().context("start ls")?;
    let per_second = input.files as f64 / started.elapsed().as_secs_f64();
    ensure!(output.status.success(), "ls: {}", String::from_utf8_lossy(&output.stderr));
    let (text, size) = (String::from_utf8_lossy(&output.stdout), SMALL_FILE.len().to_string());
    let current = text.lines().filter(|line| line.split_whitespace().nth(4) == Some(&size)).count();
    Ok(vec![per_second, input.files.abs_diff(current) as f64])
}

/// B lists the names of a large directory. Later it uses one of its files while A adds others.
pub(super) fn large_directory(input: &Input, cluster: &Cluster, name: &str) -> Result<Vec<f64>> {
    let shared = SharedDir::new(cluster, name)?;
    let [on_a, on_b] = &shared.paths;
    let files = input.percent_of_files(LARGE_DIRECTORY);
    (0..files).try_for_each(|number| fs::write(on_a.join(number.to_string()), ""))?;
    run_checked(Command::new("sync").arg("-f").arg(on_a))?;
    let list = |flag| run_checked(Command::new("ls").arg(flag).arg(on_b).stdout(Stdio::null()));
    let per_second = files as f64 / timed(|| list("-f"))?;
    // A directory that has just changed gives its names no long lifetime.
    thread::sleep(SETTLING_TIME);
    list("-l")?;
    thread::sleep(SETTLING_TIME);
    let mut times = Vec::new();
    for number in 0..ADDED_FILES {
        fs::write(on_a.join(format!("new-{number}")), "")?;
        let started = Instant::now();
        fs::metadata(on_b.join("0"))?;
        times.push(started.elapsed());
        thread::sleep(ADD_INTERVAL);
    }
    Ok(vec![per_second, milliseconds(&times, 50)])
}

/// Opens one file for writing on both mounts in turn, appends a record and closes the file.
pub(super) fn reopen(input: &Input, cluster: &Cluster, name: &str) -> Result<Vec<f64>> {
    let shared = SharedDir::new(cluster, name)?;
    fs::File::create_new(shared.paths[0].join("log"))?;
    let (mut opens, mut totals) = (Vec::new(), Vec::new());
    for number in samples(input.percent_of_files(TURNS)) {
        let started = Instant::now();
        let mut file = fs::File::options().append(true).open(shared.in_turn(number).join("log"))?;
        opens.push(started.elapsed());
        file.write_all(format!("{number:08}\n").as_bytes())?;
        drop(file);
        totals.push(started.elapsed());
    }
    let log = fs::read(cluster.mount("check")?.path.join(name).join("log"))?;
    let LogErrors { torn, lost, misplaced } = check_log(&log, opens.len() as u64);
    Ok(vec![milliseconds(&opens, 50), milliseconds(&totals, 50), (torn + lost + misplaced) as f64])
}

/// Opens a lock file for reading and writing, locks it and closes it, on both mounts in turn.
pub(super) fn lock_file(input: &Input, cluster: &Cluster, name: &str) -> Result<Vec<f64>> {
    let shared = SharedDir::new(cluster, name)?;
    fs::File::create_new(shared.paths[0].join("lock"))?;
    let mut times = Vec::new();
    for number in samples(input.percent_of_files(TURNS)) {
        let path = shared.in_turn(number).join("lock");
        let started = Instant::now();
        let file = fs::File::options().read(true).write(true).open(path)?;
        flock(&file, FlockOperation::LockExclusive)?;
        drop(file);
        times.push(started.elapsed());
    }
    Ok(vec![milliseconds(&times, 50), milliseconds(&times, 99)])
}

#[cfg(test)]
mod tests {
    use super::{LogErrors, check_log};

    #[test]
    fn each_defect_of_a_log_is_counted() {
        for (log, torn, lost, misplaced) in [
            ("00000000\n00000001\n00000002\n", 0, 0, 0),
            ("00000000\n00000002\n", 0, 1, 0),
            ("00000000\n00000002\n00000001\n", 0, 0, 1),
            ("00000000\n00000001\n00000001\n00000002\n", 0, 0, 1),
            ("00000000\n0001\n00000002\n", 1, 1, 0),
            ("00000000\n00000001\n00000002", 1, 1, 0),
            ("\x00\x00\x0000000001\n00000002\n", 1, 2, 0),
        ] {
            assert_eq!(
                check_log(log.as_bytes(), 3),
                LogErrors { torn, lost, misplaced },
                "{log:?}"
            );
        }
    }
}
