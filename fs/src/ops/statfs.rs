//! `statfs`: the free space, and the number of inodes in use.
//!
//! Inodes are counted in the bitmaps on the disk without locks, so that `df` does not make every
//! mount flush. Changes of other mounts therefore count once they are checkpointed, and changes of
//! this mount at once.

use std::{collections::BTreeMap, time::Duration};

use blockstore::{Offset, PAGE};

use crate::{
    error::Error,
    fs::Fs,
    layout::{
        dirpage::MAX_NAME,
        geometry::{BITMAP_BITS, SEGMENTS, SegmentNo},
    },
    space::census::{Maps, Walk},
    state::cache::{Cache, entry::Content},
    types::Statfs,
};

/// How long to wait for the bitmaps.
const COUNT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a count is reused.
const COUNT_LIFETIME: Duration = Duration::from_secs(1);

impl Fs {
    /// The volume's space, inodes and limits. If the bitmaps cannot be read, the last inode count
    /// is used.
    ///
    /// # Errors
    /// If the volume map does not respond.
    pub async fn statfs(&self) -> Result<Statfs, Error> {
        let space = self.disk.space().await?;
        let inodes = u64::from(BITMAP_BITS - 1) * u64::from(SEGMENTS);
        Ok(Statfs {
            block_size: PAGE as u32,
            blocks: space.total / PAGE,
            free: space.free / PAGE,
            inodes,
            free_inodes: inodes.saturating_sub(self.inodes_in_use().await),
            name_max: MAX_NAME as u32,
        })
    }

    async fn inodes_in_use(&self) -> u64 {
        let mut counts = self.mutexes.inode_counts.lock().await;
        let now = self.world.clock.now();
        if now >= counts.valid_until {
            match self
                .with_deadline(now + COUNT_TIMEOUT, "the virtual disk", self.count_inodes())
                .await
            {
                Ok(by_bitmap) => counts.by_bitmap = by_bitmap,
                Err(error) => tracing::debug!(%error, "cannot count inodes"),
            }
            counts.valid_until = self.world.clock.now() + COUNT_LIFETIME;
        }
        counts.by_bitmap.extend(cached_inode_counts(&self.state.lock().cache));
        counts.by_bitmap.values().copied().map(u64::from).sum()
    }

    async fn count_inodes(&self) -> Result<BTreeMap<Offset, u32>, Error> {
        let (mut walk, mut counts) = (Walk::default(), BTreeMap::new());
        while walk.ahead().is_some() {
            // Damaged bitmaps are skipped here and reported by fsck.
            let count = |maps: Maps| Some((maps.segment.inode_map(), maps.inodes.ok()?.count()));
            counts.extend(walk.read(&*self.disk).await?.into_iter().filter_map(count));
        }
        Ok(counts)
    }
}

/// The number of inodes in use according to each cached inode bitmap.
fn cached_inode_counts(cache: &Cache) -> impl Iterator<Item = (Offset, u32)> {
    let [first, last] = [0, SEGMENTS - 1]
        .map(|number| SegmentNo::new(number).expect("the number is below SEGMENTS").inode_map());
    cache.pages_in(first..=last).filter_map(move |(at, page)| match &page.content {
        // Inode bitmaps alternate with orphan bitmaps.
        Content::Bitmap(bitmap) if (at.0 - first.0).is_multiple_of(2 * PAGE) => {
            Some((at, bitmap.count()))
        }
        _ => None,
    })
}
