//! The distinct versions of a path, and the entries that a directory has lost.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    fs::Metadata,
    io::{self, Read as _},
    os::unix::fs::MetadataExt as _,
};

use client::failure::{Kind, OrFail as _, Outcome};
use fs::{InodeNo, ListedSnapshot};
use rustix::{fs::readlinkat, io::Errno};

use crate::{
    attributes,
    node::{self, Node},
    subject::Subject,
};

/// Larger files are not compared. They count as changed whenever their inodes have changed.
const MAX_COMPARED_BYTES: u64 = 16 << 20;

/// A state that a path has in consecutive snapshots.
pub struct Version<'a> {
    /// The attributes.
    pub metadata: Metadata,
    /// The snapshots that have it, oldest first. There is at least one.
    pub snapshots: Vec<&'a ListedSnapshot>,
    /// Whether the path has this state now.
    pub is_current: bool,
}

/// An entry that a directory had in a snapshot, and has no longer.
pub struct Deleted<'a> {
    /// The name.
    pub name: OsString,
    /// The attributes in `snapshot`.
    pub metadata: Metadata,
    /// The newest snapshot that has it.
    pub snapshot: &'a ListedSnapshot,
}

/// What the snapshots have of a path.
pub struct History<'a> {
    subject: &'a Subject,
    /// The file as it is now.
    pub current: Option<Node>,
    /// Newest first.
    pub versions: Vec<Version<'a>>,
    /// The snapshots in which the caller may not look for the path, newest first.
    pub denied: Vec<&'a ListedSnapshot>,
    /// The snapshots that have failed.
    pub unreadable: Unreadable<'a>,
}

/// The snapshots that could not be read in full, each with its first error.
#[derive(Default)]
pub struct Unreadable<'a>(pub Vec<(&'a ListedSnapshot, io::Error)>);

impl<'a> Unreadable<'a> {
    /// Turns an error of a damaged or half-restored `snapshot` into `None`, and notes it.
    pub(crate) fn tolerate<T>(
        &mut self,
        snapshot: &'a ListedSnapshot,
        result: io::Result<T>,
    ) -> io::Result<Option<T>> {
        match result {
            Err(error) if is_damage(&error) => {
                if self.0.iter().all(|(known, _)| known.id != snapshot.id) {
                    self.0.push((snapshot, error));
                }
                Ok(None)
            }
            result => result.map(Some),
        }
    }
}

/// Whether `error` is how a mount reports what it cannot read.
pub(crate) fn is_damage(error: &io::Error) -> bool {
    Errno::from_io_error(error) == Some(Errno::IO)
}

/// Whether nothing has changed between two views of a file.
fn is_unchanged(one: &Metadata, other: &Metadata) -> bool {
    let state = |it: &Metadata| (InodeNo(it.ino()).without_snapshot(), it.ctime(), it.ctime_nsec());
    state(one) == state(other) && attributes::summary(one) == attributes::summary(other)
}

fn is_large(node: &Node) -> bool {
    node.metadata.is_file() && node.metadata.len() > MAX_COMPARED_BYTES
}

fn are_equal(one: &Node, other: &Node) -> io::Result<bool> {
    let compare = || {
        Ok(attributes::summary(&one.metadata) == attributes::summary(&other.metadata)
            && !is_large(one)
            && have_same_content(one, other)?
            && attributes::xattrs(one)? == attributes::xattrs(other)?)
    };
    Ok(is_unchanged(&one.metadata, &other.metadata) || is_shown(compare())?)
}

/// The result of a comparison. Files that cannot be read count as different.
fn is_shown(is_equal: io::Result<bool>) -> io::Result<bool> {
    match unless_denied(is_equal) {
        Err(error) if is_damage(&error) => Ok(false),
        result => Ok(result? == Some(true)),
    }
}

/// Whether `new` is all that this caller's restore of the file `old` could give. A large file is read
/// only if it `must_be_sure`.
pub(crate) fn is_copy(old: &Node, new: &Node, must_be_sure: bool) -> io::Result<bool> {
    let compare = || {
        Ok(attributes::are_copied(old, new)?
            && (is_large(old) && !must_be_sure || have_same_content(old, new)?))
    };
    Ok(is_unchanged(&old.metadata, &new.metadata) || is_shown(compare())?)
}

/// Compares two files of one type and size. The content of a directory is its names.
fn have_same_content(one: &Node, other: &Node) -> io::Result<bool> {
    if one.metadata.is_symlink() {
        return Ok(readlinkat(one, "", Vec::new())? == readlinkat(other, "", Vec::new())?);
    }
    if !one.metadata.is_file() {
        return Ok(!one.metadata.is_dir() || one.names()? == other.names()?);
    }
    let (mut files, mut left) = ([one.open()?, other.open()?], one.metadata.len());
    let mut parts = [Vec::new(), Vec::new()];
    while left > 0 && parts[0] == parts[1] {
        let length = left.min(1 << 20);
        for (file, part) in files.iter_mut().zip(&mut parts) {
            part.resize(length as usize, 0);
            file.read_exact(part)?;
        }
        left -= length;
    }
    Ok(parts[0] == parts[1])
}

pub(crate) fn unless_denied<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(None),
        result => result.map(Some),
    }
}

impl<'a> History<'a> {
    /// Looks for the path in the snapshots, newest first, until the versions so far `suffice`.
    pub fn read(subject: &'a Subject, suffice: impl Fn(&[Version<'a>]) -> bool) -> Outcome<Self> {
        Self::read_in(subject, subject.snapshots.iter().collect(), suffice)
    }

    /// Looks for the path in all snapshots. Unless it is a directory, that includes those for undoing,
    /// which have the files that a restore has replaced.
    pub fn read_all(subject: &'a Subject) -> Outcome<Self> {
        let has_file = |it: &&ListedSnapshot| matches!(subject.find_in(it), Ok(Some(node)) if !node.metadata.is_dir());
        let undo = subject.undo_snapshots.iter().filter(has_file);
        let mut snapshots: Vec<_> = subject.snapshots.iter().chain(undo).collect();
        snapshots.sort_by_key(|it| it.id);
        Self::read_in(subject, snapshots, |_| false)
    }

    fn read_in(
        subject: &'a Subject,
        snapshots: Vec<&'a ListedSnapshot>,
        suffice: impl Fn(&[Version<'a>]) -> bool,
    ) -> Outcome<Self> {
        let current = subject.current().or_fail(Kind::Failed, || "cannot read the file".into())?;
        let (versions, denied, unreadable) = (Vec::new(), Vec::new(), Unreadable::default());
        let mut history = Self { subject, current, versions, denied, unreadable };
        let mut newer = None;
        for snapshot in snapshots.into_iter().rev() {
            let added = history.add(snapshot, newer.as_ref());
            match history.unreadable.tolerate(snapshot, added) {
                // The schedule has deleted the snapshot meanwhile.
                Err(error) if error.kind() == io::ErrorKind::StaleNetworkFileHandle => {}
                found => {
                    newer =
                        found.or_fail(Kind::Failed, || cannot_read(snapshot))?.flatten().or(newer);
                }
            }
            if suffice(&history.versions) {
                break;
            }
        }
        Ok(history)
    }

    /// Adds the file in `snapshot`, and returns it. `newer` is the last one that was added.
    fn add(
        &mut self,
        snapshot: &'a ListedSnapshot,
        newer: Option<&Node>,
    ) -> io::Result<Option<Node>> {
        let found = unless_denied(self.subject.find_in(snapshot))?;
        self.denied.extend(found.is_none().then_some(snapshot));
        let Some(node) = found.flatten() else { return Ok(None) };
        match self.versions.last_mut().zip(newer) {
            Some((version, newer)) if are_equal(&node, newer)? => {
                version.snapshots.insert(0, snapshot);
            }
            _ => {
                let is_current =
                    self.current.as_ref().map_or(Ok(false), |it| are_equal(&node, it))?;
                let (metadata, snapshots) = (node.metadata.clone(), vec![snapshot]);
                self.versions.push(Version { metadata, snapshots, is_current });
            }
        }
        Ok(Some(node))
    }

    /// The version of which the file at the path is now a copy, as after a restore.
    pub fn restored(&self) -> Outcome<Option<&Version<'a>>> {
        let current = self.current.as_ref().filter(|it| !it.metadata.is_dir());
        let Some(current) = current else { return Ok(None) };
        let identity = |it: &Metadata| (InodeNo(it.ino()).without_snapshot(), it.created().ok());
        for version in &self.versions {
            let snapshot = version.snapshots[0];
            let is_source = || match self.subject.find_in(snapshot)? {
                Some(old) if identity(&old.metadata) != identity(&current.metadata) => {
                    is_copy(&old, current, true)
                }
                _ => Ok(false),
            };
            if is_source().or_fail(Kind::Failed, || cannot_read(snapshot))? {
                return Ok(Some(version));
            }
        }
        Ok(None)
    }

    /// The entries that the versions of a directory have and the directory lacks, by name.
    pub fn deleted(&mut self) -> Outcome<Vec<Deleted<'a>>> {
        let current = self.current.as_ref().filter(|node| node.metadata.is_dir());
        let present = current.map(Node::names).transpose();
        let present = present.or_fail(Kind::Failed, || "cannot list the directory".into())?;
        let present: BTreeSet<OsString> = present.into_iter().flatten().collect();
        let mut deleted = BTreeMap::new();
        for version in self.versions.iter().filter(|version| version.metadata.is_dir()) {
            let snapshot = version.newest();
            let mut add = || -> io::Result<()> {
                let Some(directory) = self.subject.find_in(snapshot)? else { return Ok(()) };
                for name in directory.names()? {
                    if !present.contains(&name)
                        && !node::is_reserved(&name)
                        && !deleted.contains_key(&name)
                        && let Some(Some(Node { metadata, .. })) =
                            self.unreadable.tolerate(snapshot, directory.child(&name))?
                    {
                        deleted.insert(name.clone(), Deleted { name, metadata, snapshot });
                    }
                }
                Ok(())
            };
            let added = unless_denied(add());
            let added = self.unreadable.tolerate(snapshot, added);
            let added = added.or_fail(Kind::Failed, || cannot_read(snapshot))?;
            self.denied.extend((added == Some(None)).then_some(snapshot));
        }
        Ok(deleted.into_values().collect())
    }
}

impl<'a> Version<'a> {
    /// The newest snapshot that has this version.
    pub fn newest(&self) -> &'a ListedSnapshot {
        self.snapshots[self.snapshots.len() - 1]
    }
}

pub(crate) fn cannot_read(snapshot: &ListedSnapshot) -> String {
    format!("cannot read snapshot {}", snapshot.name)
}
