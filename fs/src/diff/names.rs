//! Finds all names of some inodes, by reading every directory.

use std::collections::{BTreeMap, BTreeSet};

use blockstore::{Offset, PAGE, VirtualDisk};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use super::inodes::Verdict;
use crate::{
    error::Error,
    layout::{
        Damaged,
        dirpage::DirPage,
        geometry::{INODE_BYTES, InodeNo, MAX_CLASS},
        hash::NameHash,
        inode::{FileType, InodeBlock},
    },
};

/// The most directories that are read at a time, and the most pages of each.
const MAX_CONCURRENT_READS: usize = 16;

/// One name of an inode.
#[derive(Clone)]
pub(super) struct Link {
    pub(super) ino: InodeNo,
    pub(super) file_type: FileType,
    pub(super) directory: InodeNo,
    pub(super) path: Vec<u8>,
}

impl Link {
    /// The directory and the name within it.
    pub(super) fn entry(&self) -> (InodeNo, Vec<u8>) {
        let name = self.path.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
        (self.directory, name.to_vec())
    }
}

/// The names of the inodes in `wanted`.
pub(super) async fn find_links(
    disk: &dyn VirtualDisk,
    wanted: &BTreeMap<InodeNo, Verdict>,
) -> Result<Vec<Link>, Error> {
    let (ino, file_type) = (InodeNo::ROOT, FileType::Directory);
    let root = Link { ino, file_type, directory: InodeNo::default(), path: b"/".to_vec() };
    // A damaged tree may have cycles.
    let (mut listed, mut found, mut level) = (BTreeSet::new(), Vec::new(), vec![root]);
    while !level.is_empty() {
        found.extend(level.iter().filter(|link| wanted.contains_key(&link.ino)).cloned());
        level.retain(|link| link.file_type == FileType::Directory && listed.insert(link.ino));
        let lists = stream::iter(level).map(|directory| list(disk, directory, wanted));
        level = lists.buffered(MAX_CONCURRENT_READS).try_concat().await?;
    }
    Ok(found)
}

/// The entries of `directory` that are directories or in `wanted`.
async fn list(
    disk: &dyn VirtualDisk,
    directory: Link,
    wanted: &BTreeMap<InodeNo, Verdict>,
) -> Result<Vec<Link>, Error> {
    if !directory.ino.is_valid() {
        return Err(Damaged("directory entry: invalid inode number").into());
    }
    let block = disk.read(directory.ino.address(), INODE_BYTES).await?;
    let Some(inode) = InodeBlock::decode(&block)? else { return Ok(Vec::new()) };
    let prefix = directory.path.strip_suffix(b"/").unwrap_or(&directory.path);
    let (mut links, mut pages) = (Vec::new(), vec![0_u64]);
    for depth in 0..=usize::from(MAX_CLASS) {
        let Some(extent) = inode.extent(depth) else { break };
        let read = |number: u64| async move {
            let page = disk.read(Offset(extent.address().0 + number * PAGE), PAGE).await?;
            Ok::<_, Error>((number, DirPage::decode(&page)?))
        };
        let mut reads =
            stream::iter(std::mem::take(&mut pages)).map(read).buffered(MAX_CONCURRENT_READS);
        while let Some((number, page)) = reads.try_next().await? {
            if page.is_split() {
                pages.extend([2 * number, 2 * number + 1]);
            }
            for entry in page.entries_from(NameHash(0)) {
                if entry.kind == FileType::Directory || wanted.contains_key(&entry.inode) {
                    let path = [prefix, b"/".as_slice(), entry.name].concat();
                    let (ino, file_type) = (entry.inode, entry.kind);
                    links.push(Link { ino, file_type, directory: directory.ino, path });
                }
            }
        }
    }
    Ok(links)
}
