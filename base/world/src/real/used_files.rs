//! Notices files that another program has deleted while this process needs them.
//!
//! Reads and writes through an open descriptor go on succeeding, so the loss would otherwise show
//! only at the next start.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{Arc, Weak},
};

use parking_lot::Mutex;

static WATCHES: Mutex<Vec<Weak<UsedFiles>>> = Mutex::new(Vec::new());

/// The files in one directory that this process has opened on the real disk, and has not removed.
pub struct UsedFiles {
    dir: PathBuf,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Each file with a serial number, which tells it from an earlier one of the same name.
    files: BTreeMap<PathBuf, u64>,
    last_serial: u64,
}

impl UsedFiles {
    /// Records the files of `dir` from now on, until the result is dropped.
    #[must_use]
    pub fn watch(dir: PathBuf) -> Arc<Self> {
        let watch = Arc::new(Self { dir, state: Mutex::default() });
        let mut watches = WATCHES.lock();
        watches.retain(|it| it.strong_count() > 0);
        watches.push(Arc::downgrade(&watch));
        watch
    }

    /// One of the files that no longer exists. Blocks.
    #[must_use]
    pub fn find_deleted(&self) -> Option<PathBuf> {
        let files = self.state.lock().files.clone();
        let is_deleted = |(path, serial): &(PathBuf, u64)| {
            matches!(path.try_exists(), Ok(false))
                && self.state.lock().files.get(path) == Some(serial)
        };
        files.into_iter().find(is_deleted).map(|(path, _)| path)
    }
}

/// Call this after `path` was opened or given to a file.
pub(super) fn add(path: &Path) {
    update(path, |State { files, last_serial }| {
        *last_serial += 1;
        files.entry(path.to_owned()).or_insert(*last_serial);
    });
}

/// Call this before `path` is removed or renamed.
pub(super) fn remove(path: &Path) {
    update(path, |state| {
        state.files.remove(path);
    });
}

fn update(path: &Path, change: impl Fn(&mut State)) {
    for watch in WATCHES.lock().iter().filter_map(Weak::upgrade) {
        if path.parent() == Some(&watch.dir) {
            change(&mut watch.state.lock());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Disk as _, real::disk::RealDisk};

    #[test]
    fn only_deletions_by_others_count() {
        let (dir, disk) = (tempfile::tempdir().unwrap(), RealDisk::default());
        let watch = UsedFiles::watch(dir.path().to_owned());
        let [kept, removed] = ["kept", "removed"].map(|name| dir.path().join(name));
        disk.replace(&kept, b"").unwrap();
        disk.replace(&removed, b"").unwrap();
        disk.remove(&removed).unwrap();
        assert_eq!(watch.find_deleted(), None);
        std::fs::remove_file(&kept).unwrap();
        assert_eq!(watch.find_deleted(), Some(kept));
    }
}
