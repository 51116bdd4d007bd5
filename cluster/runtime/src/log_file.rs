//! A log file of bounded size.
//!
//! A full file is copied to `NAME.1` and truncated. Renaming it would not do: it is also the
//! standard error of this process and of its children, which would go on writing to the old file.

use std::{
    fs::{File, Permissions},
    io::{self, Read as _, Write},
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
};

use parking_lot::Mutex;

/// Environment variable: the file to log to instead of standard error.
pub const FILE_ENV: &str = "PLUMERIA_LOG_FILE";

/// How a log can begin: with a message as text or JSON, an error, or a panic. `0` is any digit.
const BEGINNINGS: [&[u8]; 5] = [
    b"0000-00-00T00:00:00.000000Z ",
    br#"{"timestamp":"0000-00-00T00:00:00.000000Z","level":""#,
    // The notes of the rate limit have sorted keys.
    br#"{"level":"WARN","message":""#,
    b"error: ",
    b"\nthread '",
];

/// The file, if any, that is not a log but that the rotation of a log at `path` would overwrite.
pub fn endangered_by_rotation(path: &Path) -> Option<PathBuf> {
    [path.to_owned(), path.with_added_extension("1")].into_iter().find(|file| is_foreign(file))
}

fn is_foreign(path: &Path) -> bool {
    if !path.metadata().is_ok_and(|found| found.is_file() && found.len() > 0) {
        return false;
    }
    let mut head = Vec::new();
    let read = File::open(path).and_then(|file| file.take(64).read_to_end(&mut head));
    head.iter_mut().filter(|byte| byte.is_ascii_digit()).for_each(|digit| *digit = b'0');
    // Another process may just have rotated the file.
    !matches!(read, Ok(0)) && !BEGINNINGS.iter().any(|beginning| head.starts_with(beginning))
}

/// Opens or creates a log for appending. Logs name files, so other users cannot read them.
pub fn open(path: &Path) -> io::Result<File> {
    let file = File::options().create(true).append(true).mode(0o600).open(path)?;
    make_private(path);
    make_private(&path.with_added_extension("1"));
    Ok(file)
}

/// Closes a log that all users can read. A mode that admits only a group is somebody's choice.
pub(crate) fn make_private(path: &Path) {
    if path.symlink_metadata().is_ok_and(|found| found.is_file() && found.mode() & 0o004 != 0) {
        // Only the owner can, and some file systems have no modes.
        let _ = std::fs::set_permissions(path, Permissions::from_mode(0o600));
    }
}

/// A log that is rotated when it reaches its size limit.
pub struct RotatingFile {
    /// Opened for appending, so that all writers continue at the start after a truncation.
    file: Mutex<File>,
    path: PathBuf,
    max_bytes: u64,
}

impl RotatingFile {
    /// Opens or creates the log at `path`.
    pub fn open(path: &Path, max_bytes: u64) -> io::Result<Self> {
        Ok(Self { file: Mutex::new(open(path)?), path: std::path::absolute(path)?, max_bytes })
    }

    fn is_full(&self, file: &File) -> bool {
        file.metadata().is_ok_and(|found| found.is_file() && found.len() >= self.max_bytes)
    }

    /// Does nothing while another process rotates the file. That process may be stopped, so waiting
    /// for it could block this one.
    fn rotate(&self, file: &File) {
        if matches!(file.try_lock(), Err(std::fs::TryLockError::WouldBlock)) {
            return;
        }
        if self.is_full(file) {
            // On a full disk the copy fails, and the truncation matters all the more.
            let _ = std::fs::copy(&self.path, self.path.with_added_extension("1"));
            let _ = file.set_len(0);
        }
        let _ = file.unlock();
    }
}

impl Write for &RotatingFile {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut file = self.file.lock();
        if self.is_full(&file) {
            self.rotate(&file);
        }
        file.write(line)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_writers_keep_the_newest_lines_within_the_limit() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.log");
        let writers = [(); 2].map(|()| RotatingFile::open(&path, 100).unwrap());
        for number in 0..1005 {
            (&writers[number % 2]).write_all(format!("line {number:04}\n").as_bytes()).unwrap();
        }
        let read = |name| std::fs::read_to_string(dir.path().join(name)).unwrap();
        let expected: String = (990..1005).map(|number| format!("line {number:04}\n")).collect();
        assert_eq!(read("a.log.1") + &read("a.log"), expected);
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 2);
    }
}
