//! Finds the truncated files whose extents no mount will free.
//!
//! A mount commits a truncation first, and frees the extents past the new end afterwards. Until
//! then the file's inode is in the mount's journal, or in the truncation list of its slot: a trim
//! and a recovery add it there before they drop the record. A list is only a hint, and may name
//! finished truncations.

use std::collections::{BTreeMap, BTreeSet};

use blockstore::{Durability, Offset, VirtualDisk};
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use crate::{
    bug::Bug,
    disk::{read_unless_damaged, slots},
    error::Error,
    layout::{
        geometry::{Block, INODE_BYTES, InodeNo, JOURNAL_SLOTS},
        inode::InodeBlock,
        record::Record,
        truncation_list::{self, InodeRange},
    },
};

const MAX_INODES_PER_READ: u64 = 2048;
const MAX_CONCURRENT_READS: usize = 16;

/// The listed files that have extents past their end on the disk, in ascending order.
///
/// # Errors
/// If the disk fails.
pub async fn list(disk: &dyn VirtualDisk) -> Result<Vec<InodeNo>, Error> {
    let mut found = BTreeSet::new();
    for first in (0..slots::count(disk).await?).step_by(JOURNAL_SLOTS as usize) {
        found.extend(unfinished(disk, first, JOURNAL_SLOTS).await?);
    }
    Ok(Vec::from_iter(found))
}

/// If the block at `at` is an inode: its number, and whether `image` has extents past its end.
pub(crate) fn in_block(at: Offset, image: &[u8]) -> Option<(InodeNo, bool)> {
    let Some(Block::Inode(ino)) = Block::at(at) else { return None };
    Some((ino, is_unfinished(image)))
}

/// The files that `records` leave with extents past their end.
pub(crate) fn in_records(records: &[Record]) -> BTreeSet<InodeNo> {
    let mut latest = BTreeMap::new();
    for change in records.iter().flat_map(|record| &record.changes) {
        // A record holds the whole inode.
        let mut image = [0; INODE_BYTES as usize];
        if change.apply(&mut image).is_ok() {
            latest.extend(in_block(change.address, &image));
        }
    }
    latest.into_iter().filter_map(|(ino, is_unfinished)| is_unfinished.then_some(ino)).collect()
}

/// Durably adds `files` to the list of `slot`, and drops its finished truncations. The caller holds
/// the slot, or recovers its holder. A full or damaged disk is no error, because freeing space needs
/// trims and recoveries.
pub(crate) async fn add(
    disk: &dyn VirtualDisk,
    slot: u32,
    mut files: BTreeSet<InodeNo>,
) -> Result<(), Error> {
    if files.is_empty() || Bug::TruncationUnlisted.is_enabled() {
        return Ok(());
    }
    files.extend(unfinished(disk, slot, 1).await?);
    let page = Bytes::from(truncation_list::encode(&Vec::from_iter(files)));
    match disk.write(truncation_list::address(slot), vec![page], Durability::Now).await {
        Err(blockstore::Error::NoSpace | blockstore::Error::Damaged { .. }) => Ok(()),
        written => Ok(written?),
    }
}

/// The unfinished truncations in the lists of `count` slots from `first` on.
async fn unfinished(disk: &dyn VirtualDisk, first: u32, count: u32) -> Result<Vec<InodeNo>, Error> {
    let length = u64::from(count) * truncation_list::BYTES as u64;
    let pages = read_unless_damaged(disk, truncation_list::address(first), length).await?;
    let lists = pages
        .as_chunks::<{ truncation_list::BYTES }>()
        .0
        .iter()
        .filter_map(|page| truncation_list::decode(page));
    let mut reads = Vec::new();
    for range in lists.flatten() {
        let last = range.end().0;
        for start in (range.start().0..=last).step_by(MAX_INODES_PER_READ as usize) {
            reads.push(InodeNo(start)..=InodeNo(last.min(start + MAX_INODES_PER_READ - 1)));
        }
    }
    let found = stream::iter(reads).map(|range| unfinished_in(disk, range));
    found.buffered(MAX_CONCURRENT_READS).try_concat().await
}

async fn unfinished_in(disk: &dyn VirtualDisk, range: InodeRange) -> Result<Vec<InodeNo>, Error> {
    let (first, last) = range.into_inner();
    let length = (last.0 - first.0 + 1) * INODE_BYTES;
    let bytes = read_unless_damaged(disk, first.address(), length).await?;
    let inodes =
        (first.0..).map(InodeNo).zip(bytes.as_chunks::<{ INODE_BYTES as usize }>().0.iter());
    Ok(inodes.filter(|(_, image)| is_unfinished(*image)).map(|(ino, _)| ino).collect())
}

fn is_unfinished(image: &[u8]) -> bool {
    matches!(InodeBlock::decode(image), Ok(Some(inode)) if inode.has_extents_past_eof())
}
