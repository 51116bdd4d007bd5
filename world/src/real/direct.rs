//! Writes that bypass the page cache (`O_DIRECT`).

use std::{
    fs::{File, OpenOptions},
    io::{self, IoSlice},
    os::{fd::AsRawFd as _, unix::fs::OpenOptionsExt as _},
};

use rustix::io::{Errno, pwritev, retry_on_intr};

use crate::buffer::ALIGNMENT;

/// The kernel's limit on the buffers of one call.
const MAX_BUFFERS: usize = 1024;

/// Writes `parts` at `offset`. Returns `false` if the buffers or the file system do not allow direct
/// I/O; the caller must then write all parts in another way.
pub(super) fn write(file: &File, parts: &[&[u8]], mut offset: u64) -> io::Result<bool> {
    let is_aligned = |part: &&[u8]| (part.as_ptr().addr() | part.len()).is_multiple_of(ALIGNMENT);
    if !offset.is_multiple_of(ALIGNMENT as u64) || !parts.iter().all(is_aligned) {
        return Ok(false);
    }
    // The flag belongs to the open file, which readers share, so the file is opened again.
    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
    let Ok(direct) = OpenOptions::new().write(true).custom_flags(libc::O_DIRECT).open(path) else {
        return Ok(false);
    };
    let mut slices: Vec<IoSlice<'_>> = parts.iter().map(|part| IoSlice::new(part)).collect();
    let mut rest = &mut slices[..];
    while !rest.is_empty() {
        match retry_on_intr(|| pwritev(&direct, &rest[..rest.len().min(MAX_BUFFERS)], offset)) {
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
