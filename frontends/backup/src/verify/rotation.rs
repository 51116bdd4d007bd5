//! Selects the packs whose turn it is to be read. Their IDs are random, so a range of IDs is an even
//! share of the data, whatever is added meanwhile.

use std::time::Duration;

use bytes::Bytes;

use crate::{
    error::Result,
    format::names::{CHECKS, CheckMarker, PackId},
    repository::Repository,
};

/// The first check reads as much as if the last one had been this long ago.
const FIRST_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// A range of the first four bytes of pack IDs. It may wrap around.
#[derive(Clone, Copy)]
pub(crate) struct Share {
    start: u32,
    length: u64,
}

impl Share {
    pub(super) const NONE: Self = Self { start: 0, length: 0 };
    pub(crate) const ALL: Self = Self { start: 0, length: 1 << 32 };

    pub(super) fn contains(self, PackId([a, b, c, d, ..]): PackId) -> bool {
        u64::from(u32::from_be_bytes([a, b, c, d]).wrapping_sub(self.start)) < self.length
    }
}

/// One turn.
pub(super) struct Rotation {
    pub(super) share: Share,
    /// The start of this turn, in seconds since 1970.
    time: i64,
    old: Vec<CheckMarker>,
}

impl Rotation {
    pub(super) async fn begin(repository: &Repository, period: Duration) -> Result<Self> {
        let objects = repository.store.list(CHECKS).await?;
        let old: Vec<_> = objects.iter().filter_map(|it| CheckMarker::parse(&it.name)).collect();
        let time = repository.world.clock.wall().seconds;
        // The clock may have been wrong at an earlier turn.
        let last = old.iter().min_by_key(|marker| marker.time.abs_diff(time));
        let elapsed = last.map_or(FIRST_INTERVAL.as_secs(), |marker| marker.time.abs_diff(time));
        let length = match period.as_secs() {
            period if elapsed >= period => Share::ALL.length,
            period => (u128::from(elapsed) << 32).div_ceil(period.into()) as u64,
        };
        Ok(Self { share: Share { start: last.map_or(0, |it| it.next), length }, time, old })
    }

    pub(super) async fn finish(self, repository: &Repository) -> Result<()> {
        let next = self.share.start.wrapping_add(self.share.length as u32);
        let new = CheckMarker { time: self.time, next };
        repository.store.put(&new.to_string(), Bytes::new()).await?;
        for old in self.old.iter().filter(|old| **old != new) {
            repository.store.delete(&old.to_string()).await?;
        }
        Ok(())
    }
}
