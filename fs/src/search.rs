//! The order in which a mount tries segments, so that it finds a usable one in a bounded number of
//! steps however many are full or held by other mounts.
//!
//! A few segments are tried in order, which keeps a small volume compact. Then come random used
//! segments, which reuses freed space, and random ones after a used segment that a bisection has found.
//! Those stay within the number of journal slots from that segment, because scans end at a longer gap.

use blockstore::{Offset, VirtualDisk};
use world::World;

use crate::{disk::slots, error::Error, layout::geometry::SegmentNo};

/// The ends of the three phases, in attempts. Afterwards all segments are tried.
const IN_ORDER: u32 = 8;
const AMONG_USED: u32 = IN_ORDER + 8;
const AFTER_USED: u32 = AMONG_USED + 24;
/// Leaves room in the allowed gap for the attempts in order that may follow.
const GAP_MARGIN: u32 = 4 * IN_ORDER;

/// The segments of one kind.
#[derive(Clone, Copy)]
pub(crate) struct Segments {
    pub count: u32,
    /// The address and the length of a segment's bitmaps, which are zeros until it is used.
    pub bitmaps: fn(SegmentNo) -> (Offset, u64),
}

/// The position of a search.
#[derive(Clone, Copy, Default)]
pub(crate) struct Search {
    attempts: u32,
    boundary: Option<Boundary>,
}

/// The end of the used segments, as far as a search knows.
#[derive(Clone, Copy)]
struct Boundary {
    /// A segment that follows a used segment, and is unused itself.
    unused: u32,
    /// The allowed gap after the used segments.
    gap: u32,
}

impl Search {
    /// The next segment to try; `None` after all. `last` is the previous one, if any.
    pub(crate) async fn next(
        &mut self,
        world: &World,
        disk: &dyn VirtualDisk,
        segments: Segments,
        last: Option<SegmentNo>,
    ) -> Result<Option<SegmentNo>, Error> {
        let attempt = self.attempts;
        let random = |below: u32| (world.rng().next_u64() % u64::from(below.max(1))) as u32;
        let number = if attempt < IN_ORDER {
            last.map_or(0, |last| last.get() + 1) % segments.count
        } else if attempt < AFTER_USED {
            let Boundary { unused: boundary, gap } = match self.boundary {
                Some(known) => known,
                None => *self.boundary.insert(Boundary {
                    unused: segments.boundary(disk).await?,
                    gap: slots::count(disk).await?,
                }),
            };
            match attempt.checked_sub(AMONG_USED) {
                None => random(boundary),
                Some(step) => {
                    (boundary + random((1 << step).min(gap - GAP_MARGIN))) % segments.count
                }
            }
        } else {
            attempt - AFTER_USED
        };
        self.attempts += 1;
        Ok(SegmentNo::new(number).filter(|_| number < segments.count))
    }

    /// Whether `segment` lies after the used ones that the search knows.
    pub(crate) fn is_new(&self, segment: SegmentNo) -> bool {
        self.boundary.is_some_and(|boundary| segment.get() >= boundary.unused)
    }
}

impl Segments {
    /// Bisects for an unused segment that follows a used one. Takes no locks.
    async fn boundary(self, disk: &dyn VirtualDisk) -> Result<u32, Error> {
        let mut low = 0_u32;
        let mut high = self.count;
        while let Some(middle) = SegmentNo::new(low.midpoint(high)).filter(|_| low < high) {
            let (at, length) = (self.bitmaps)(middle);
            let is_used = match disk.read(at, length).await {
                Err(blockstore::Error::Damaged { .. }) => true,
                bytes => bytes?.iter().any(|byte| *byte != 0),
            };
            (low, high) = if is_used { (middle.get() + 1, high) } else { (low, middle.get()) };
        }
        Ok(low)
    }
}
