//! Workloads on a large set of small files: a data loader, walks, removal and memory.

use std::{
    fs,
    io::Write as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use rand_xoshiro::{
    SplitMix64,
    rand_core::{Rng as _, SeedableRng as _},
};

use super::{
    Input, large_file,
    results::NOT_MEASURED,
    single_mount::{backdate, rate, timed},
};
use crate::{
    cluster::{Cluster, TestDir, drop_kernel_caches, run_checked},
    measure::{join, peak_memory_of},
    supervisor,
};

/// The number of the data loader's files, in percent of `--files`.
pub(super) const LOADER_FILES: u64 = 240;
/// The size of each.
pub(super) const SAMPLE_BYTES: usize = 32 << 10;
/// The number of files in the memory workload, in percent of `--files`.
pub(super) const MANY_FILES: u64 = 6_000;
/// The size of each.
const TINY_BYTES: usize = 1000;
const FILES_PER_DIRECTORY: u64 = 1_000;
/// The number of threads that create or read the files.
const WORKERS: usize = 8;
/// An epoch of the data loader ends after this time, even if files are left.
const MAX_EPOCH_TIME: Duration = Duration::from_secs(20);
const FREEING_POLL_INTERVAL: Duration = Duration::from_millis(20);

fn directory_of(root: &Path, number: u64) -> PathBuf {
    root.join(format!("dir-{:04}", number / FILES_PER_DIRECTORY))
}

fn path_of(root: &Path, number: u64) -> PathBuf {
    directory_of(root, number).join(format!("file-{number:07}"))
}

/// Each file starts with its number, so that reads can be checked.
fn content_of(number: u64, size: usize) -> Vec<u8> {
    let mut content = vec![0x5a; size];
    content[..8].copy_from_slice(&number.to_le_bytes());
    content
}

/// Divides `items` among the [`WORKERS`], and returns the result of each.
fn in_parallel<T: Sync, R: Send>(
    items: &[T],
    work: impl Fn(&[T]) -> Result<R> + Sync,
) -> Result<Vec<R>> {
    let work = &work;
    thread::scope(|scope| {
        let parts = items.chunks(items.len().div_ceil(WORKERS).max(1));
        let workers: Vec<_> = parts.map(|part| scope.spawn(move || work(part))).collect();
        workers.into_iter().map(join).collect()
    })
}

/// Creates and syncs `count` files below `root`. Calls `finish` on each after its write.
fn create(root: &Path, count: u64, size: usize, finish: fn(&fs::File) -> Result<()>) -> Result<()> {
    let fill_directory = |first: &u64| {
        fs::create_dir_all(directory_of(root, *first))?;
        for number in *first..count.min(first + FILES_PER_DIRECTORY) {
            let mut file = fs::File::create_new(path_of(root, number))?;
            file.write_all(&content_of(number, size))?;
            finish(&file)?;
        }
        supervisor::extend_deadline()
    };
    let firsts: Vec<u64> = (0..count).step_by(FILES_PER_DIRECTORY as usize).collect();
    in_parallel(&firsts, |part| part.iter().try_for_each(fill_directory))?;
    Ok(rustix::fs::syncfs(fs::File::open(root)?)?)
}

/// Reads and checks the files in random order. Returns files per second, and the files read.
fn read_epoch(root: &Path, mut numbers: Vec<u64>, seed: u64) -> Result<(f64, Vec<u64>)> {
    let mut rng = SplitMix64::seed_from_u64(seed);
    numbers.sort_by_cached_key(|_| rng.next_u64());
    let files: Vec<_> = numbers.iter().map(|number| (*number, path_of(root, *number))).collect();
    let started = Instant::now();
    let read = in_parallel(&files, |part| {
        let mut read = Vec::with_capacity(part.len());
        for (number, path) in part {
            let content = fs::read(path).with_context(|| format!("read {}", path.display()))?;
            ensure!(
                content == content_of(*number, SAMPLE_BYTES),
                "read wrong data from {}",
                path.display()
            );
            read.push(*number);
            if started.elapsed() > MAX_EPOCH_TIME {
                break;
            }
        }
        Ok(read)
    })?;
    let (seconds, read) = (started.elapsed().as_secs_f64(), read.concat());
    Ok((read.len() as f64 / seconds, read))
}

/// Reads a data set for two epochs, and then once from a snapshot.
pub(super) fn loader(input: &Input, test_dir: &TestDir<'_>) -> Result<Vec<f64>> {
    let count = input.percent_of_files(LOADER_FILES);
    // The writer's mount is gone before the reads, so that they revoke none of its locks.
    create(&test_dir.cold()?.dir, count, SAMPLE_BYTES, backdate)?;
    let live = test_dir.cold()?;
    let (cold, read) = read_epoch(&live.dir, (0..count).collect(), 1)?;
    let (warm, _) = read_epoch(&live.dir, read, 2)?;
    drop(live);
    let from_snapshot = match test_dir.cold_snapshot()? {
        Some(snapshot) => read_epoch(&snapshot.dir, (0..count).collect(), 1)?.0,
        None => NOT_MEASURED,
    };
    Ok(vec![cold, warm, from_snapshot])
}

/// Reads a snapshot of the data set on two mounts in turn, which have the same disk cache.
pub(super) fn disk_cache(input: &Input, cluster: &Cluster, name: &str) -> Result<Vec<f64>> {
    let count = input.percent_of_files(LOADER_FILES);
    create(&cluster.mounted().join(name), count, SAMPLE_BYTES, backdate)?;
    cluster.create_snapshot(name)?;
    let options = format!("snapshot={name},disk_cache={}", cluster.local_path("cache").display());
    let epoch = |numbers: Vec<u64>, seed: u64| {
        let mount = cluster.mount_with("cached", &options)?;
        drop_kernel_caches()?;
        read_epoch(&mount.path.join(name), numbers, seed)
    };
    let (_, read) = epoch((0..count).collect(), 1)?;
    Ok(vec![epoch(read, 2)?.0])
}

/// Stats every file below `root`, and returns files per second.
fn walk(root: &Path, count: u64) -> Result<f64> {
    supervisor::extend_deadline()?;
    let mut find = Command::new("find");
    find.current_dir(root).args(["-type", "f", "-size", &format!("{TINY_BYTES}c"), "-printf", "."]);
    rate(count as usize, || {
        let found = find.output().context("start find")?.stdout.len() as u64;
        ensure!(found == count, "the walk found {found} of {count} files");
        Ok(())
    })
}

/// Runs `du` on another mount's view of the files, walks them twice and removes them. Returns the rate
/// of the second walk, and the microseconds for the removal of one file.
fn walk_and_remove(root: &Path, on_other_mount: &Path, count: u64) -> Result<[f64; 2]> {
    run_checked(Command::new("du").arg("-s").arg(on_other_mount).stdout(Stdio::null()))?;
    walk(root, count)?;
    let second_walk = walk(root, count)?;
    supervisor::extend_deadline()?;
    let parent = root.parent().context("the files have no directory")?;
    let free_inodes = || rustix::fs::statvfs(parent).map(|space| space.f_ffree);
    let afterwards = free_inodes()? + count;
    let removal = timed(|| {
        run_checked(Command::new("rm").arg("-rf").arg(root))?;
        // A mount frees files in the background, and starts only after a short removal has ended.
        while free_inodes()? < afterwards {
            thread::sleep(FREEING_POLL_INTERVAL);
        }
        Ok(())
    })?;
    Ok([second_walk, removal * 1e6 / count as f64])
}

/// Creates, walks and removes a small and a large set of files on one mount. While the large set
/// exists, the mount also writes and reads a large file.
pub(super) fn many_files(input: &Input, cluster: &Cluster, name: &str) -> Result<Vec<f64>> {
    let mount = cluster.mount("many")?;
    let (root, count) = (mount.path.join(name), input.percent_of_files(MANY_FILES));
    let on_other_mount = cluster.mounted().join(name);
    create(&root, count / 10, TINY_BYTES, |_| Ok(()))?;
    let [few_walk, few_removal] = walk_and_remove(&root, &on_other_mount, count / 10)?;
    create(&root, count, TINY_BYTES, |_| Ok(()))?;
    large_file::write_and_read(&mount.path, 2 * input.mib)?;
    let [all_walk, all_removal] = walk_and_remove(&root, &on_other_mount, count)?;
    let peak = peak_memory_of(mount.pid)? as f64 / f64::from(1 << 20);
    Ok(vec![peak, few_walk, all_walk, few_removal, all_removal])
}
