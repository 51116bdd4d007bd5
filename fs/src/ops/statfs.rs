//! How much space there is, and how many inodes are in use.
//!
//! Inodes are counted in their bitmaps as the disk has them, without locks: `df` shall not make every mount write back. So
//! what other mounts did counts once it is in place, what this one did at once. Who owns which segment is not known here.

use std::{collections::BTreeMap, time::Duration};

use blockstore::{Offset, PAGE};
use world::Time;

use crate::{
    error::Error,
    fs::Fs,
    layout::{
        dirpage::MAX_NAME,
        geometry::{BITS, SEGMENTS, SegmentNo},
    },
    space::census::{Maps, Walk},
    state::{Content, State},
    types::Statfs,
};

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

    async fn count_inodes(&self) -> Result<Counts, Error> {
        let (mut walk, mut counts) = (Walk::default(), Counts::new());
        while walk.ahead().is_some() {
            // Damage is for fsck to tell.
            let count = |maps: Maps| Some((maps.segment.inode_map(), maps.inodes.ok()?.count()));
            counts.extend(walk.read(&*self.disk).await?.into_iter().filter_map(count));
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
