//! How much space there is, and how many inodes are in use.
//!
//! Inodes are counted in their bitmaps as the disk has them, without locks: `df` shall not make every mount write back. So
//! what other mounts did counts once it is in place, what this one did at once. Who owns which segment is not known here.

use std::{collections::BTreeMap, time::Duration};

use blockstore::{Offset, PAGE};
use world::Time;

use crate::{
    attributes::Statfs,
    error::Error,
    fs::Fs,
    layout::{
        bitmap::Bitmap,
        dirpage::MAX_NAME,
        geometry::{BITS, LOG_SLOTS, SEGMENTS, SegmentNo},
        version::Version,
    },
    state::{Content, State},
};

/// Segments whose bitmaps are read at a time.
const BATCH: u32 = 128;
/// How long bitmaps are waited for, and how long a count is good.
const MOMENT: Duration = Duration::from_secs(1);

/// Inodes in use, by where their bitmap lies.
type Counts = BTreeMap<Offset, u32>;

/// What the disk said last.
#[derive(Default)]
pub(crate) struct Census {
    good_until: Time,
    counts: Counts,
}

impl Fs {
    /// Space, inodes and limits. While bitmaps cannot be read, inodes are as they were counted last.
    ///
    /// # Errors
    /// If the volume map does not answer.
    pub async fn statfs(&self) -> Result<Statfs, Error> {
        let space = self.disk.space().await?;
        let inodes = u64::from(BITS - 1) * u64::from(SEGMENTS);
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
        let mut census = self.census.lock().await;
        let now = self.world.clock.now();
        if now >= census.good_until {
            match self.in_time(now + MOMENT, "the virtual disk", self.count_inodes()).await {
                Ok(counts) => census.counts = counts,
                Err(error) => tracing::debug!(%error, "inodes cannot be counted"),
            }
            census.good_until = self.world.clock.now() + MOMENT;
        }
        census.counts.extend(self.state.lock().inode_counts());
        census.counts.values().copied().map(u64::from).sum()
    }

    /// Mounts take the lowest segment that is free: none is in use behind more blank ones than there can be mounts.
    async fn count_inodes(&self) -> Result<Counts, Error> {
        let (mut counts, mut blank) = (Counts::new(), 0);
        let mut batches = (0..SEGMENTS).step_by(BATCH as usize).filter_map(SegmentNo::new);
        while let Some(first) = batches.next().filter(|_| blank <= LOG_SLOTS) {
            let start = first.inode_map();
            let pages = self.disk.read(start, u64::from(BATCH) * 2 * PAGE).await?;
            for (number, page) in (0..).zip(pages.chunks_exact(PAGE as usize)).step_by(2) {
                blank += 1;
                // Damage is for fsck to tell.
                if let Some(map) =
                    Bitmap::decode(page).ok().filter(|map| map.version() != Version::ZERO)
                {
                    counts.insert(Offset(start.0 + number * PAGE), map.count());
                    blank = 0;
                }
            }
        }
        Ok(counts)
    }
}

impl State {
    /// What the bitmaps of inodes say that are in memory.
    fn inode_counts(&self) -> impl Iterator<Item = (Offset, u32)> {
        let [first, last] = [0, SEGMENTS - 1]
            .map(|number| SegmentNo::new(number).expect("there is such a segment").inode_map());
        self.pages.range(first..=last).filter_map(move |(at, page)| match &page.content {
            Content::Map(map) if (at.0 - first.0).is_multiple_of(2 * PAGE) => {
                Some((*at, map.count()))
            }
            _ => None,
        })
    }
}
