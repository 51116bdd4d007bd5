//! Workloads on one large file of incompressible data: sequential I/O and random reads.

use std::{fs, io::Write as _, os::unix::fs::FileExt as _, path::Path};

use anyhow::{Result, ensure};
use rand_xoshiro::{
    SplitMix64,
    rand_core::{RngCore as _, SeedableRng as _},
};
use rustix::fs::{Advice, fadvise};

use super::{
    Input,
    results::NOT_MEASURED,
    single_mount::{backdate, timed},
};
use crate::{
    cluster::TestDir,
    measure::{is_resident, system_cpu_time},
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

/// Writes and syncs the file, and returns the duration in seconds.
fn write(dir: &Path, mib: u64) -> Result<f64> {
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
fn read(file: &fs::File, mib: u64) -> Result<()> {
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
    let file = fs::File::open(dir.join(FILE_NAME))?;
    fadvise(&file, 0, None, Advice::DontNeed)?;
    read(&file, mib)
}

pub(super) fn stream(input: &Input, test_dir: &TestDir<'_>) -> Result<Vec<f64>> {
    let rate = |seconds: f64| (input.mib << 20) as f64 / 1e6 / seconds;
    let written = write(&test_dir.dir(), input.mib)?;
    let cold = test_dir.cold()?;
    let open = || fs::File::open(cold.dir.join(FILE_NAME));
    let (seconds, cpu) = timed_with_cpu(|| read(&open()?, input.mib))?;
    // The check follows the open, at which some file systems drop the cached pages.
    let file = open()?;
    let warm =
        if is_resident(&file)? { rate(timed(|| read(&file, input.mib))?) } else { NOT_MEASURED };
    drop((file, cold));
    fs::remove_file(test_dir.dir().join(FILE_NAME))?;
    Ok(vec![rate(written), rate(seconds), cpu * 1e3 / input.mib as f64, warm])
}

pub(super) fn random(input: &Input, test_dir: &TestDir<'_>) -> Result<Vec<f64>> {
    let mib = input.mib.min(MAX_RANDOM_FILE_MIB);
    write(&test_dir.dir(), mib)?;
    let mut rng = SplitMix64::seed_from_u64(2);
    let mut offsets: Vec<u64> = (0..mib << 20).step_by(BLOCK_SIZE).collect();
    offsets.sort_by_cached_key(|_| rng.next_u64());
    offsets.truncate(input.percent_of_files(RANDOM_READS) as usize);
    let cold = test_dir.cold()?;
    let file = fs::File::open(cold.dir.join(FILE_NAME))?;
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
    Ok(vec![count / seconds, first.len() as f64 / first_seconds, cpu * 1e6 / count])
}
