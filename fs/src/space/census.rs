//! Scans the inode bitmaps on the disk, up to the point beyond which no segment can be in use. The
//! scan takes no locks.

use std::{collections::BTreeMap, ops::Range, sync::Arc, time::Duration};

use blockstore::{Offset, PAGE, VirtualDisk};
use tokio::sync::Mutex;
use world::Time;

use crate::{
    cache::state::{Cache, entry::Content},
    context::Context,
    disk::slots,
    error::Error,
    layout::{
        Damaged,
        bitmap::Bitmap,
        geometry::{JOURNAL_SLOTS, SEGMENTS, SegmentNo},
    },
};

/// How long to wait for the bitmaps.
const COUNT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a count is reused.
const COUNT_LIFETIME: Duration = Duration::from_secs(1);
/// The segments whose bitmaps are read with one request.
const SEGMENTS_PER_READ: u32 = 128;

/// The bitmaps of an inode segment.
pub(crate) struct Maps {
    pub segment: SegmentNo,
    pub inodes: Result<Bitmap, Damaged>,
    pub orphans: Result<Bitmap, Damaged>,
}

/// The result of the last scan for `statfs`.
#[derive(Default)]
struct InodeCounts {
    valid_until: Time,
    /// Inodes in use, by bitmap address.
    by_bitmap: BTreeMap<Offset, u32>,
}

/// The position of a scan.
#[derive(Default)]
pub(crate) struct Walk {
    /// The next segment to read.
    at: u32,
    /// The number of consecutive segments that were never used. An emptied segment does not count,
    /// because it says nothing about later ones.
    blank: u32,
    /// The number of journal slots, once a gap is long enough for that to matter.
    slots: Option<u32>,
}

impl Walk {
    /// The segments that are read next, or `None` at the end. A gap of blank segments is no longer
    /// than the number of journal slots; see [`crate::search`].
    pub(crate) fn ahead(&self) -> Option<Range<u32>> {
        (self.at < SEGMENTS && self.blank <= self.slots.unwrap_or(JOURNAL_SLOTS))
            .then(|| self.at..self.at + SEGMENTS_PER_READ)
    }

    /// Reads the next segments, and returns those that were ever used.
    pub(crate) async fn read(&mut self, disk: &dyn VirtualDisk) -> Result<Vec<Maps>, Error> {
        let Some(first) = SegmentNo::new(self.at) else { return Ok(Vec::new()) };
        let pages = disk.read(first.inode_map(), u64::from(SEGMENTS_PER_READ) * 2 * PAGE).await?;
        let segments = (self.at..).map_while(SegmentNo::new);
        let mut used = Vec::new();
        for (segment, pages) in segments.zip(pages.chunks_exact(2 * PAGE as usize)) {
            let (inodes, orphans) = pages.split_at(PAGE as usize);
            let inodes = Bitmap::decode(inodes);
            let orphans = Bitmap::decode(orphans);
            if inodes.as_ref().is_ok_and(Bitmap::is_blank)
                && orphans.as_ref().is_ok_and(Bitmap::is_blank)
            {
                self.blank += 1;
            } else {
                self.blank = 0;
                used.push(Maps { segment, inodes, orphans });
            }
        }
        self.at += SEGMENTS_PER_READ;
        if self.blank > JOURNAL_SLOTS && self.slots.is_none() {
            self.slots = Some(slots::count(disk).await?);
        }
        Ok(used)
    }
}

/// Counts the inodes in use, for `statfs`.
pub(crate) struct InodeCensus {
    ctx: Arc<Context>,
    /// The last count. Held while the inodes are counted again.
    counts: Mutex<InodeCounts>,
}

impl InodeCensus {
    pub(crate) fn new(ctx: &Arc<Context>) -> Arc<Self> {
        Arc::new(Self { ctx: Arc::clone(ctx), counts: Mutex::default() })
    }

    pub(crate) async fn inodes_in_use(&self) -> u64 {
        let mut counts = self.counts.lock().await;
        let now = self.ctx.world.clock.now();
        if now >= counts.valid_until {
            match self
                .ctx
                .with_deadline(now + COUNT_TIMEOUT, "the virtual disk", self.count_inodes())
                .await
            {
                Ok(by_bitmap) => counts.by_bitmap = by_bitmap,
                Err(error) => tracing::debug!(%error, "cannot count inodes"),
            }
            counts.valid_until = self.ctx.world.clock.now() + COUNT_LIFETIME;
        }
        counts.by_bitmap.extend(cached_inode_counts(&self.ctx.state.lock().cache));
        counts.by_bitmap.values().copied().map(u64::from).sum()
    }

    async fn count_inodes(&self) -> Result<BTreeMap<Offset, u32>, Error> {
        let mut walk = Walk::default();
        let mut counts = BTreeMap::new();
        while walk.ahead().is_some() {
            // Damaged bitmaps are skipped here and reported by fsck.
            let count = |maps: Maps| Some((maps.segment.inode_map(), maps.inodes.ok()?.count()));
            counts.extend(walk.read(&*self.ctx.disk).await?.into_iter().filter_map(count));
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
