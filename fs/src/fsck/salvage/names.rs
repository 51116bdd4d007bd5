//! Finds the paths of the files that are stored in given parts of the virtual disk.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use blockstore::{Offset, PAGE, VirtualDisk};

use super::walk::{Visit, label_paths};
use crate::{
    error::Error,
    fsck::check::{Finding, Report},
    layout::geometry::InodeNo,
};

/// The inodes that a finding of damage concerns.
#[must_use]
pub fn damaged_inodes(finding: &Finding) -> Vec<InodeNo> {
    match finding {
        Finding::BadInode { ino, .. }
        | Finding::NotInMap { ino }
        | Finding::OrphanNamed { ino, .. }
        | Finding::Links { ino, .. }
        | Finding::Parent { ino, .. }
        | Finding::SecondName { ino, .. }
        | Finding::Dangling { ino, .. }
        | Finding::WrongType { ino, .. }
        | Finding::BadEntry { directory: ino, .. }
        | Finding::BadDirectory { ino, .. }
        | Finding::RunNotInMap { ino, .. } => vec![*ino],
        Finding::RunTwice { one, other, .. } => vec![*one, *other],
        Finding::BadRoot { .. } => vec![InodeNo::ROOT],
        _ => Vec::new(),
    }
}

/// Walks the directory tree and returns every path with its worst label: the highest of `of_inode`
/// for its inode, `of_address` for the chunks that store it, and `unreadable` if its metadata cannot
/// be read. Paths without a label are omitted. `progress` is called for each path.
///
/// # Errors
/// If the volume has no file system, or the disk fails.
pub async fn find_files<L: Ord + Copy>(
    disk: &Arc<dyn VirtualDisk>,
    of_inode: &BTreeMap<InodeNo, L>,
    of_address: impl Fn(Offset) -> Option<L>,
    unreadable: L,
    progress: impl Fn(),
) -> Result<BTreeMap<String, L>, Error> {
    let label = async |ino: InodeNo, visit: &Visit| {
        progress();
        let labels = visit.ranges().filter_map(|range| of_address(Offset(range.start)));
        let labels = labels.chain(of_inode.get(&ino).copied());
        Ok(labels.chain(visit.is_damaged.then_some(unreadable)).max())
    };
    label_paths(disk, label).await
}

/// Returns the paths of the files that use one of `pages`, or whose metadata no replica has intact.
///
/// Takes no locks, so on a mounted volume it may miss files that are created or moved meanwhile.
///
/// # Errors
/// If the volume has no file system, or the disk fails.
#[world::compile_once]
pub async fn find_files_with_pages(
    disk: &Arc<dyn VirtualDisk>,
    pages: &BTreeSet<Offset>,
) -> Result<Vec<String>, Error> {
    find_paths(disk, &BTreeSet::new(), pages).await
}

/// Returns the paths of the files and directories that the damage in `report` concerns.
///
/// Takes no locks, so on a mounted volume it may miss files that are moved meanwhile.
///
/// # Errors
/// If the volume has no file system, or the disk fails.
#[world::compile_once]
pub async fn find_damaged_paths(
    disk: &Arc<dyn VirtualDisk>,
    report: &Report,
) -> Result<Vec<String>, Error> {
    if report.is_clean() {
        return Ok(Vec::new());
    }
    let page = |finding: &Finding| match finding {
        Finding::BadBlock { at, .. } => Some(*at),
        _ => None,
    };
    let pages = report.findings.iter().filter_map(page).collect();
    let inodes = report.findings.iter().flat_map(damaged_inodes).collect();
    find_paths(disk, &inodes, &pages).await
}

/// The paths of `inodes`, of the users of `pages`, and of the files with unreadable metadata.
async fn find_paths(
    disk: &Arc<dyn VirtualDisk>,
    inodes: &BTreeSet<InodeNo>,
    pages: &BTreeSet<Offset>,
) -> Result<Vec<String>, Error> {
    let label = async |ino: InodeNo, visit: &Visit| {
        let mut ranges = visit.ranges().map(|it| Offset(it.start / PAGE * PAGE)..Offset(it.end));
        let has_page = ranges.any(|range| pages.range(range).next().is_some());
        Ok((has_page || visit.is_unreadable || inodes.contains(&ino)).then_some(()))
    };
    Ok(label_paths(disk, label).await?.into_keys().collect())
}
