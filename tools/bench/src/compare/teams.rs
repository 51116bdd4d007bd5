//! Workloads of several machines that change one tree.

use std::{
    fs, io::Write as _, os::unix::fs::MetadataExt as _, path::Path, process::Command, thread,
};

use anyhow::{Result, ensure};

use super::{
    Input,
    multi_mount::directory,
    single_mount::{SMALL_FILE, fill, rate},
};
use crate::{
    cluster::{Cluster, run_checked},
    measure::join,
};

const JOB_MOUNTS: u64 = 8;
/// The files that each of them creates, in percent of `--files`.
const RESULTS_PER_MOUNT: u64 = 2;
/// The files of each walk, in percent of `--files`.
const WALKED_FILES: u64 = 40;

/// Several mounts write their results into one directory at the same time.
pub(super) fn array_job(input: &Input, cluster: &Cluster, name: &str) -> Result<Vec<f64>> {
    let (dir, each) = (directory(cluster, name)?, input.percent_of_files(RESULTS_PER_MOUNT));
    let mount = |number| {
        let mount = cluster.mount(&format!("job-{number}"))?;
        // A mount's first write allocates space and opens connections, which is not measured.
        let mut file = fs::File::create_new(mount.path.join(format!("{name}.warm-up-{number}")))?;
        file.write_all(&SMALL_FILE)?;
        file.sync_all()?;
        anyhow::Ok(mount)
    };
    let mounts: Vec<_> = (0..JOB_MOUNTS).map(mount).collect::<Result<_>>()?;
    let write_results = |job: usize| {
        let dir = mounts[job].path.join(name);
        let write = |number| fs::write(dir.join(format!("result-{job}-{number}")), SMALL_FILE);
        anyhow::Ok((0..each).try_for_each(write)?)
    };
    let total = JOB_MOUNTS * each;
    let per_second = rate(total as usize, || {
        thread::scope(|scope| {
            let start = |job| scope.spawn(move || write_results(job));
            let jobs: Vec<_> = (0..mounts.len()).map(start).collect();
            jobs.into_iter().try_for_each(join)
        })
    })?;
    Ok(vec![per_second, total.abs_diff(fs::read_dir(dir)?.count() as u64) as f64])
}

/// B links and changes files that A has made, as a package manager does with a shared cache.
pub(super) fn changing_walks(input: &Input, cluster: &Cluster, name: &str) -> Result<Vec<f64>> {
    let (on_a, other) = (directory(cluster, name)?, cluster.mount("other")?);
    let (on_b, count) = (other.path.join(name), input.percent_of_files(WALKED_FILES) as usize);
    let walk = |tree: &str, command: &mut Command, is_changed: fn(&fs::Metadata) -> bool| {
        fs::create_dir(on_a.join(tree))?;
        fill(&on_a.join(tree), count)?;
        let per_second = rate(count, || run_checked(command.current_dir(&on_b)))?;
        check_all(&on_b.join(tree), is_changed)?;
        anyhow::Ok(per_second)
    };
    Ok(vec![
        walk("cache", Command::new("cp").args(["-al", "cache", "links"]), |it| it.nlink() == 2)?,
        walk("private", Command::new("chmod").args(["-R", "u+x", "private"]), |it| {
            it.mode() & 0o100 != 0
        })?,
    ])
}

fn check_all(dir: &Path, is_changed: fn(&fs::Metadata) -> bool) -> Result<()> {
    fs::read_dir(dir)?.try_for_each(|entry| {
        let path = entry?.path();
        ensure!(is_changed(&path.metadata()?), "{} was not changed", path.display());
        Ok(())
    })
}
