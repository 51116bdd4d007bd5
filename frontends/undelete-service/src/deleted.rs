//! Finds all that the snapshots have below a directory, and that is missing now.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    fs::Metadata,
    io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use client::failure::{Kind, OrFail as _, Outcome};
use fs::{InodeNo, ListedSnapshot};

use crate::{
    node::Node,
    subject::Subject,
    versions::{Unreadable, cannot_read, unless_denied},
};

/// An entry that a snapshot has, and the current tree lacks.
pub struct Missing<'a> {
    /// The attributes in `snapshot`.
    pub metadata: Metadata,
    /// The newest snapshot that has it.
    pub snapshot: &'a ListedSnapshot,
}

/// What is missing below a directory.
#[derive(Default)]
pub struct MissingTree<'a> {
    /// By their paths from that directory.
    pub entries: BTreeMap<PathBuf, Missing<'a>>,
    /// Whether the caller may not read a directory, so that more may be missing.
    pub is_partial: bool,
    /// The snapshots that may have more, because a part of them cannot be read.
    pub unreadable: Unreadable<'a>,
}

/// A directory as the last snapshot has shown it.
struct Seen {
    /// The inode and its ctime, which changes with each entry.
    state: (InodeNo, i64, i64),
    subdirectories: Vec<OsString>,
}

struct Search<'a, 'b> {
    present: &'b [Node],
    seen: BTreeMap<PathBuf, Seen>,
    found: MissingTree<'a>,
}

impl<'a> MissingTree<'a> {
    /// Finds the entries below the path of `subject` that none of the `present` trees has. Each snapshot
    /// costs a lookup for each directory, and a listing only for the changed ones. Calls `progress`
    /// after each snapshot.
    pub fn find(subject: &'a Subject, present: &[Node], progress: &dyn Fn()) -> Outcome<Self> {
        let mut search = Search { present, seen: BTreeMap::new(), found: Self::default() };
        for snapshot in subject.snapshots.iter().rev() {
            match search.add(subject, snapshot) {
                // The schedule has deleted the snapshot meanwhile.
                Err(error) if error.kind() == io::ErrorKind::StaleNetworkFileHandle => {}
                added => added.or_fail(Kind::Failed, || cannot_read(snapshot))?,
            }
            progress();
        }
        Ok(search.found)
    }
}

impl<'a> Search<'a, '_> {
    fn add(&mut self, subject: &Subject, snapshot: &'a ListedSnapshot) -> io::Result<()> {
        let top = self.if_readable(snapshot, subject.find_in(snapshot))?;
        let Some(top) = top.flatten().filter(|it| it.metadata.is_dir()) else { return Ok(()) };
        let names = self.visit(&top, Path::new(""), snapshot)?;
        let mut stack = vec![(top, PathBuf::new(), names)];
        while let Some((directory, path, names)) = stack.last_mut() {
            let Some(name) = names.pop() else {
                stack.pop();
                continue;
            };
            let (child, path) =
                (self.if_readable(snapshot, directory.child(&name))?, path.join(name));
            if let Some(child) = child.flatten() {
                let names = self.visit(&child, &path, snapshot)?;
                stack.push((child, path, names));
            }
        }
        Ok(())
    }

    /// Notes a missing permission or damage, and turns it into `None`.
    fn if_readable<T>(
        &mut self,
        snapshot: &'a ListedSnapshot,
        result: io::Result<T>,
    ) -> io::Result<Option<T>> {
        let result = self.found.unreadable.tolerate(snapshot, unless_denied(result))?;
        self.found.is_partial |= matches!(result, Some(None));
        Ok(result.flatten())
    }

    /// Adds the missing entries of `directory`, and returns the names of its subdirectories.
    fn visit(
        &mut self,
        directory: &Node,
        path: &Path,
        snapshot: &'a ListedSnapshot,
    ) -> io::Result<Vec<OsString>> {
        let it = &directory.metadata;
        let state = (InodeNo(it.ino()).without_snapshot(), it.ctime(), it.ctime_nsec());
        if let Some(seen) = self.seen.get(path).filter(|seen| seen.state == state) {
            return Ok(seen.subdirectories.clone());
        }
        let compared = self.compare(directory, path, snapshot);
        let Some(subdirectories) = self.if_readable(snapshot, compared)? else {
            return Ok(Vec::new());
        };
        self.seen.insert(path.to_owned(), Seen { state, subdirectories: subdirectories.clone() });
        Ok(subdirectories)
    }

    fn compare(
        &mut self,
        directory: &Node,
        path: &Path,
        snapshot: &'a ListedSnapshot,
    ) -> io::Result<Vec<OsString>> {
        let (mut present, mut subdirectories) = (Vec::new(), Vec::new());
        for top in self.present {
            if let Some(found) = top.descend(path)?.filter(|it| it.metadata.is_dir()) {
                present.push(found.names()?);
            }
        }
        for (name, is_directory) in directory.entries()? {
            let is_present = present.iter().any(|names| names.binary_search(&name).is_ok());
            if !is_present
                && !self.found.entries.contains_key(&path.join(&name))
                && let Some(Some(Node { metadata, .. })) =
                    self.found.unreadable.tolerate(snapshot, directory.child(&name))?
            {
                self.found.entries.insert(path.join(&name), Missing { metadata, snapshot });
            }
            subdirectories.extend(is_directory.then_some(name));
        }
        Ok(subdirectories)
    }
}
