//! Workloads on the kernel's cache of names: commands after a pause, and a name that has changed.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread,
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use rustix::fs::RawDir;

use super::{
    Input,
    multi_mount::{directory, samples},
    single_mount::{timed, untar},
};
use crate::cluster::{Cluster, ColdDir, TestDir, run_checked};

/// The copies of the source tree.
pub(super) const TREES: u64 = 2;
const SHORT_PAUSE: Duration = Duration::from_secs(5);
/// Longer than the lease.
const LONG_PAUSE: Duration = Duration::from_secs(40);
const PATHS_PER_COMMAND: usize = 2000;
const REMOVALS: u64 = 20;

/// Source trees that another mount has made.
struct Trees {
    view: ColdDir,
    files: Vec<PathBuf>,
}

impl Trees {
    fn new(input: &Input, test_dir: &TestDir<'_>) -> Result<Self> {
        let writer = test_dir.cold()?;
        for copy in (0..TREES).map(|number| writer.dir.join(number.to_string())) {
            fs::create_dir(&copy)?;
            untar(&input.tar, &copy)?;
        }
        drop(writer);
        let view = test_dir.cold()?;
        let mut find = Command::new("find");
        let found =
            find.args(["-type", "f"]).current_dir(&view.dir).output().context("start find")?;
        let files: Vec<_> = String::from_utf8(found.stdout)?.lines().map(PathBuf::from).collect();
        ensure!(files.len() == TREES as usize * input.tree.files, "found {} files", files.len());
        let trees = Self { view, files };
        trees.stat()?;
        Ok(trees)
    }

    fn run(&self, command: &mut Command) -> Result<()> {
        run_checked(command.current_dir(&self.view.dir).stdout(Stdio::null()))
    }

    fn stat(&self) -> Result<f64> {
        let stat =
            |paths: &[PathBuf]| self.run(Command::new("stat").args(["-c", "%s"]).args(paths));
        timed(|| self.files.chunks(PATHS_PER_COMMAND).try_for_each(stat))
    }

    fn list(&self) -> Result<f64> {
        timed(|| self.run(Command::new("ls").arg("-lR")))
    }
}

pub(super) fn short(input: &Input, test_dir: &TestDir<'_>) -> Result<Vec<f64>> {
    let trees = Trees::new(input, test_dir)?;
    trees.list()?;
    thread::sleep(SHORT_PAUSE);
    let listed = trees.list()?;
    thread::sleep(SHORT_PAUSE);
    let (paused, at_once) = (trees.stat()?, trees.stat()?);
    Ok(vec![at_once, paused, listed])
}

pub(super) fn long(input: &Input, test_dir: &TestDir<'_>) -> Result<Vec<f64>> {
    let trees = Trees::new(input, test_dir)?;
    thread::sleep(LONG_PAUSE);
    Ok(vec![trees.stat()?])
}

/// B lists a directory that it has open, after A has removed a file whose name B has cached.
pub(super) fn changed_name(_: &Input, cluster: &Cluster, name: &str) -> Result<Vec<f64>> {
    let (top, other) = (directory(cluster, name)?, cluster.mount("other")?);
    let mut longest = 0.0_f64;
    for number in samples(REMOVALS).map(|number| number.to_string()) {
        let (on_a, on_b) = (top.join(&number), other.path.join(name).join(&number));
        fs::create_dir(&on_b)?;
        fs::write(on_b.join("file"), "")?;
        longest = longest.max(list_after_removal(&on_a, &on_b)?);
    }
    Ok(vec![longest * 1e3])
}

fn list_after_removal(on_a: &Path, on_b: &Path) -> Result<f64> {
    let opened = fs::File::open(on_b)?;
    fs::metadata(on_b.join("file"))?;
    fs::remove_file(on_a.join("file"))?;
    let mut buffer = Vec::with_capacity(4096);
    // The C library would ask for the attributes first, without the kernel's lock.
    let mut entries = RawDir::new(&opened, buffer.spare_capacity_mut());
    timed(|| Ok(entries.next().transpose().map(drop)?))
}
