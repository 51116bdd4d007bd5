//! Workloads on one large file of incompressible data.

use std::{
    fs,
    io::Write as _,
    os::unix::fs::FileExt as _,
    path::Path,
    process::Command,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use rand_xoshiro::{
    SplitMix64,
    rand_core::{Rng as _, SeedableRng as _},
};
use rustix::fs::{Advice, fadvise};

use super::{
    Input,
    results::NOT_MEASURED,
    single_mount::{backdate, timed},
};
use crate::{
    cluster::{TestDir, run_checked},
    measure::{Mapping, is_resident, join, median, system_cpu_time},
};

const FILE_NAME: &str = "large";
/// The size of a sequential read or write, in bytes.
const IO_SIZE: usize = 1 << 20;
/// Each block starts with its offset in the file, so no two are equal and reads can be checked.
const BLOCK_SIZE: usize = 4096;
/// The amount of random data that is generated before the clock starts, in MiB.
const RANDOM_DATA_MIB: usize = 16;
/// The largest file for random reads, in MiB.
pub(super) const MAX_RANDOM_FILE_MIB: u64 = 512;
/// The number of random reads, in percent of `--files`.
const RANDOM_READS: u64 = 200;
/// This part of the random reads is also timed alone. It is too sparse for any prefetching to pay.
const FIRST_READS_DIVISOR: usize = 20;
/// The size of the parts in which a mapped file is read.
const PART_SIZE: usize = 8 << 20;
/// What is saved beside a large write, and the pause after each save.
static NOTE: [u8; 20_000] = [b'x'; 20_000];
const SAVE_INTERVAL: Duration = Duration::from_millis(20);

pub(super) fn open(dir: &Path) -> Result<fs::File> {
    Ok(fs::File::open(dir.join(FILE_NAME))?)
}

fn megabytes_per_second(input: &Input, seconds: f64) -> f64 {
    (input.mib << 20) as f64 / 1e6 / seconds
}

/// Writes and syncs the file, and returns the duration in seconds.
pub(super) fn write(dir: &Path, mib: u64) -> Result<f64> {
    let mut data = vec![0; RANDOM_DATA_MIB * IO_SIZE];
    SplitMix64::seed_from_u64(1).fill_bytes(&mut data);
    let mut file = fs::File::create_new(dir.join(FILE_NAME))?;
    let seconds = timed(|| {
        for number in 0..mib {
            let buffer = &mut data[number as usize % RANDOM_DATA_MIB * IO_SIZE..][..IO_SIZE];
            for start in (0..IO_SIZE).step_by(BLOCK_SIZE) {
                let offset = (number << 20) + start as u64;
                buffer[start..start + 8].copy_from_slice(&offset.to_le_bytes());
            }
            file.write_all(buffer)?;
        }
        Ok(file.sync_all()?)
    })?;
    backdate(&file)?;
    file.sync_all()?;
    Ok(seconds)
}

fn check_offset(buffer: &[u8], offset: u64) -> Result<()> {
    ensure!(buffer.starts_with(&offset.to_le_bytes()), "read wrong data at offset {offset}");
    Ok(())
}

/// Reads and checks the whole file.
pub(super) fn read(file: &fs::File, mib: u64) -> Result<()> {
    let mut buffer = vec![0; IO_SIZE];
    (0..mib).try_for_each(|number| {
        file.read_exact_at(&mut buffer, number << 20)?;
        check_offset(&buffer, number << 20)
    })
}

/// Returns the duration of `work`, and the CPU time of the whole machine meanwhile, in seconds.
fn timed_with_cpu(work: impl FnOnce() -> Result<()>) -> Result<(f64, f64)> {
    let before = system_cpu_time()?;
    let seconds = timed(work)?;
    Ok((seconds, (system_cpu_time()? - before).as_secs_f64()))
}

/// Passes the file through the daemon of the mount in both directions.
pub(super) fn write_and_read(dir: &Path, mib: u64) -> Result<()> {
    write(dir, mib)?;
    let file = open(dir)?;
    fadvise(&file, 0, None, Advice::DontNeed)?;
    read(&file, mib)
}

pub(super) fn stream(input: &Input, test_dir: &TestDir<'_>) -> Result<Vec<f64>> {
    let rate = |seconds: f64| megabytes_per_second(input, seconds);
    let written = write(&test_dir.dir(), input.mib)?;
    let cold = test_dir.cold()?;
    let (seconds, cpu) = timed_with_cpu(|| read(&open(&cold.dir)?, input.mib))?;
    // The check follows the open, at which some file systems drop the cached pages.
    let file = open(&cold.dir)?;
    let warm =
        if is_resident(&file)? { rate(timed(|| read(&file, input.mib))?) } else { NOT_MEASURED };
    drop((file, cold));
    fs::remove_file(test_dir.dir().join(FILE_NAME))?;
    Ok(vec![rate(written), rate(seconds), cpu * 1e3 / input.mib as f64, warm])
}

pub(super) fn write_and_cold_read(input: &Input, test_dir: &TestDir<'_>) -> Result<Vec<f64>> {
    let written = write(&test_dir.dir(), input.mib)?;
    let cold = test_dir.cold()?;
    let seconds = timed(|| read(&open(&cold.dir)?, input.mib))?;
    Ok([written, seconds].map(|seconds| megabytes_per_second(input, seconds)).to_vec())
}

/// Reads the file through a mapping, as a program that loads a model does, and then copies it.
pub(super) fn mapped(input: &Input, test_dir: &TestDir<'_>) -> Result<Vec<f64>> {
    write(&test_dir.dir(), input.mib)?;
    let cold = test_dir.cold()?;
    let mapping = Mapping::new(&open(&cold.dir)?)?;
    let mut rng = SplitMix64::seed_from_u64(3);
    let mut parts: Vec<_> =
        mapping.bytes().chunks(PART_SIZE).zip((0..).step_by(PART_SIZE)).collect();
    parts.sort_by_cached_key(|_| rng.next_u64());
    let mut buffer = vec![0; PART_SIZE];
    let loaded = timed(|| {
        parts.into_iter().try_for_each(|(part, offset)| {
            buffer[..part.len()].copy_from_slice(part);
            check_offset(std::hint::black_box(&buffer), offset)
        })
    })?;
    drop((mapping, cold));
    let (source, copy) = (test_dir.dir().join(FILE_NAME), test_dir.dir().join("copy"));
    let copied = timed(|| {
        run_checked(Command::new("cp").arg(&source).arg(&copy))?;
        Ok(fs::File::open(&copy)?.sync_all()?)
    })?;
    read(&fs::File::open(&copy)?, input.mib)?;
    Ok([loaded, copied].map(|seconds| megabytes_per_second(input, seconds)).to_vec())
}

/// Writes, syncs and renames a small file again and again while the large one is written.
pub(super) fn neighbour(input: &Input, test_dir: &TestDir<'_>) -> Result<Vec<f64>> {
    let (dir, mut times) = (test_dir.dir(), Vec::new());
    thread::scope(|scope| {
        let writer = scope.spawn(|| write(&dir, input.mib));
        while times.is_empty() || !writer.is_finished() {
            let started = Instant::now();
            let mut file = fs::File::create(dir.join("note.new"))?;
            file.write_all(&NOTE)?;
            file.sync_all()?;
            drop(file);
            fs::rename(dir.join("note.new"), dir.join("note"))?;
            times.push(started.elapsed());
            thread::sleep(SAVE_INTERVAL);
        }
        join(writer)
    })?;
    let longest = times.iter().max().copied().unwrap_or_default();
    Ok([median(times), longest].map(|time| time.as_secs_f64() * 1e3).to_vec())
}

pub(super) fn random(input: &Input, test_dir: &TestDir<'_>) -> Result<Vec<f64>> {
    Ok(read_randomly(input, test_dir, input.mib.min(MAX_RANDOM_FILE_MIB))?.to_vec())
}

/// Random reads of the whole file. If that exceeds a mount's cache, nothing is read around them.
pub(super) fn misses(input: &Input, test_dir: &TestDir<'_>) -> Result<Vec<f64>> {
    let [rate, ..] = read_randomly(input, test_dir, input.mib)?;
    Ok(vec![rate])
}

/// Returns the rate of all reads, that of the first ones, and the CPU time of one in microseconds.
fn read_randomly(input: &Input, test_dir: &TestDir<'_>, mib: u64) -> Result<[f64; 3]> {
    write(&test_dir.dir(), mib)?;
    let mut rng = SplitMix64::seed_from_u64(2);
    let mut offsets: Vec<u64> = (0..mib << 20).step_by(BLOCK_SIZE).collect();
    offsets.sort_by_cached_key(|_| rng.next_u64());
    offsets.truncate(input.percent_of_files(RANDOM_READS) as usize);
    let cold = test_dir.cold()?;
    let file = open(&cold.dir)?;
    let mut block = [0; BLOCK_SIZE];
    let mut read = |offsets: &[u64]| {
        offsets.iter().try_for_each(|offset| {
            file.read_exact_at(&mut block, *offset)?;
            check_offset(&block, *offset)
        })
    };
    let (first, rest) = offsets.split_at(offsets.len().div_ceil(FIRST_READS_DIVISOR));
    let mut first_seconds = 0.0;
    let (seconds, cpu) = timed_with_cpu(|| {
        first_seconds = timed(|| read(first))?;
        read(rest)
    })?;
    drop((file, cold));
    fs::remove_file(test_dir.dir().join(FILE_NAME))?;
    let count = offsets.len() as f64;
    Ok([count / seconds, first.len() as f64 / first_seconds, cpu * 1e6 / count])
}
