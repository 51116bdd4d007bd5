//! Scans the inode bitmaps on the disk, up to the point beyond which no segment can be in use. The
//! scan takes no locks.

use std::{collections::BTreeMap, ops::Range, sync::Arc, time::Duration};

use blockstore::{Offset, PAGE, VirtualDisk};
use world::{Time, watch};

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

/// How long `statfs` waits for a count, and how long the count may continue afterwards.
const COUNT_WAIT: Duration = Duration::from_secs(1);
const COUNT_TIMEOUT: Duration = Duration::from_secs(120);
/// A count is reused for this long for each segment in use, so that counting takes the same small share
/// of the disks in a volume of any size.
const LIFETIME_PER_SEGMENT: Duration = Duration::from_millis(100);
const MIN_LIFETIME: Duration = Duration::from_secs(1);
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
    /// When the running count began.
    running_since: Option<Time>,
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
        for (segment, pages) in segments.zip(pages.as_chunks::<{ 2 * PAGE as usize }>().0) {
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
    counts: watch::Sender<InodeCounts>,
}

impl InodeCensus {
    pub(crate) fn new(ctx: &Arc<Context>) -> Arc<Self> {
        Arc::new(Self { ctx: Arc::clone(ctx), counts: watch::Sender::default() })
    }

    pub(crate) async fn inodes_in_use(self: &Arc<Self>) -> u64 {
        let (world, now) = (&self.ctx.world, self.ctx.world.clock.now());
        let is_due = self.counts.send_if_modified(|counts| {
            let is_due = counts.running_since.is_none() && now >= counts.valid_until;
            counts.running_since = counts.running_since.or(is_due.then_some(now));
            is_due
        });
        if is_due {
            let (census, disk) = (Arc::downgrade(self), Arc::clone(&self.ctx.disk));
            let own = world.clone();
            world.spawn("inode count", async move {
                let counted = own.until(now + COUNT_TIMEOUT, count_inodes(&*disk)).await;
                if let Some(census) = census.upgrade() {
                    census.finish(counted.ok().and_then(Result::ok));
                }
            });
        }
        let running_since = self.counts.borrow().running_since;
        if let Some(since) = running_since {
            let mut counts = self.counts.subscribe();
            let ended = async { counts.wait_for(|it| it.running_since.is_none()).await.is_ok() };
            // The last count is good enough.
            let _ = world.until(since + COUNT_WAIT, ended).await;
        }
        let cached: Vec<_> = cached_inode_counts(&self.ctx.state.lock().cache).collect();
        self.counts.send_modify(|counts| counts.by_bitmap.extend(cached));
        self.counts.borrow().by_bitmap.values().copied().map(u64::from).sum()
    }

    fn finish(&self, counted: Option<BTreeMap<Offset, u32>>) {
        self.counts.send_modify(|counts| {
            counts.by_bitmap = counted.unwrap_or_else(|| std::mem::take(&mut counts.by_bitmap));
            let lifetime = MIN_LIFETIME.max(LIFETIME_PER_SEGMENT * counts.by_bitmap.len() as u32);
            (counts.valid_until, counts.running_since) =
                (self.ctx.world.clock.now() + lifetime, None);
        });
    }
}

/// The inodes in use by the address of their bitmap, as far as they are on `disk`.
async fn count_inodes(disk: &dyn VirtualDisk) -> Result<BTreeMap<Offset, u32>, Error> {
    let (mut walk, mut counts) = (Walk::default(), BTreeMap::new());
    while walk.ahead().is_some() {
        // Damaged bitmaps are skipped here and reported by fsck.
        let count = |maps: Maps| Some((maps.segment.inode_map(), maps.inodes.ok()?.count()));
        counts.extend(walk.read(disk).await?.into_iter().filter_map(count));
    }
    Ok(counts)
}

/// About how many inodes the volume on `disk` has. Takes no lock.
///
/// # Errors
/// If the disk fails.
pub async fn inodes_on(disk: &dyn VirtualDisk) -> Result<u64, Error> {
    Ok(count_inodes(disk).await?.into_values().map(u64::from).sum())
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
