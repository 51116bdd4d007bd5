//! Checks buffered, unaligned reads and `stat` of a file that all mounts append to and truncate.
//!
//! A read through the page cache is not atomic, so it is checked byte by byte. The changes are made one
//! at a time, and so form a known sequence of versions. A call may see the last version that was
//! complete when it began, and each later one that had begun when it returned.

use std::{
    fs::{self, File},
    io::Write as _,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    time::{Duration, Instant},
};

use anyhow::{Context as _, ensure};
use parking_lot::Mutex;

use super::{Random, in_threads, mix};

const READERS_PER_MOUNT: usize = 3;
const MAX_RECORD_BYTES: u64 = 700;
/// One change in this many is a truncation.
const CHANGES_PER_TRUNCATION: u64 = 12;
/// The longest pause after an operation.
const MAX_PAUSE: Duration = Duration::from_millis(3);

impl Random {
    fn pause(&mut self) {
        std::thread::sleep(Duration::from_micros(self.below(MAX_PAUSE.as_micros() as u64)));
    }
}

/// The contents of the file after each change that has begun.
struct Versions {
    begun: Mutex<Vec<Arc<Vec<u8>>>>,
    /// The index of the last complete version.
    complete: AtomicUsize,
}

impl Versions {
    /// Returns the result of `call`, and the versions that it may have seen.
    fn during<T>(&self, call: impl FnOnce() -> T) -> (T, Vec<Arc<Vec<u8>>>) {
        let first = self.complete.load(SeqCst);
        let result = call();
        (result, self.begun.lock()[first..].to_vec())
    }
}

fn open_for_append(path: &Path) -> std::io::Result<File> {
    File::options().append(true).open(path)
}

/// Appends and truncates through random mounts until `end`. Returns the number of changes.
fn write(paths: &[PathBuf], versions: &Versions, seed: u64, end: Instant) -> anyhow::Result<usize> {
    let kept = paths.iter().map(|path| open_for_append(path)).collect::<Result<Vec<_>, _>>()?;
    let (mut random, mut contents) = (Random(seed), Vec::new());
    while Instant::now() < end {
        let mount = random.below(paths.len() as u64) as usize;
        let reopened =
            (random.below(2) == 0).then(|| open_for_append(&paths[mount])).transpose()?;
        let (mut file, old_size) = (reopened.as_ref().unwrap_or(&kept[mount]), contents.len());
        let truncates = random.below(CHANGES_PER_TRUNCATION) == 0;
        if truncates {
            contents.truncate((random.below(old_size as u64 + 1) * random.below(2)) as usize);
        } else {
            // No byte is zero, so that padding cannot pass for data.
            let length = 1 + random.below(MAX_RECORD_BYTES);
            contents.extend((0..length).map(|_| 1 + random.below(255) as u8));
        }
        versions.begun.lock().push(Arc::new(contents.clone()));
        if truncates {
            file.set_len(contents.len() as u64)?;
        } else {
            file.write_all(&contents[old_size..])?;
        }
        versions.complete.fetch_add(1, SeqCst);
        random.pause();
    }
    Ok(versions.complete.load(SeqCst))
}

/// Checks that a read of `length` bytes at `offset` may return `bytes`.
fn check_read(
    (offset, length): (usize, usize),
    bytes: &[u8],
    versions: &[Arc<Vec<u8>>],
) -> anyhow::Result<()> {
    let describe = || {
        let sizes = Vec::from_iter(versions.iter().map(|version| version.len()));
        let count = bytes.len();
        format!("a read of {length} bytes at {offset} gave {count}, with the sizes {sizes:?}")
    };
    for (at, byte) in (offset..).zip(bytes) {
        let was_written = versions.iter().any(|version| version.get(at) == Some(byte));
        ensure!(was_written, "{}: byte {at} is {byte}, which was not written", describe());
    }
    let may_end = versions.iter().any(|version| version.len() <= offset + bytes.len());
    ensure!(bytes.len() == length || may_end, "{}: it ended too early", describe());
    Ok(())
}

/// Reads and calls `stat` until `end`, through `kept` and through new descriptors. Returns the number
/// of calls.
fn read(
    (path, kept): (&Path, &File),
    versions: &Versions,
    seed: u64,
    end: Instant,
) -> anyhow::Result<usize> {
    let (mut random, mut calls) = (Random(seed), 0);
    while Instant::now() < end {
        let (size, seen) = versions.during(|| match random.below(4) {
            0 => fs::metadata(path).map(|it| Some(it.len())),
            1 => kept.metadata().map(|it| Some(it.len())),
            _ => Ok(None),
        });
        if let Some(size) = size? {
            let sizes = Vec::from_iter(seen.iter().map(|version| version.len() as u64));
            ensure!(sizes.contains(&size), "stat gave the size {size}, not one of {sizes:?}");
        } else {
            let reopened = (random.below(4) == 0).then(|| File::open(path)).transpose()?;
            let offset = random.below(seen[0].len() as u64 + 100);
            let mut buffer = vec![0; 1 + random.below(10_000) as usize];
            let file = reopened.as_ref().unwrap_or(kept);
            let (count, seen) = versions.during(|| file.read_at(&mut buffer, offset));
            check_read((offset as usize, buffer.len()), &buffer[..count?], &seen)
                .context(if reopened.is_some() { "new descriptor" } else { "old descriptor" })?;
        }
        calls += 1;
        if random.below(4) == 0 {
            random.pause();
        }
    }
    Ok(calls)
}

/// Uses a new file through each of `directories` until `end`. Returns the number of operations.
pub(super) fn run(directories: &[PathBuf], seed: u64, end: Instant) -> anyhow::Result<usize> {
    let paths = Vec::from_iter(directories.iter().map(|directory| directory.join("Log")));
    // Descriptors that are opened while the file is old use the page cache.
    File::create(&paths[0])?.set_modified(std::time::UNIX_EPOCH)?;
    let kept = paths.iter().map(File::open).collect::<Result<Vec<_>, _>>()?;
    let versions = Versions { begun: Mutex::new(vec![Arc::default()]), complete: 0.into() };
    let readers = paths.iter().zip(&kept).cycle().take(paths.len() * READERS_PER_MOUNT);
    let clients = (0..).zip(readers.map(Some).chain([None]));
    let counts = in_threads(clients, |(client, reader)| match reader {
        Some((path, kept)) => read((path, kept), &versions, mix(mix(1, seed), client), end)
            .with_context(|| path.display().to_string()),
        None => write(&paths, &versions, seed, end).context("changing the log"),
    });
    counts.into_iter().sum()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::check_read;

    #[test]
    fn accepts_only_written_bytes_and_real_ends() {
        let versions = [Arc::new(vec![1, 2, 3]), Arc::new(vec![1, 2, 3, 4, 5])];
        let is_valid = |bytes: &[u8]| check_read((1, 9), bytes, &versions).is_ok();
        assert!(is_valid(&[2, 3]) && is_valid(&[2, 3, 4, 5]));
        assert!(!is_valid(&[2, 3, 0]) && !is_valid(&[2]) && !is_valid(&[2, 3, 4, 5, 0]));
    }
}
