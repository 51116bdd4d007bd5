//! Turns the changed blocks between two states of a volume into changed paths.
//!
//! The changed blocks give the changed inodes. Files have no parent pointer, so their names are
//! found by reading the directories of both states. No other inode or file is read.

mod inodes;
mod names;

use std::{
    collections::BTreeMap,
    fmt::{self, Write as _},
    ops::Range,
};

use blockstore::VirtualDisk;
use futures_util::future::try_join;

use self::{
    inodes::{Comparer, Verdict},
    names::{Link, find_links},
};
use crate::{
    error::Error,
    layout::{geometry::InodeNo, inode::FileType},
};

/// What has happened to a path.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ChangeKind {
    /// The name is gone.
    Removed,
    /// The name is new.
    Added,
    /// The file has another name, or is in another directory.
    Renamed,
    /// The file's content, mode, owner, modification time, flags, extended attributes or quota differ,
    /// or the name refers to another file of the same type.
    Changed,
}

impl ChangeKind {
    /// The name in lower case.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Removed => "removed",
            Self::Added => "added",
            Self::Renamed => "renamed",
            Self::Changed => "changed",
        }
    }
}

/// One difference between two states. Paths start with a slash.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Change {
    /// The path in the second state; for a removal, that in the first.
    pub path: Vec<u8>,
    /// What has happened.
    pub kind: ChangeKind,
    /// The path of a renamed file in the first state.
    pub old_path: Option<Vec<u8>>,
    /// The type of the file.
    pub file_type: FileType,
}

impl Change {
    fn of(kind: ChangeKind, link: &Link) -> Self {
        Self { path: link.path.clone(), kind, old_path: None, file_type: link.file_type }
    }

    fn write_path(&self, f: &mut fmt::Formatter<'_>, path: &[u8]) -> fmt::Result {
        for chunk in path.utf8_chunks() {
            for character in chunk.valid().chars() {
                match character.is_control() || character == '\\' {
                    true => write!(f, "{}", character.escape_default())?,
                    false => f.write_char(character)?,
                }
            }
            write!(f, "{}", chunk.invalid().escape_ascii())?;
        }
        let needs_slash = self.file_type == FileType::Directory && path != b"/";
        if needs_slash { f.write_char('/') } else { Ok(()) }
    }
}

/// One line, such as `R /old -> /new`, with control characters and invalid UTF-8 escaped.
impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.kind {
            ChangeKind::Removed => "- ",
            ChangeKind::Added => "+ ",
            ChangeKind::Renamed => "R ",
            ChangeKind::Changed => "M ",
        })?;
        if let Some(old_path) = &self.old_path {
            self.write_path(f, old_path)?;
            f.write_str(" -> ")?;
        }
        self.write_path(f, &self.path)
    }
}

/// The differences between two states that need no replay, sorted by path. The disks may differ only
/// within `changed`, whose ranges are ascending and disjoint, and consist of whole pages.
///
/// The contents of an added or removed directory are listed too, but not those of a renamed one.
///
/// # Errors
/// If a disk fails, or the metadata that is read is damaged.
#[world::compile_once]
pub async fn compare(
    from: &dyn VirtualDisk,
    to: &dyn VirtualDisk,
    changed: &[Range<u64>],
) -> Result<Vec<Change>, Error> {
    let verdicts = Comparer { from, to, changed }.changed_inodes().await?;
    if verdicts.is_empty() {
        return Ok(Vec::new());
    }
    let (before, after) = try_join(find_links(from, &verdicts), find_links(to, &verdicts)).await?;
    Ok(match_links(&verdicts, before, after))
}

fn match_links(
    verdicts: &BTreeMap<InodeNo, Verdict>,
    before: Vec<Link>,
    after: Vec<Link>,
) -> Vec<Change> {
    let is = |ino: InodeNo, verdict: Verdict| verdicts.get(&ino) == Some(&verdict);
    // The names of the first state that have no counterpart yet, by directory and name.
    let mut old: BTreeMap<_, Link> = before.into_iter().map(|link| (link.entry(), link)).collect();
    let (mut changes, mut new) = (Vec::new(), Vec::new());
    for link in after {
        let is_kept = !is(link.ino, Verdict::Replaced)
            && !is(link.directory, Verdict::Replaced)
            && old.get(&link.entry()).is_some_and(|old| old.ino == link.ino);
        if !is_kept {
            new.push(link);
            continue;
        }
        old.remove(&link.entry());
        if is(link.ino, Verdict::Modified) {
            changes.push(Change::of(ChangeKind::Changed, &link));
        }
    }

    let mut sources: BTreeMap<InodeNo, Vec<_>> = BTreeMap::new();
    for (entry, link) in old.iter().rev().filter(|(_, link)| !is(link.ino, Verdict::Replaced)) {
        sources.entry(link.ino).or_default().push(entry.clone());
    }
    new.retain(|link| {
        let source = sources.get_mut(&link.ino).and_then(Vec::pop);
        let Some(source) = source.and_then(|entry| old.remove(&entry)) else { return true };
        changes
            .push(Change { old_path: Some(source.path), ..Change::of(ChangeKind::Renamed, link) });
        if is(link.ino, Verdict::Modified) {
            changes.push(Change::of(ChangeKind::Changed, link));
        }
        false
    });

    for link in new {
        // Editors save a file by replacing it.
        let is_replacement = !is(link.directory, Verdict::Replaced)
            && old.get(&link.entry()).is_some_and(|old| old.file_type == link.file_type);
        if is_replacement {
            old.remove(&link.entry());
        }
        let kind = if is_replacement { ChangeKind::Changed } else { ChangeKind::Added };
        changes.push(Change::of(kind, &link));
    }
    changes.extend(old.values().map(|link| Change::of(ChangeKind::Removed, link)));
    changes.sort();
    changes
}
