//! Checks a file that all mounts overwrite and extend while its quota or its disks are full.
//!
//! The writes are made one at a time. Afterwards each mount must have exactly the bytes that the calls
//! have accepted.

use std::{
    fs::File,
    io::ErrorKind,
    os::unix::fs::FileExt as _,
    path::PathBuf,
    time::{Duration, Instant},
};

use anyhow::{Context as _, ensure};

use super::Random;

/// A write begins at most this far before the end of the file, and is at most twice as long.
const TAIL_BYTES: u64 = 256 << 10;
/// A history ends after this many refused overwrites, and fails if they exceed [`TIMEOUT`].
const REFUSALS: usize = 8;
const TIMEOUT: Duration = Duration::from_secs(180);

/// Runs one history in `directories`, which are one directory on several mounts. Returns the number
/// of writes.
pub(super) fn run(directories: &[PathBuf], seed: u64) -> anyhow::Result<usize> {
    let open = |directory: &PathBuf| {
        File::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(true)
            .open(directory.join("full"))
    };
    let files = directories.iter().map(open).collect::<Result<Vec<_>, _>>()?;
    let (mut random, deadline) = (Random(seed), Instant::now() + TIMEOUT);
    let (mut expected, mut writes, mut refusals) = (Vec::new(), 0, 0);
    while refusals < REFUSALS {
        ensure!(Instant::now() < deadline, "only {refusals} of {writes} writes were refused");
        writes += 1;
        let writer = &files[random.below(files.len() as u64) as usize];
        let offset = expected.len().saturating_sub(random.below(TAIL_BYTES) as usize);
        let bytes = vec![writes as u8; 1 + random.below(2 * TAIL_BYTES) as usize];
        // This fills the page cache.
        compare(writer, offset, &expected).context(format!("before write {writes}"))?;
        let count = match writer.write_at(&bytes, offset as u64) {
            Err(error)
                if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) =>
            {
                0
            }
            result => result?,
        };
        refusals += usize::from(count < bytes.len() && offset + count < expected.len());
        expected.resize(expected.len().max(offset + count), 0);
        expected[offset..offset + count].copy_from_slice(&bytes[..count]);
        // The writer reads first, because another mount's read takes its pages away.
        for file in [writer].into_iter().chain(&files) {
            let write =
                || format!("write {writes} took {count} of {} bytes at {offset}", bytes.len());
            compare(file, offset, &expected).with_context(write)?;
        }
    }
    Ok(writes)
}

/// Compares the size of `file`, and its bytes from `offset` on.
fn compare(file: &File, offset: usize, expected: &[u8]) -> anyhow::Result<()> {
    let mut found = vec![0; expected.len() - offset];
    file.read_exact_at(&mut found, offset as u64)?;
    ensure!(found == expected[offset..], "a mount reads other bytes than were accepted");
    let size = file.metadata()?.len();
    ensure!(size == expected.len() as u64, "the size is {size}, not {}", expected.len());
    Ok(())
}
