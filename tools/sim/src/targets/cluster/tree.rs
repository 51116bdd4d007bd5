//! The directories and names that the workload uses.

use fs::InodeNo;

use super::model::Register;

/// The number of names of files in each directory. Higher numbers are names of directories.
pub(super) const NAMES: u64 = 3;

/// The workload's directories. They are never deleted.
#[derive(Clone)]
pub(super) struct Tree {
    /// The directory that has the quota. It contains the others, but no files.
    pub(super) top: InodeNo,
    /// The directories of the files. A rename can move one into another.
    pub(super) dirs: Vec<InodeNo>,
}

impl Tree {
    /// Returns all names that a file can have.
    pub(super) fn file_names(&self) -> Vec<Dirent> {
        let names = |&dir| (0..NAMES).map(move |number| Dirent { dir, number });
        self.dirs.iter().flat_map(names).collect()
    }

    /// Returns all names that a directory can have. The first two are the initial ones.
    pub(super) fn directory_names(&self) -> Vec<Dirent> {
        let in_top = [NAMES, NAMES + 1].map(|number| Dirent { dir: self.top, number });
        let nested = self.dirs.iter().map(|&dir| Dirent { dir, number: NAMES });
        in_top.into_iter().chain(nested).collect()
    }

    /// Returns the names of files and of directories.
    pub(super) fn all_names(&self) -> Vec<Dirent> {
        [self.file_names(), self.directory_names()].concat()
    }
}

/// A name in one of the workload's directories.
#[derive(Clone, Copy)]
pub(super) struct Dirent {
    pub(super) dir: InodeNo,
    pub(super) number: u64,
}

impl Dirent {
    pub(super) const fn is_file(self) -> bool {
        self.number < NAMES
    }

    pub(super) fn name(self) -> Vec<u8> {
        let kind = if self.is_file() { "file" } else { "directory" };
        format!("{kind}-{}", self.number).into_bytes()
    }

    pub(super) const fn register(self) -> Register {
        Register::Name(self.dir.0, self.number)
    }
}
