//! Reads and writes that bypass the page cache (`O_DIRECT`).

use std::{
    fs::{File, OpenOptions},
    io::{self, IoSlice},
    os::{
        fd::AsRawFd as _,
        unix::fs::{FileExt as _, OpenOptionsExt as _},
    },
    sync::OnceLock,
};

use rustix::{
    fs::{OFlags, fcntl_getfl},
    io::{Errno, pwritev, retry_on_intr},
};

use crate::{buffer::ALIGNMENT, procfs};

/// The kernel's limit on the buffers of one call.
const MAX_BUFFERS: usize = 1024;

/// The number of `cachestat(2)` on all architectures that Rust supports, except MIPS.
const SYS_CACHESTAT: libc::c_long = 451;

fn is_aligned(buffer: &[u8]) -> bool {
    (buffer.as_ptr().addr() | buffer.len()).is_multiple_of(ALIGNMENT)
}

/// A second descriptor of a file, opened at its first use. The flag belongs to the open file, which
/// cached reads share.
#[derive(Default)]
pub(super) struct Direct(OnceLock<File>);

impl Direct {
    fn of(&self, file: &File) -> Option<&File> {
        if let Some(direct) = self.0.get() {
            return Some(direct);
        }
        let is_writable = fcntl_getfl(file).ok()?.contains(OFlags::RDWR);
        let mut options = OpenOptions::new();
        options.read(true).write(is_writable).custom_flags(libc::O_DIRECT);
        let direct = options.open(procfs::descriptor_path(file)).ok()?;
        Some(self.0.get_or_init(|| direct))
    }
}

/// The number of pages of a range that are in the page cache; `None` before Linux 6.5.
#[expect(unsafe_code, reason = "rustix does not have this call")]
pub(super) fn cached_pages(file: &File, offset: u64, length: u64) -> Option<u64> {
    let (range, mut counts) = ([offset, length], [0_u64; 5]);
    // SAFETY: the arrays have the layouts of `struct cachestat_range` and `struct cachestat`, and
    // outlive the call.
    let result = unsafe {
        libc::syscall(SYS_CACHESTAT, file.as_raw_fd(), range.as_ptr(), counts.as_mut_ptr(), 0)
    };
    (result == 0).then_some(counts[0])
}

/// Fills `buffer` from `offset`. Returns `false` if direct I/O is not possible or has failed; a
/// cached read then reports any error.
pub(super) fn read(file: &File, direct: &Direct, buffer: &mut [u8], offset: u64) -> bool {
    offset.is_multiple_of(ALIGNMENT as u64)
        && is_aligned(buffer)
        && direct.of(file).is_some_and(|direct| direct.read_exact_at(buffer, offset).is_ok())
}

/// Writes `parts` at `offset`. Returns `false` if the buffers or the file system do not allow direct
/// I/O; the caller must then write all parts in another way.
pub(super) fn write(
    file: &File,
    direct: &Direct,
    parts: &[&[u8]],
    mut offset: u64,
) -> io::Result<bool> {
    if !offset.is_multiple_of(ALIGNMENT as u64) || !parts.iter().copied().all(is_aligned) {
        return Ok(false);
    }
    let Some(direct) = direct.of(file) else { return Ok(false) };
    let mut slices: Vec<IoSlice<'_>> = parts.iter().map(|part| IoSlice::new(part)).collect();
    let mut rest = &mut slices[..];
    while !rest.is_empty() {
        match retry_on_intr(|| pwritev(direct, &rest[..rest.len().min(MAX_BUFFERS)], offset)) {
            // The device may need a larger alignment.
            Ok(0) | Err(Errno::INVAL) => return Ok(false),
            Ok(written) => {
                IoSlice::advance_slices(&mut rest, written);
                offset += written as u64;
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use crate::{OpenMode, World, buffer::Buffer};

    use super::*;

    #[tokio::test]
    async fn direct_read_sees_unsynced_writes() {
        let dir = tempfile::tempdir().unwrap();
        let file = World::real().disk.open(&dir.path().join("f"), OpenMode::Create).unwrap();
        let content: Vec<u8> = (0..2 << 20).map(|at| (at % 251) as u8).collect();
        file.write_all_at(&content, 0).unwrap();
        assert!(!file.is_uncached(0, 1 << 20));
        let mut buffer = Buffer::new(1 << 20);
        for offset in [4096, 5] {
            file.read_direct_at(&mut buffer, offset as u64).unwrap();
            assert!(content[offset..].starts_with(&buffer), "offset {offset}");
        }
        assert!(file.read_direct_at(&mut buffer, 3 << 19).is_err());
    }

    #[tokio::test]
    async fn direct_write_replaces_cached_pages() {
        let dir = tempfile::tempdir().unwrap();
        let file = World::real().disk.open(&dir.path().join("f"), OpenMode::Create).unwrap();
        let mut buffer = Buffer::new(1 << 20);
        buffer.iter_mut().enumerate().for_each(|(at, byte)| *byte = (at % 251) as u8);
        let aligned: Vec<&[u8]> = buffer.chunks(ALIGNMENT).cycle().take(MAX_BUFFERS + 9).collect();
        for (parts, offset) in [(&aligned[..], 4096), (&aligned[1..], 5), (&[&buffer[1..]], 0)] {
            let expected = parts.concat();
            let mut found = vec![7; expected.len()];
            file.write_all_at(&found, offset).unwrap();
            file.write_direct_at(parts, offset).unwrap();
            file.read_exact_at(&mut found, offset).unwrap();
            assert!(found == expected, "offset {offset}");
        }
    }
}
