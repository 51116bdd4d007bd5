//! The temporary file through which a file is replaced.
//!
//! Several threads or processes may replace one file at the same time, so each locks its own
//! temporary file: `NAME.new`, `NAME.1.new` and so on. None waits for another, and a file that a
//! crash has left is reused.

use std::{
    fs::{self, TryLockError},
    io,
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

const MAX_WRITERS: u32 = 1024;

/// Opens a temporary file beside `target`. No other caller gets it while it is open.
pub(super) fn open(target: &Path, mode: u32) -> io::Result<(fs::File, PathBuf)> {
    let mut options = fs::OpenOptions::new();
    options.write(true).create(true).mode(mode);
    for number in 0..MAX_WRITERS {
        let path = match number {
            0 => target.with_added_extension("new"),
            _ => target.with_added_extension(format!("{number}.new")),
        };
        let file = options.open(&path)?;
        // On a file system without locks, a single writer must still succeed.
        let is_taken = matches!(file.try_lock(), Err(TryLockError::WouldBlock));
        // The previous holder may have renamed the file since it was opened.
        if !is_taken && is_at(&file, &path)? {
            return Ok((file, path));
        }
    }
    Err(io::Error::other("too many processes are replacing the file; try again"))
}

fn is_at(file: &fs::File, path: &Path) -> io::Result<bool> {
    match fs::metadata(path) {
        Ok(found) => Ok(found.ino() == file.metadata()?.ino()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use crate::{Disk as _, real::disk::RealDisk};

    const DISK: RealDisk = RealDisk { private: false, keeps_owners: false };

    #[test]
    #[ignore = "part of the search"]
    fn search_concurrent_replacements_are_atomic() {
        let dir = tempfile::tempdir().unwrap();
        let path = &dir.path().join("file");
        let versions = &["a", "bbb", "ccccc", "ddddddd"];
        std::thread::scope(|scope| {
            for version in versions {
                scope.spawn(move || {
                    for _ in 0..50 {
                        let result = DISK.replace(path, version.as_bytes());
                        let found = std::fs::read_to_string(path).unwrap();
                        assert!(versions.contains(&&*found), "{found:?}");
                        result.unwrap();
                    }
                });
            }
        });
        assert_eq!(DISK.list(dir.path()).unwrap(), [path.as_path()]);
    }

    #[test]
    fn stalled_writer_keeps_its_file_until_it_exits() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let (stalled, temporary) = super::open(&path, 0o600).unwrap();
        std::fs::write(&temporary, "unfinished").unwrap();
        DISK.replace(&path, b"first").unwrap();
        assert_eq!(DISK.read(&temporary).unwrap(), b"unfinished");
        stalled.unlock().unwrap();
        DISK.replace(&path, b"second").unwrap();
        assert_eq!(DISK.read(&path).unwrap(), b"second");
        assert_eq!(DISK.list(dir.path()).unwrap(), [path]);
    }
}
