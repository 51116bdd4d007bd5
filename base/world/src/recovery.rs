//! Prepares a file that an earlier process has written for being recovered from.

use std::io;

use crate::{File, buffer::ALIGNMENT};

const STEP_BYTES: usize = 1 << 20;

/// Makes all that can be read from `file` durable. Call this before reading it.
///
/// A sync alone is not enough. When one fails, Linux marks the pages clean and keeps them in its cache.
/// The next process then reads records that are not on the disk, and its own sync succeeds without
/// writing them. So this writes the content again.
///
/// # Errors
/// If a write or the sync fails. Pages that cannot be read are left to the caller.
pub fn make_durable(file: &dyn File) -> io::Result<()> {
    let (size, mut buffer) = (file.size()?, vec![0; STEP_BYTES]);
    for start in (0..size).step_by(STEP_BYTES) {
        let bytes = &mut buffer[..(size - start).min(STEP_BYTES as u64) as usize];
        if file.read_exact_at(bytes, start).is_ok() {
            file.write_all_at(bytes, start)?;
            continue;
        }
        for (at, page) in (start..).step_by(ALIGNMENT).zip(bytes.chunks_mut(ALIGNMENT)) {
            if file.read_exact_at(page, at).is_ok() {
                file.write_all_at(page, at)?;
            }
        }
    }
    file.sync()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Disk as _, OpenMode,
        testing::{FaultyDisk, Operation},
    };

    #[test]
    fn all_readable_pages_of_a_failed_sync_reach_the_disk() {
        let (disk, path) = (FaultyDisk::in_memory(), "/file".as_ref());
        disk.replace(path, b"").unwrap();
        let (file, mut bytes) =
            (disk.open(path, OpenMode::Write).unwrap(), vec![1; STEP_BYTES + 9]);
        file.write_all_at(&bytes, 0).unwrap();
        disk.fail(Operation::Sync, io::ErrorKind::Other);
        assert!(file.sync().is_err() && make_durable(&*file).is_err());
        disk.stop_failing(Operation::Sync);
        disk.intercept(|call| match call.operation == Operation::Read && call.range.contains(&0) {
            true => Err(io::ErrorKind::Other.into()),
            false => Ok(()),
        });
        make_durable(&*file).unwrap();
        disk.intercept(|_| Ok(()));
        disk.lose_power(|| false);
        bytes[..ALIGNMENT].fill(0);
        assert!(disk.read(path).unwrap() == bytes);
    }
}
