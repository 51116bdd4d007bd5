//! Writes the stages of a repair, and flushes the disk after each.

use std::collections::{BTreeMap, BTreeSet};

use blockstore::{Durability, Offset, PAGE, VirtualDisk};
use bytes::Bytes;
use futures_util::{TryStreamExt, stream};
use lockservice::Name;

use super::{exclusion::Exclusion, planner::MAX_CONCURRENT_REQUESTS};
use crate::{
    error::Error,
    fsck::tolerant_disk::TolerantDisk,
    layout::{
        Damaged,
        features::Features,
        geometry::{Block, SUPERBLOCK},
        superblock::{self, FORMAT_WITH_FEATURES},
        version::{Version, read_header, write_header},
    },
};

/// Changes that may reach the disk in any order.
#[derive(Default)]
pub(super) struct Stage {
    pub discards: Vec<(Offset, u64)>,
    /// Metadata blocks. Their versions are set when they are written.
    pub blocks: BTreeMap<Offset, Vec<u8>>,
    /// The locks of those blocks whose address does not show their lock.
    pub locks: Vec<Name>,
    /// Features to add to the superblock.
    pub features: Option<Features>,
}

/// The address of the page that contains `at`.
pub(super) const fn page_of(at: Offset) -> Offset {
    Offset(at.0 / PAGE * PAGE)
}

pub(super) async fn run(
    disk: &TolerantDisk,
    exclusion: &Exclusion<'_>,
    stages: &[Stage],
) -> Result<(), Error> {
    let mut inodes = BTreeSet::new();
    let mut space = BTreeSet::new();
    for block in stages.iter().flat_map(|stage| stage.blocks.keys()).filter_map(|at| Block::at(*at))
    {
        match block {
            Block::InodeMap(segment) | Block::OrphanMap(segment) => inodes.insert(segment),
            Block::Inode(ino) => inodes.insert(ino.segment()),
            Block::RunMap(segment, ..) => space.insert(segment),
            Block::Page(extent, _) => space.insert(extent.segment()),
        };
    }
    let others: Vec<Name> = stages.iter().flat_map(|stage| &stage.locks).copied().collect();
    let grant = exclusion.version_grant(&inodes, &space, &others).await?.0;
    for (counter, stage) in (1..).zip(stages) {
        stream::iter(stage.discards.iter().map(Ok))
            .try_for_each_concurrent(MAX_CONCURRENT_REQUESTS, |&(at, length)| {
                disk.discard(at, length)
            })
            .await?;
        let pages: BTreeSet<Offset> = stage.blocks.keys().map(|at| page_of(*at)).collect();
        stream::iter(pages.into_iter().map(Ok))
            .try_for_each_concurrent(MAX_CONCURRENT_REQUESTS, |at| {
                write_page(disk, stage, at, Version { grant, counter })
            })
            .await?;
        if let Some(features) = stage.features {
            enable_features(disk, features).await?;
        }
        disk.flush().await?;
    }
    Ok(())
}

/// Writes the blocks of `stage` in the page at `at`. Only a write of the whole page makes an
/// unreadable page readable again.
async fn write_page(
    disk: &TolerantDisk,
    stage: &Stage,
    at: Offset,
    version: Version,
) -> Result<(), Error> {
    let is_replaced = stage.blocks.get(&at).is_some_and(|block| block.len() == PAGE as usize);
    let mut page = vec![0; PAGE as usize];
    if !is_replaced && !disk.has_unreadable(at, PAGE) {
        page = disk.read(at, PAGE).await?.to_vec();
        if disk.has_unreadable(at, PAGE) {
            return Err(Damaged("inodes: became unreadable during the repair").into());
        }
    }
    for (address, block) in stage.blocks.range(at..Offset(at.0 + PAGE)) {
        let target = &mut page[(address.0 - at.0) as usize..][..block.len()];
        target.copy_from_slice(block);
        if let Some((kind, _)) = read_header(block)? {
            write_header(target, kind, version);
        }
    }
    Ok(disk.write(at, vec![page.into()], Durability::Later).await?)
}

async fn enable_features(disk: &TolerantDisk, features: Features) -> Result<(), Error> {
    let page = disk.read(SUPERBLOCK, PAGE).await?;
    let all = superblock::features(&page)?.union(features);
    let sector = Bytes::copy_from_slice(&superblock::updated(&page, FORMAT_WITH_FEATURES, all)?);
    Ok(disk.write(SUPERBLOCK, vec![sector], Durability::Later).await?)
}
