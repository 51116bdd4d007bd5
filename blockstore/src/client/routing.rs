//! Which lane an offset belongs to, and what becomes of the lanes when the groups are split: what the client remembers of
//! a group is divided among its parts, and requests under way go on there, with the sequences that they had.

use std::sync::{Arc, atomic::Ordering};

use super::{
    Inner,
    group_state::{Content, Lane, Lanes, Part},
};
use crate::{disk::CHUNK, error::Error, ids::ChainVersion, map::MapView, protocol::link::Chain};

impl Inner {
    pub(super) fn lanes(&self) -> Arc<Lanes> {
        Arc::clone(&self.lanes.read())
    }

    /// The lane of the chunk that holds a byte.
    pub(super) fn lane_at(&self, at: u64) -> Arc<Lane> {
        let lanes = self.lanes();
        Arc::clone(lanes.of(lanes.bits.of(self.config.volume, at)))
    }

    /// The lanes of the chunks in a range.
    pub(super) fn lanes_in(&self, at: u64, length: u64) -> Vec<Arc<Lane>> {
        let lanes = self.lanes();
        let (first, last) = (at / CHUNK, (at + length - 1) / CHUNK);
        // So many chunks surely fall in all groups; and naming one too many does no harm.
        if last - first >= u64::from(lanes.bits.groups()).saturating_mul(16) {
            return lanes.all.clone();
        }
        let group = |chunk| lanes.bits.of(self.config.volume, chunk * CHUNK);
        let groups: std::collections::BTreeSet<_> = (first..=last).map(group).collect();
        groups.into_iter().map(|group| Arc::clone(lanes.of(group))).collect()
    }

    /// The chain of a lane's group; none while the chart counts more groups than the lanes.
    pub(super) fn chain(&self, lane: &Lane) -> Option<Chain> {
        let chart = self.charts.newest();
        chart.chain(lane.group).filter(|_| chart.bits == lane.bits).cloned()
    }

    /// Whether the lane's group is another one by now, or its chain has a newer version.
    pub(super) fn has_moved(chart: &MapView, lane: &Lane, version: ChainVersion) -> bool {
        let newer = || chart.chain(lane.group).is_some_and(|chain| chain.version > version);
        chart.bits != lane.bits || newer()
    }

    /// Takes a newer chart in, and divides the lanes if it has more groups.
    pub(super) async fn take_chart(&self, chart: MapView) {
        let (bits, lanes) = (chart.bits, self.lanes());
        // Groups never become fewer: such a chart is none of this cluster. An older one comes from a leader that does
        // not know yet that it is none any more.
        if bits < lanes.bits || chart.version < self.charts.newest().version {
            return;
        }
        self.charts.replace(chart);
        if bits == lanes.bits {
            return;
        }
        tracing::info!(groups = bits.groups(), "the groups were split");
        let mut all = Vec::with_capacity(bits.groups() as usize);
        for lane in &lanes.all {
            // Attempts end, because the chart has moved.
            let _alone = lane.gate.write().await;
            all.extend(lane.split(self.config.volume, bits));
        }
        *self.lanes.write() = Arc::new(Lanes { bits, all });
        for lane in &lanes.all {
            lane.answered.notify_waiters();
        }
        self.charts.wake();
    }

    /// The lanes that have taken the place of one that is over, as far as they concern `part`.
    pub(super) async fn successors(
        &self,
        lane: &Lane,
        part: &Part,
    ) -> Result<Vec<Arc<Lane>>, Error> {
        loop {
            let lanes = self.lanes();
            if lanes.bits > lane.bits {
                let all = lane.bits.parts(lane.group, lanes.bits);
                let one = lanes.bits.of(self.config.volume, part.offset);
                let concerns = |group| part.content == Content::Nothing || group == one;
                let concerned = all.filter(|group| concerns(*group));
                return Ok(concerned.map(|group| Arc::clone(lanes.of(group))).collect());
            }
            if self.closed.load(Ordering::Relaxed) {
                return Err(Error::Unreachable);
            }
            self.pause(0).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use world::{Address, World};

    use crate::{
        client::{Client, ClientConfig},
        disk::Fence,
        ids::{GroupBits, ServerId},
        map::{MapClient, MapConfig, MapServer, MapService, MapView},
        protocol::message::{Dial, Service},
    };

    use super::*;

    struct Nobody;

    impl Dial for Nobody {
        fn dial(&self, server: ServerId, _: &Address) -> Arc<dyn Service> {
            panic!("{server} is asked")
        }
    }

    #[tokio::test]
    async fn an_older_chart_does_not_take_the_place_of_a_newer_one() {
        let world = World::real();
        let config = MapConfig {
            cluster: 1,
            servers: [ServerId(1)].into(),
            replication: 1,
            bits: GroupBits(0),
            spread: 0,
            lease: Duration::from_secs(600),
            replace: MapConfig::REPLACE,
            rate: 0,
        };
        let map: Arc<dyn MapService> = MapServer::solo(&world, config);
        let (map, config) = (MapClient::new(&world, vec![(1, map)]), ClientConfig::new(Fence(1)));
        let client = Client::open(&world, map, Arc::new(Nobody), config).await.unwrap();
        let inner = &client.inner;
        let old = MapView::clone(&inner.charts.newest());
        let new = MapView { version: old.version + 1, ..old.clone() };
        // A leader that does not know yet that it is none any more may answer last.
        for chart in [new.clone(), old] {
            inner.take_chart(chart).await;
        }
        assert_eq!(*inner.charts.newest(), new);
    }
}
