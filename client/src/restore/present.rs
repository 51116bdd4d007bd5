//! The content and the space of a volume before a restore has begun. Reading them needs no session.

use std::{collections::BTreeSet, ops::Range, sync::Arc, time::Duration};

use blockstore::{CHUNK, VirtualDisk, client::Client};
use world::World;

use crate::{
    changes::changed_blocks,
    connect::Connector,
    error::{Context as _, Error},
    volume_ref::VolumeRef,
};

/// Freed space shows in the servers' reports within this time.
const REPORT_DELAY: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A volume as it is now.
pub struct Present {
    world: World,
    disk: Arc<Client>,
    volume: VolumeRef,
}

impl Present {
    /// Opens the volume of `connector` for reading.
    ///
    /// # Errors
    /// If the cluster is unreachable.
    pub async fn open(connector: &Connector) -> Result<Self, Error> {
        let disk = connector.open_reader().await?;
        Ok(Self { world: connector.world.clone(), disk, volume: connector.volume.clone() })
    }

    /// The volume's disk.
    #[must_use]
    pub fn disk(&self) -> Arc<dyn VirtualDisk> {
        self.disk.clone()
    }

    /// The bytes that can still be written in the cluster.
    ///
    /// # Errors
    /// As for [`Self::open`].
    pub async fn free_bytes(&self) -> Result<u64, Error> {
        Ok(self.disk.space().await.or_unreachable("cannot ask for the free space")?.free)
    }

    /// As [`Self::free_bytes`]. Below `wanted`, waits while the number rises, because deleted data is
    /// freed in the background.
    ///
    /// # Errors
    /// As for [`Self::open`].
    pub async fn wait_for_free_bytes(&self, wanted: u64) -> Result<u64, Error> {
        let clock = &self.world.clock;
        let (mut most, mut risen) = (self.free_bytes().await?, clock.now());
        while most < wanted && clock.now().since(risen) < REPORT_DELAY {
            clock.sleep(POLL_INTERVAL).await;
            let free = self.free_bytes().await?;
            if free > most {
                (most, risen) = (free, clock.now());
            }
        }
        Ok(most)
    }

    /// The ascending ranges that the volume stores.
    ///
    /// # Errors
    /// As for [`Self::open`].
    pub async fn stored(&self) -> Result<Vec<Range<u64>>, Error> {
        changed_blocks(&self.disk, &self.volume, None, self.volume.handle).await
    }

    /// At least the bytes that are freed when the ascending `ranges` are overwritten, because no
    /// snapshot keeps them.
    pub async fn own_bytes(&self, ranges: &[Range<u64>]) -> u64 {
        let touched = |range: &Range<u64>| range.start / CHUNK..range.end.div_ceil(CHUNK);
        let mut bytes = 0;
        for chunk in ranges.iter().flat_map(touched).collect::<BTreeSet<u64>>() {
            let Ok(own) = self.disk.stored_blocks(chunk, true).await else { return u64::MAX };
            for own in own {
                let after = &ranges[ranges.partition_point(|it| it.end <= own.offset)..];
                let overlaps = after.iter().take_while(|it| it.start < own.end());
                bytes += overlaps
                    .map(|it| it.end.min(own.end()) - it.start.max(own.offset))
                    .sum::<u64>();
            }
        }
        bytes
    }
}
