//! The last metadata pass of a check: compares the extent bitmaps with the extents that inodes own.

use blockstore::{Offset, PAGE};

use super::{Check, Finding, extent_bit, inodes::segment};
use crate::{
    error::Error,
    layout::{
        bitmap::Bitmap,
        geometry::{Extent, ExtentKind, MAX_CLASS, SEGMENTS, SegmentNo},
        version::read_header,
    },
};

/// The scan stops after this many consecutive blank space segments. The limit is below the maximum
/// number of mounts because each segment costs a 256 KiB read. Segments that an inode refers to are
/// always checked.
const MAX_BLANK_SEGMENTS: u32 = 64;
/// Pages of bitmap space per segment.
const BITMAP_PAGES: u64 = 64;

impl Check<'_> {
    /// Compares the extent bitmaps with the extents that the inode pass found.
    pub(super) async fn space(&mut self) -> Result<(), Error> {
        let referenced_end = self
            .extents
            .bitmaps()
            .map(|(segment, _)| segment.get())
            .max()
            .map_or(0, |last| last + 1);
        let mut at = 0;
        let mut blank = 0;
        while at < SEGMENTS && (at < referenced_end || blank < MAX_BLANK_SEGMENTS) {
            if at % MAX_BLANK_SEGMENTS == 0 {
                self.locks.space(at..at + MAX_BLANK_SEGMENTS).await?;
            }
            let used = self.space_segment(segment(at)).await?;
            if used {
                blank = 0;
                self.report.counts.space_segments += 1;
            } else {
                blank += 1;
            }
            at += 1;
        }
        Ok(())
    }

    /// Checks one segment. Returns whether any of its bits is set.
    async fn space_segment(&mut self, segment: SegmentNo) -> Result<bool, Error> {
        let pages = self.disk.read(segment.space_head(), BITMAP_PAGES * PAGE).await?;
        let mut used = false;
        for kind in [ExtentKind::Metadata, ExtentKind::Data] {
            for class in 0..=MAX_CLASS {
                let at = segment.extent_bitmap(kind, class);
                let from = (at.0 - segment.space_head().0) as usize;
                let page = &pages[from..from + PAGE as usize];
                used |= self.extent_bitmap(segment, kind, class, at, page);
            }
        }
        Ok(used)
    }

    fn extent_bitmap(
        &mut self,
        segment: SegmentNo,
        kind: ExtentKind,
        class: u8,
        at: Offset,
        page: &[u8],
    ) -> bool {
        let owned = self.extents.values((segment, at));
        let owned =
            owned.filter_map(|(bit, ino)| Some((Extent::new(kind, class, segment, bit)?, *ino)));
        let owned: Vec<_> = owned.collect();
        if owned.is_empty() && matches!(read_header(page), Ok(None)) {
            return false;
        }
        let bits = self.bitmap(at, Bitmap::decode(page));
        for (run, ino) in &owned {
            if !bits.get(run.slot()) {
                self.report.add(Finding::RunNotInMap { run: *run, ino: *ino });
            }
        }
        for bit in bits.ones() {
            match Extent::new(kind, class, segment, bit) {
                None => self.report.add(Finding::NoSuchRun { at, bit }),
                Some(run) if self.extents.get(extent_bit(run)).is_none() => {
                    self.report.add(Finding::RunLost { run });
                }
                Some(_) => {}
            }
        }
        bits.count() > 0
    }
}
