//! Remembers the names under which the kernel has recently used inodes, so that logs and tools can
//! show paths.
//!
//! An inode does not record its names, and a search would take locks. The names here are hints:
//! one is out of date after another mount renamed the file, until the next lookup on this mount.

use std::{
    collections::{BTreeMap, VecDeque},
    ffi::OsStr,
    os::unix::ffi::OsStrExt as _,
    path::PathBuf,
    sync::Arc,
};

use fuse::Ino;

use crate::saved::SavedPath;

/// The number of names in each of the two generations of a table.
const GENERATION_SIZE: usize = 16_384;
/// The number of names that [`Paths::recent`] returns.
const RECENT_NAMES: usize = 32;
/// Limits the components of a path, because outdated names can form a cycle.
const MAX_DEPTH: usize = 64;
/// Approximate bytes of memory for a name.
const LINK_COST: usize = 128;

/// One name of an inode.
struct Link {
    ino: Ino,
    directory: Ino,
    name: Box<[u8]>,
}

/// A bounded map from inode numbers to names. A name that was not used for a whole generation is
/// dropped.
#[derive(Default)]
struct Table {
    current: BTreeMap<u64, Arc<Link>>,
    previous: BTreeMap<u64, Arc<Link>>,
}

impl Table {
    fn insert(&mut self, link: Arc<Link>) {
        if self.current.len() >= GENERATION_SIZE {
            self.previous = std::mem::take(&mut self.current);
        }
        self.current.insert(link.ino.0, link);
    }

    fn get(&mut self, ino: Ino) -> Option<Arc<Link>> {
        if let Some(link) = self.previous.remove(&ino.0)
            && !self.current.contains_key(&ino.0)
        {
            self.insert(link);
        }
        self.current.get(&ino.0).cloned()
    }

    fn remove(&mut self, ino: Ino) -> bool {
        self.current.remove(&ino.0).is_some() | self.previous.remove(&ino.0).is_some()
    }
}

/// The recent names of a mount. Directories have their own table, so that a scan of many files
/// does not displace them.
#[derive(Default)]
pub(crate) struct Paths {
    directories: Table,
    files: Table,
    /// The latest names, oldest first.
    recent: VecDeque<Arc<Link>>,
}

impl Paths {
    /// Notes that `name` in `directory` refers to `ino`.
    pub(crate) fn record(&mut self, (directory, name): (Ino, &[u8]), ino: Ino, is_directory: bool) {
        if name == b"." || name == b".." {
            return;
        }
        let link = Arc::new(Link { ino, directory, name: name.into() });
        self.recent.retain(|other| other.ino != ino);
        if self.recent.len() == RECENT_NAMES {
            self.recent.pop_front();
        }
        self.recent.push_back(Arc::clone(&link));
        if is_directory {
            self.directories.insert(link);
        } else {
            // The inode number may have been a directory's.
            self.directories.remove(ino);
            self.files.insert(link);
        }
    }

    /// Notes that this mount gave `ino` the name `to`.
    pub(crate) fn renamed(&mut self, ino: Ino, to: (Ino, &[u8])) {
        self.removed(to);
        let is_directory = self.directories.remove(ino);
        self.record(to, ino, is_directory);
    }

    /// Notes that this mount removed a name.
    pub(crate) fn removed(&mut self, (directory, name): (Ino, &[u8])) {
        self.recent.retain(|link| link.directory != directory || *link.name != *name);
    }

    /// Lists the names, the older generation first.
    pub(crate) fn save(&self) -> Vec<SavedPath> {
        let mut saved = Vec::new();
        for (table, is_directory) in [(&self.directories, true), (&self.files, false)] {
            saved.extend(table.previous.values().chain(table.current.values()).map(|link| {
                let (ino, directory) = (link.ino.0, link.directory.0);
                SavedPath { ino, directory, name: link.name.to_vec(), is_directory }
            }));
        }
        saved
    }

    /// The inverse of [`Self::save`].
    pub(crate) fn restore(paths: &[SavedPath]) -> Self {
        let mut restored = Self::default();
        for path in paths {
            let table =
                if path.is_directory { &mut restored.directories } else { &mut restored.files };
            let (ino, directory) = (Ino(path.ino), Ino(path.directory));
            table.insert(Arc::new(Link { ino, directory, name: path.name[..].into() }));
        }
        restored
    }

    /// Approximate bytes of memory.
    pub(crate) fn memory(&self) -> u64 {
        let tables = [&self.directories, &self.files];
        let links: usize = tables.iter().map(|it| it.current.len() + it.previous.len()).sum();
        (links * LINK_COST) as u64
    }

    /// The inodes that were looked up or created last.
    pub(crate) fn recent(&self) -> impl Iterator<Item = Ino> {
        self.recent.iter().map(|link| link.ino)
    }

    /// The known directories on the path of `ino`, which may be one itself, without the root.
    pub(crate) fn directories_of(&mut self, ino: Ino) -> Vec<Ino> {
        let directories = &mut self.directories;
        let first =
            directories.get(ino).or_else(|| directories.get(self.files.get(ino)?.directory));
        let links = std::iter::successors(first, |link| directories.get(link.directory));
        links.take(MAX_DEPTH).map(|link| link.ino).collect()
    }

    /// A relative path for a copy of the file `ino`, whose directory and name may be known better than
    /// here. Where the way to `root` is unknown, the path begins with an inode number.
    pub(crate) fn copy_path(&mut self, root: Ino, ino: Ino, link: Option<(Ino, &[u8])>) -> PathBuf {
        let link =
            link.map(|(directory, name)| Arc::new(Link { ino, directory, name: name.into() }));
        let directories = &mut self.directories;
        let parent = |link: &Arc<Link>| directories.get(link.directory).filter(|it| it.ino != root);
        let links = std::iter::successors(link.or_else(|| self.files.get(ino)), parent);
        let links: Vec<_> = links.take(MAX_DEPTH).collect();
        let top = links.last().map_or(ino, |link| link.directory);
        let mut path = PathBuf::new();
        path.extend((top != root && top != Ino::ROOT).then(|| format!("inode-{}", top.0)));
        path.extend(links.iter().rev().map(|link| OsStr::from_bytes(&link.name)));
        path
    }

    /// The path of `ino` from the root of the mount. It starts with `...` if an ancestor is unknown.
    pub(crate) fn path(&mut self, ino: Ino) -> Option<String> {
        if ino == Ino::ROOT {
            return Some("/".to_owned());
        }
        let mut link = self.directories.get(ino).or_else(|| self.files.get(ino))?;
        let mut path = String::new();
        for _ in 0..MAX_DEPTH {
            path = format!("/{}{path}", String::from_utf8_lossy(&link.name));
            if link.directory == Ino::ROOT {
                return Some(path);
            }
            let Some(parent) = self.directories.get(link.directory) else { break };
            link = parent;
        }
        Some(format!("...{path}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_follows_renames_and_outlasts_a_scan() {
        let (mut paths, dir, file) = (Paths::default(), Ino(2), Ino(3));
        paths.record((Ino::ROOT, b"dir"), dir, true);
        paths.record((dir, b"file"), file, false);
        paths.renamed(dir, (Ino::ROOT, b"new"));
        for number in 10..100_000 {
            paths.record((dir, b"other"), Ino(number), false);
            if number % 10_000 == 0 {
                assert_eq!(paths.path(file).as_deref(), Some("/new/file"));
            }
        }
        assert_eq!(paths.path(Ino(10)), None);
        assert_eq!(paths.recent().count(), RECENT_NAMES);
        paths.removed((dir, b"other"));
        assert_eq!(paths.recent().count(), 0);
    }

    #[test]
    fn cycle_of_outdated_names_ends() {
        let mut paths = Paths::default();
        paths.record((Ino(3), b"a"), Ino(2), true);
        paths.record((Ino(2), b"b"), Ino(3), true);
        assert!(paths.path(Ino(2)).unwrap().starts_with(".../b/a/"));
    }
}
