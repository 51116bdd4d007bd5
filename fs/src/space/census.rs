//! A walk over the inode bitmaps of a volume as the disk has them, up to where none can be in use. What is done with them, and
//! under which locks, is not known here.

use std::ops::Range;

use blockstore::{PAGE, VirtualDisk};

use crate::{
    error::Error,
    layout::{
        Damaged,
        bitmap::Bitmap,
        geometry::{LOG_SLOTS, SEGMENTS, SegmentNo},
    },
};

/// Segments whose bitmaps are read at a time.
const BATCH: u32 = 128;

/// The bitmaps of an inode segment.
pub(crate) struct Maps {
    pub segment: SegmentNo,
    pub inodes: Result<Bitmap, Damaged>,
    pub orphans: Result<Bitmap, Damaged>,
}

/// How far a walk has come.
#[derive(Default)]
pub(crate) struct Walk {
    at: u32,
    /// Segments in a row that were never used. One that was emptied says nothing of those behind it.
    blank: u32,
}

impl Walk {
    /// The segments that are read next. Mounts take the lowest that is free: none is in use behind more blank ones than there can be
    /// mounts.
    pub(crate) fn ahead(&self) -> Option<Range<u32>> {
        (self.at < SEGMENTS && self.blank <= LOG_SLOTS).then(|| self.at..self.at + BATCH)
    }

    /// Reads them; those that were never used are left out.
    pub(crate) async fn read(&mut self, disk: &dyn VirtualDisk) -> Result<Vec<Maps>, Error> {
        let Some(first) = SegmentNo::new(self.at) else { return Ok(Vec::new()) };
        let pages = disk.read(first.inode_map(), u64::from(BATCH) * 2 * PAGE).await?;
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
        self.at += BATCH;
        Ok(used)
    }
}
