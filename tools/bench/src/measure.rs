//! Measurement helpers: raw disk baselines, percentiles, and the memory and CPU use of processes.

use std::{
    fs,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    ptr,
    thread::ScopedJoinHandle,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result};
use launcher::Scratch;
use rustix::mm::{MapFlags, ProtFlags, mmap, munmap};
use world::procfs::Task;

/// Creates the scratch directory of a benchmark in `parent`.
pub(crate) fn scratch_in(parent: &Path) -> Result<Scratch> {
    Ok(Scratch::new(parent, "plumeria-bench.")?)
}

/// Waits for a thread, and returns its result.
pub(crate) fn join<T>(thread: ScopedJoinHandle<'_, Result<T>>) -> Result<T> {
    thread.join().ok().context("a workload thread panicked")?
}

/// A mapping of a whole file, which must not be empty and which nothing else may change.
pub(crate) struct Mapping {
    address: *mut libc::c_void,
    length: usize,
}

#[expect(unsafe_code, reason = "rustix has no safe mappings")]
impl Mapping {
    pub(crate) fn new(file: &fs::File) -> Result<Self> {
        Self::with(file, ProtFlags::READ, MapFlags::PRIVATE)
    }

    /// A mapping whose stores change the file.
    pub(crate) fn shared(file: &fs::File) -> Result<Self> {
        Self::with(file, ProtFlags::READ | ProtFlags::WRITE, MapFlags::SHARED)
    }

    fn with(file: &fs::File, protection: ProtFlags, flags: MapFlags) -> Result<Self> {
        let length = usize::try_from(file.metadata()?.len())?;
        // SAFETY: the kernel chooses the address.
        let address = unsafe { mmap(ptr::null_mut(), length, protection, flags, file, 0)? };
        Ok(Self { address, length })
    }

    /// Only a [shared](Self::shared) mapping can be written.
    pub(crate) fn bytes_mut(&mut self) -> &mut [u8] {
        // SAFETY: the range is mapped until the drop, and nothing else uses the file meanwhile.
        unsafe { std::slice::from_raw_parts_mut(self.address.cast(), self.length) }
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        // SAFETY: the range is mapped until the drop, and the benchmark does not change the file.
        unsafe { std::slice::from_raw_parts(self.address.cast(), self.length) }
    }
}

impl Drop for Mapping {
    #[expect(unsafe_code, reason = "rustix has no safe mappings")]
    fn drop(&mut self) {
        // SAFETY: nothing borrows the mapping any more.
        let _ = unsafe { munmap(self.address, self.length) };
    }
}

/// Whether every page of `file`, which must not be empty, is in the kernel's page cache.
#[expect(unsafe_code, reason = "rustix has no `mincore`")]
pub(crate) fn is_resident(file: &fs::File) -> Result<bool> {
    let mapping = Mapping::new(file)?;
    let mut pages = vec![0_u8; mapping.length.div_ceil(rustix::param::page_size())];
    // SAFETY: `pages` has one byte for each page of the mapping.
    if unsafe { libc::mincore(mapping.address, mapping.length, pages.as_mut_ptr()) } != 0 {
        return Err(std::io::Error::last_os_error()).context("mincore");
    }
    Ok(pages.iter().all(|page| page & 1 == 1))
}

/// Synced appends per second from one thread, written like a Raft log: 64 bytes at a time into
/// preallocated space.
pub(crate) fn append_stream(path: &Path, time: Duration) -> Result<f64> {
    let file = fs::File::options().write(true).create_new(true).open(path)?;
    let size = 4 << 20;
    file.write_all_at(&vec![0; size as usize], 0)?;
    file.sync_all()?;
    let record = [7; 64];
    let (started, mut count) = (Instant::now(), 0_u64);
    while started.elapsed() < time {
        file.write_all_at(&record, count * 64 % size)?;
        file.sync_data()?;
        count += 1;
    }
    Ok(count as f64 / started.elapsed().as_secs_f64())
}

/// Writes and syncs a new file of `mib` MiB sequentially, and returns MB/s.
pub(crate) fn sequential_write_rate(path: &Path, mib: u64) -> Result<f64> {
    let buffer = vec![0x5a; 1 << 20];
    let started = Instant::now();
    let file = fs::File::create(path)?;
    for at in 0..mib {
        file.write_all_at(&buffer, at << 20)?;
    }
    file.sync_data()?;
    Ok((mib << 20) as f64 / 1e6 / started.elapsed().as_secs_f64())
}

/// The size of the file that small writes are spread over, in bytes.
const SYNC_FILE_LEN: u64 = 64 << 20;

/// Returns the latencies of synced 4 KiB writes from `threads` threads, each to its own
/// preallocated file.
pub(crate) fn synced_writes(path: &Path, threads: u32, time: Duration) -> Result<Vec<Duration>> {
    let paths: Vec<PathBuf> =
        (0..threads).map(|number| path.with_extension(number.to_string())).collect();
    for path in paths.iter().filter(|path| !path.exists()) {
        sequential_write_rate(path, SYNC_FILE_LEN >> 20)?;
    }
    std::thread::scope(|scope| {
        let all: Vec<_> =
            paths.iter().map(|path| scope.spawn(|| write_and_sync(path, time))).collect();
        Ok(all.into_iter().map(join).collect::<Result<Vec<_>>>()?.concat())
    })
}

fn write_and_sync(path: &Path, time: Duration) -> Result<Vec<Duration>> {
    let file = fs::File::options().write(true).open(path)?;
    let (started, mut times) = (Instant::now(), Vec::new());
    while started.elapsed() < time {
        let (at, one) = (times.len() as u64 * 17 * 4096 % SYNC_FILE_LEN, Instant::now());
        file.write_all_at(&[7; 4096], at)?;
        file.sync_data()?;
        times.push(one.elapsed());
    }
    Ok(times)
}

/// The median.
pub(crate) fn median(times: Vec<Duration>) -> Duration {
    percentile(times, 50)
}

/// The given percentile, or zero if `times` is empty.
pub(crate) fn percentile(mut times: Vec<Duration>, percent: usize) -> Duration {
    times.sort_unstable();
    times.get(times.len() * percent / 100).copied().unwrap_or_default()
}

/// The resident memory of this process, in bytes.
pub(crate) fn resident_memory() -> Result<u64> {
    memory(&Task::own(), "VmRSS")
}

/// The resident memory of a process, in bytes.
pub(crate) fn resident_memory_of(pid: u32) -> Result<u64> {
    memory(&Task::of(pid), "VmRSS")
}

/// The peak resident memory of a process, in bytes.
pub(crate) fn peak_memory_of(pid: u32) -> Result<u64> {
    memory(&Task::of(pid), "VmHWM")
}

fn memory(process: &Task, field: &'static str) -> Result<u64> {
    process.status().and_then(|status| status.bytes(field)).context(field)
}

/// The CPU time used by this process.
pub(crate) fn cpu_time() -> Result<Duration> {
    read_cpu_time(&Task::own())
}

/// The CPU time used by a process.
pub(crate) fn cpu_time_of(pid: u32) -> Result<Duration> {
    read_cpu_time(&Task::of(pid))
}

fn read_cpu_time(process: &Task) -> Result<Duration> {
    let ticks = process.stat()?.ticks;
    Ok(Duration::from_millis(ticks * 1000 / rustix::param::clock_ticks_per_second()))
}

/// The system-wide CPU time used since boot.
pub(crate) fn system_cpu_time() -> Result<Duration> {
    let stat = fs::read_to_string("/proc/stat")?;
    // The first line sums all CPUs: user, nice, system, idle, iowait, irq, softirq.
    let all: Vec<u64> =
        stat.lines().next().context("stat")?.split_whitespace().flat_map(str::parse).collect();
    let busy = all.iter().take(7).sum::<u64>() - all[3] - all[4];
    Ok(Duration::from_millis(busy * 1000 / rustix::param::clock_ticks_per_second()))
}

#[cfg(test)]
mod tests {
    use std::{fs, io::Write as _};

    use super::{is_resident, scratch_in};

    #[test]
    fn a_file_is_resident_only_if_all_its_pages_are() {
        let scratch = scratch_in(&std::env::temp_dir()).unwrap();
        let mut file = fs::File::create_new(scratch.path().join("file")).unwrap();
        file.write_all(&[1; 10_000]).unwrap();
        assert!(is_resident(&file).unwrap());
        file.set_len(64 << 20).unwrap();
        assert!(!is_resident(&file).unwrap());
    }
}
