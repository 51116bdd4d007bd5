//! What is done to a directory and timed: the same for every file system.

use std::{
    fs,
    io::{Read as _, Write as _},
    path::Path,
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};

use super::Input;
use crate::{
    cluster::{Place, succeed},
    gauge::middle,
};

/// Synced operations of a run.
const SYNCED: usize = 1_000;
/// Directories of a run.
const DIRECTORIES: usize = 2_000;
/// What a small file has.
const SMALL: [u8; 4096] = [0x5a; 4096];
/// What large files are written and read by.
const PIECE: usize = 1 << 20;
/// Commits one row a time; told are commits a second.
const COMMITS: &str = "
import sqlite3, sys, time
db = sqlite3.connect(sys.argv[1], isolation_level=None)
db.execute('create table t (number integer, text text)')
begun = time.monotonic()
for number in range(500):
    db.execute('insert into t values (?, ?)', (number, 'x' * 100))
print(500 / (time.monotonic() - begun))
assert db.execute('pragma integrity_check').fetchone()[0] == 'ok'
";

/// Seconds that something takes.
fn timed(work: impl FnOnce() -> Result<()>) -> Result<f64> {
    let begun = Instant::now();
    work()?;
    Ok(begun.elapsed().as_secs_f64())
}

/// How often a second.
fn rate(count: usize, work: impl FnOnce() -> Result<()>) -> Result<f64> {
    Ok(count as f64 / timed(work)?)
}

/// Creates `count` files of 4 KiB in `dir`, one after the other.
pub(super) fn fill(dir: &Path, count: usize) -> Result<()> {
    for number in 0..count {
        let path = dir.join(format!("file-{number:06}"));
        let made = fs::File::create_new(&path);
        made.with_context(|| format!("create {}", path.display()))?.write_all(&SMALL)?;
    }
    Ok(())
}

pub(super) fn create(input: &Input, place: &Place<'_>) -> Result<Vec<f64>> {
    Ok(vec![rate(input.files, || fill(&place.dir(), input.files))?])
}

pub(super) fn create_synced(_: &Input, place: &Place<'_>) -> Result<Vec<f64>> {
    let dir = place.dir();
    let parent = fs::File::open(&dir)?;
    let create = || {
        for number in 0..SYNCED {
            let mut file = fs::File::create_new(dir.join(format!("file-{number:06}")))?;
            file.write_all(&SMALL)?;
            file.sync_all()?;
            parent.sync_all()?;
        }
        Ok(())
    };
    Ok(vec![rate(SYNCED, create)?])
}

/// Unpacks the tar file `tar` into `dir`.
pub(super) fn untar(tar: &Path, dir: &Path) -> Result<()> {
    succeed(Command::new("tar").arg("-C").arg(dir).arg("-xf").arg(tar))
}

/// `git`, without what this machine's user has set.
fn git(dir: &Path, arguments: &[&str]) -> Result<()> {
    let mut git = Command::new("git");
    git.arg("-C").arg(dir).args(["-c", "safe.directory=*", "-c", "gc.auto=0"]).args(arguments);
    git.env("GIT_CONFIG_GLOBAL", "/dev/null").env("GIT_CONFIG_NOSYSTEM", "1");
    for role in ["AUTHOR", "COMMITTER"] {
        git.env(format!("GIT_{role}_NAME"), "bench");
        git.env(format!("GIT_{role}_EMAIL"), "bench@localhost");
    }
    succeed(git.stdout(Stdio::null()))
}

fn status(dir: &Path) -> Result<f64> {
    timed(|| git(dir, &["status", "--porcelain"]))
}

fn grep(dir: &Path) -> Result<f64> {
    let mut grep = Command::new("grep");
    grep.args(["-r", "--exclude-dir=.git", "-c", "struct"]).arg(dir);
    timed(|| succeed(grep.stdout(Stdio::null())))
}

/// The life of a source tree.
pub(super) fn tree(input: &Input, place: &Place<'_>) -> Result<Vec<f64>> {
    let dir = place.dir();
    let unpack = timed(|| untar(&input.tar, &dir))?;
    let commit = timed(|| {
        git(&dir, &["init", "-q"])?;
        git(&dir, &["add", "-A"])?;
        git(&dir, &["commit", "-q", "-m", "all"])
    })?;
    let cold = |look: fn(&Path) -> Result<f64>| look(&place.cold()?.dir);
    // `sync` does not reach a mount: only the first look from elsewhere makes it write back.
    let looks = [status(&dir)?, grep(&dir)?, cold(status)?, cold(status)?, cold(grep)?];
    let remove = timed(|| succeed(Command::new("rm").arg("-rf").arg(&dir)))?;
    Ok([&[unpack, commit], &looks[..], &[remove]].concat())
}

pub(super) fn names(input: &Input, place: &Place<'_>) -> Result<Vec<f64>> {
    let dir = place.dir();
    fill(&dir, input.files)?;
    let name = |kind: &str, number: usize| dir.join(format!("{kind}-{number:06}"));
    let each = |count: usize, work: &dyn Fn(usize) -> std::io::Result<()>| {
        rate(count, || Ok((0..count).try_for_each(work)?))
    };
    Ok(vec![
        each(input.files, &|number| fs::rename(name("file", number), name("renamed", number)))?,
        each(input.files, &|number| fs::remove_file(name("renamed", number)))?,
        each(DIRECTORIES, &|number| fs::create_dir(name("dir", number)))?,
    ])
}

pub(super) fn append(_: &Input, place: &Place<'_>) -> Result<Vec<f64>> {
    let mut file = fs::File::create_new(place.dir().join("log"))?;
    let mut one = || {
        let begun = Instant::now();
        file.write_all(&SMALL)?;
        file.sync_all()?;
        Ok(begun.elapsed())
    };
    let times: Vec<Duration> = (0..SYNCED).map(|_| one()).collect::<Result<_>>()?;
    Ok(vec![middle(times).as_secs_f64() * 1e6])
}

pub(super) fn stream(input: &Input, place: &Place<'_>) -> Result<Vec<f64>> {
    const NAME: &str = "large";
    let piece = vec![0x5a; PIECE];
    let bytes = (input.mib << 20) as f64 / 1e6;
    let write = timed(|| {
        let mut file = fs::File::create_new(place.dir().join(NAME))?;
        (0..input.mib).try_for_each(|_| file.write_all(&piece))?;
        Ok(file.sync_all()?)
    })?;
    let read = |dir: &Path| {
        let mut piece = vec![0; PIECE];
        timed(|| {
            let mut file = fs::File::open(dir.join(NAME))?;
            while file.read(&mut piece)? > 0 {}
            Ok(())
        })
    };
    let cold = place.cold()?;
    let (first, second) = (read(&cold.dir)?, read(&cold.dir)?);
    Ok([write, first, second].map(|time| bytes / time).to_vec())
}

pub(super) fn sqlite(_: &Input, place: &Place<'_>) -> Result<Vec<f64>> {
    let mut python = Command::new("python3");
    let output = python.args(["-c", COMMITS]).arg(place.dir().join("db")).output();
    let output = output.context("start python3, whose sqlite3 is used")?;
    let told = String::from_utf8_lossy(&output.stdout);
    let rate = told.trim().parse().with_context(|| {
        format!("python3 and sqlite: {}", String::from_utf8_lossy(&output.stderr))
    })?;
    Ok(vec![rate])
}
