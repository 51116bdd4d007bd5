//! Timed workloads that run unchanged on every file system.

use std::{
    fs,
    io::Write as _,
    path::Path,
    process::{Command, Stdio},
    time::{Duration, Instant, SystemTime},
};

use anyhow::{Context as _, Result};
use rustix::fs::{AtFlags, renameat, unlinkat};

use super::Input;
use crate::{
    cluster::{TestDir, run_checked},
    measure::{median, percentile},
};

/// The workloads with fsync do one operation for this many files of the others.
const FILES_PER_FSYNC: usize = 5;
/// The number of directories that the mkdir workload creates, in percent of `--files`.
const DIRECTORIES: u64 = 40;
/// The contents of a small file.
pub(super) const SMALL_FILE: [u8; 4096] = [0x5a; 4096];

/// Returns the duration of `work` in seconds.
pub(super) fn timed(work: impl FnOnce() -> Result<()>) -> Result<f64> {
    let started = Instant::now();
    work()?;
    Ok(started.elapsed().as_secs_f64())
}

/// Returns operations per second, given that `work` does `count` of them.
pub(super) fn rate(count: usize, work: impl FnOnce() -> Result<()>) -> Result<f64> {
    Ok(count as f64 / timed(work)?)
}

/// Makes a file look a day old. Plumeria reads a file that another mount has just changed without
/// the page cache, which is not the case that the read workloads measure.
pub(super) fn backdate(file: &fs::File) -> Result<()> {
    Ok(file.set_modified(SystemTime::now() - Duration::from_secs(24 * 3600))?)
}

/// Creates `count` files of 4 KiB in `dir`, one after the other.
pub(super) fn fill(dir: &Path, count: usize) -> Result<()> {
    for number in 0..count {
        let path = dir.join(format!("file-{number:06}"));
        let created = fs::File::create_new(&path);
        created.with_context(|| format!("create {}", path.display()))?.write_all(&SMALL_FILE)?;
    }
    Ok(())
}

pub(super) fn create(input: &Input, test_dir: &TestDir<'_>) -> Result<Vec<f64>> {
    Ok(vec![rate(input.files, || fill(&test_dir.dir(), input.files))?])
}

pub(super) fn create_synced(input: &Input, test_dir: &TestDir<'_>) -> Result<Vec<f64>> {
    let (dir, count) = (test_dir.dir(), input.files.div_ceil(FILES_PER_FSYNC));
    let parent = fs::File::open(&dir)?;
    let create = || {
        for number in 0..count {
            let mut file = fs::File::create_new(dir.join(format!("file-{number:06}")))?;
            file.write_all(&SMALL_FILE)?;
            file.sync_all()?;
            parent.sync_all()?;
        }
        Ok(())
    };
    Ok(vec![rate(count, create)?])
}

/// Unpacks the tar file `tar` into `dir`.
pub(super) fn untar(tar: &Path, dir: &Path) -> Result<()> {
    run_checked(Command::new("tar").arg("-C").arg(dir).arg("-xf").arg(tar))
}

/// Runs `git` without the user's or the system's configuration.
fn git(dir: &Path, arguments: &[&str]) -> Result<()> {
    let mut git = Command::new("git");
    git.arg("-C").arg(dir).args(["-c", "safe.directory=*", "-c", "gc.auto=0"]).args(arguments);
    git.env("GIT_CONFIG_GLOBAL", "/dev/null").env("GIT_CONFIG_NOSYSTEM", "1");
    git.env_remove("HOME").env_remove("XDG_CONFIG_HOME");
    for role in ["AUTHOR", "COMMITTER"] {
        git.env(format!("GIT_{role}_NAME"), "bench");
        git.env(format!("GIT_{role}_EMAIL"), "bench@localhost");
    }
    run_checked(git.stdout(Stdio::null()))
}

fn status(dir: &Path) -> Result<f64> {
    timed(|| git(dir, &["status", "--porcelain"]))
}

fn grep(dir: &Path) -> Result<f64> {
    let mut grep = Command::new("grep");
    grep.args(["-r", "--exclude-dir=.git", "-c", "struct"]).arg(dir);
    timed(|| run_checked(grep.stdout(Stdio::null())))
}

/// Only unpacks the source tree.
pub(super) fn unpack(input: &Input, test_dir: &TestDir<'_>) -> Result<Vec<f64>> {
    Ok(vec![timed(|| untar(&input.tar, &test_dir.dir()))?])
}

/// Unpacks, commits, scans and removes a source tree.
pub(super) fn tree(input: &Input, test_dir: &TestDir<'_>) -> Result<Vec<f64>> {
    let dir = test_dir.dir();
    let unpack = timed(|| untar(&input.tar, &dir))?;
    let commit = timed(|| {
        git(&dir, &["init", "-q"])?;
        git(&dir, &["add", "-A"])?;
        git(&dir, &["commit", "-q", "-m", "all"])
    })?;
    let cold = |scan: fn(&Path) -> Result<f64>| scan(&test_dir.cold()?.dir);
    // `sync` does not reach the mount, so the first cold scan also triggers its write-back.
    let scans = [status(&dir)?, grep(&dir)?, cold(status)?, cold(status)?, cold(grep)?];
    let remove = timed(|| run_checked(Command::new("rm").arg("-rf").arg(&dir)))?;
    Ok([&[unpack, commit], &scans[..], &[remove]].concat())
}

pub(super) fn names(input: &Input, test_dir: &TestDir<'_>) -> Result<Vec<f64>> {
    let dir = test_dir.dir();
    fill(&dir, input.files)?;
    let name = |kind: &str, number: usize| dir.join(format!("{kind}-{number:06}"));
    let each = |count: usize, work: &dyn Fn(usize) -> std::io::Result<()>| {
        rate(count, || Ok((0..count).try_for_each(work)?))
    };
    Ok(vec![
        each(input.files, &|number| fs::rename(name("file", number), name("renamed", number)))?,
        each(input.files, &|number| fs::remove_file(name("renamed", number)))?,
        each(input.percent_of_files(DIRECTORIES) as usize, &|number| {
            fs::create_dir(name("dir", number))
        })?,
    ])
}

/// As [`names`], without write-back of the files' data and without walks from the root.
pub(super) fn synced_names(input: &Input, test_dir: &TestDir<'_>) -> Result<Vec<f64>> {
    fill(&test_dir.dir(), input.files)?;
    test_dir.sync()?;
    let dir = fs::File::open(test_dir.dir())?;
    let name = |kind: &str, number: usize| format!("{kind}-{number:06}");
    let each = |work: &dyn Fn(usize) -> rustix::io::Result<()>| {
        rate(input.files, || Ok((0..input.files).try_for_each(work)?))
    };
    Ok(vec![
        each(&|number| renameat(&dir, name("file", number), &dir, name("renamed", number)))?,
        each(&|number| unlinkat(&dir, name("renamed", number), AtFlags::empty()))?,
    ])
}

pub(super) fn append(input: &Input, test_dir: &TestDir<'_>) -> Result<Vec<f64>> {
    let mut file = fs::File::create_new(test_dir.dir().join("log"))?;
    let mut one = || {
        let started = Instant::now();
        file.write_all(&SMALL_FILE)?;
        file.sync_all()?;
        Ok(started.elapsed())
    };
    let count = input.files.div_ceil(FILES_PER_FSYNC);
    let times: Vec<Duration> = (0..count).map(|_| one()).collect::<Result<_>>()?;
    Ok([median(times.clone()), percentile(times, 99)].map(|time| time.as_secs_f64() * 1e6).to_vec())
}
