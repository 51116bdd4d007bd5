//! Scans the inode bitmaps on the disk, up to the point beyond which no segment can be in use. The
//! scan takes no locks.

use std::{collections::BTreeMap, ops::Range};

use blockstore::{Offset, PAGE, VirtualDisk};
use world::Time;

use crate::{
    error::Error,
    layout::{
        Damaged,
        bitmap::Bitmap,
        geometry::{JOURNAL_SLOTS, SEGMENTS, SegmentNo},
    },
    slots,
};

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
pub(crate) struct InodeCounts {
    pub valid_until: Time,
    /// Inodes in use, by bitmap address.
    pub by_bitmap: BTreeMap<Offset, u32>,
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
            let (inodes, orphans) = (Bitmap::decode(inodes), Bitmap::decode(orphans));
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
