//! Finds the processes that have certain files of a mount open, in `/proc`.

use std::{collections::BTreeSet, io::ErrorKind, iter::successors, path::PathBuf};

use crate::{Ino, Process, descriptor::cached_stat, mount_table::MINOR_BITS};

/// Limits the ancestors of a process, because reused ids can form a cycle.
const MAX_ANCESTORS: usize = 1024;

/// The processes that have one of some files open, and their descendants. The methods may block.
pub struct FileUsers {
    /// The FUSE connection of the files.
    pub connection: u32,
    /// The files.
    pub files: BTreeSet<Ino>,
}

impl FileUsers {
    /// Whether `process` is one of them; `None` if that is unknown.
    #[must_use]
    pub fn includes(&self, process: Process) -> Option<bool> {
        let ancestors: Vec<_> = lineage(process).skip(1).map(|it| self.has_open(it)).collect();
        if self.has_open(process)? || ancestors.contains(&Some(true)) {
            return Some(true);
        }
        // To an ordinary user's daemon, every process has an ancestor that it cannot inspect. So that
        // one counts only if some file has no visible opener.
        (!ancestors.contains(&None) || self.all_have_visible_openers()?).then_some(false)
    }

    fn all_have_visible_openers(&self) -> Option<bool> {
        let descriptors = all_processes()?.into_iter().filter_map(|it| self.descriptors(it));
        Some(self.files.is_subset(&descriptors.flatten().map(|(_, ino)| ino).collect()))
    }

    /// The files of the mount that they can change through a mapping, without opening another.
    /// `None` if none of the processes is visible.
    #[must_use]
    pub fn writable_files(&self) -> Option<BTreeSet<Ino>> {
        let all = all_processes()?;
        let openers: Vec<_> = all.iter().copied().filter(|it| self.is_opener(*it)).collect();
        let mut files = BTreeSet::new();
        for user in all.into_iter().filter(|it| lineage(*it).any(|it| openers.contains(&it))) {
            for (link, ino) in self.descriptors(user).unwrap_or_default() {
                // The mode of the link shows how the file was opened.
                if link.symlink_metadata().is_ok_and(|it| !it.permissions().readonly()) {
                    files.insert(ino);
                }
            }
            let mappings = user.read("maps").unwrap_or_default();
            files.extend(mappings.lines().filter_map(|line| self.writable_mapping(line)));
        }
        (!openers.is_empty()).then_some(files)
    }

    fn is_opener(&self, process: Process) -> bool {
        self.has_open(process) == Some(true)
    }

    fn has_open(&self, process: Process) -> Option<bool> {
        Some(self.descriptors(process)?.iter().any(|(_, ino)| self.files.contains(ino)))
    }

    /// The links in `/proc` to the files of the mount that `process` has open.
    fn descriptors(&self, process: Process) -> Option<Vec<(PathBuf, Ino)>> {
        let mut found = Vec::new();
        for link in process.task()?.descriptors()? {
            if link.read_link().is_err_and(|error| error.kind() == ErrorKind::PermissionDenied) {
                return None;
            }
            found.extend(cached_stat(&link, self.connection).map(|it| (link, Ino(it.stx_ino))));
        }
        Some(found)
    }

    /// Parses `7f00-7f10 rw-s 00000000 00:2d 17 /mnt/file`.
    fn writable_mapping(&self, line: &str) -> Option<Ino> {
        let mut fields = line.split_whitespace();
        let (access, (major, minor)) = (fields.nth(1)?, fields.nth(1)?.split_once(':')?);
        let number = |digits| u32::from_str_radix(digits, 16).ok();
        let is_ours = number(major)? << MINOR_BITS | number(minor)? == self.connection;
        let ino = Ino(fields.next()?.parse().ok()?);
        (is_ours && access.contains('w') && access.contains('s')).then_some(ino)
    }
}

fn all_processes() -> Option<Vec<Process>> {
    let ids = world::procfs::process_ids().ok()?.into_iter();
    Some(ids.map(|id| Process::new(Process::UNKNOWN.caller(), id)).collect())
}

/// `process` and its ancestors.
fn lineage(process: Process) -> impl Iterator<Item = Process> {
    successors(Some(process), |it| it.parent()).take(MAX_ANCESTORS)
}

#[cfg(test)]
mod tests {
    use std::{
        os::unix::fs::MetadataExt as _,
        process::{Command, Stdio},
    };

    use rustix::{
        fs::{major, minor},
        process::{Uid, geteuid},
    };
    use world::testing::block_until;

    use super::*;

    /// The hidden ancestor is the process of root that has started the test.
    #[test]
    #[expect(clippy::disallowed_methods, reason = "the user ID belongs to a thread")]
    fn as_root_hidden_ancestor_may_have_a_file_that_no_visible_process_has() {
        if !geteuid().is_root() {
            assert!(std::env::var_os("CI").is_none(), "this test needs root");
            return eprintln!("skipped: this test needs root");
        }
        // The path keeps the inode number from being reused.
        let (file, _path) = tempfile::NamedTempFile::new().unwrap().into_parts();
        let found = file.metadata().unwrap();
        let connection = major(found.dev()) << MINOR_BITS | minor(found.dev());
        let users = FileUsers { connection, files: [Ino(found.ino())].into() };
        let as_ordinary_user = std::thread::spawn(move || {
            rustix::thread::set_thread_uid(Uid::from_raw(65534)).unwrap();
            let process = |id| Process::new(Process::UNKNOWN.caller(), id);
            let me = process(std::process::id());
            let mut opener =
                Command::new("cat").stdin(Stdio::piped()).stdout(file).spawn().unwrap();
            block_until("the opener is visible", || users.is_opener(process(opener.id())));
            assert_eq!(users.includes(me), Some(false), "the file has a visible opener");
            // Waiting closes its input.
            opener.wait().unwrap();
            assert_eq!(users.has_open(me), Some(false));
            assert_eq!(users.includes(me), None, "the file has no visible opener");
        });
        as_ordinary_user.join().unwrap();
    }
}
