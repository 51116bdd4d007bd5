//! Maps offsets to groups, and handles splits. A split divides a group's state among its children,
//! where requests in flight continue with their sequence numbers.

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

    /// The group of the chunk that contains byte `at`.
    pub(super) fn lane_at(&self, at: u64) -> Arc<Lane> {
        let lanes = self.lanes();
        Arc::clone(lanes.of(lanes.bits.of(self.config.volume, at)))
    }

    /// The groups of the chunks in a range.
    pub(super) fn lanes_in(&self, at: u64, length: u64) -> Vec<Arc<Lane>> {
        let lanes = self.lanes();
        let (first, last) = (at / CHUNK, (at + length - 1) / CHUNK);
        // This many chunks almost certainly touch every group, and an extra group is harmless.
        if last - first >= u64::from(lanes.bits.groups()).saturating_mul(16) {
            return lanes.all.clone();
        }
        let group = |chunk| lanes.bits.of(self.config.volume, chunk * CHUNK);
        let groups: std::collections::BTreeSet<_> = (first..=last).map(group).collect();
        groups.into_iter().map(|group| Arc::clone(lanes.of(group))).collect()
    }

    /// The group's chain; `None` while the view has more groups than the group's table.
    pub(super) fn chain(&self, lane: &Lane) -> Option<Chain> {
        let chart = self.charts.newest();
        chart.chain(lane.group).filter(|_| chart.bits == lane.bits).cloned()
    }

    /// Whether the group was split, or its chain is newer than `version`.
    pub(super) fn has_moved(chart: &MapView, lane: &Lane, version: ChainVersion) -> bool {
        let newer = || chart.chain(lane.group).is_some_and(|chain| chain.version > version);
        chart.bits != lane.bits || newer()
    }

    /// Installs a newer view, and splits the group states if the view has more groups.
    pub(super) async fn take_chart(&self, chart: MapView) {
        let (bits, lanes) = (chart.bits, self.lanes());
        // The number of groups never decreases, so such a view is not from this cluster. An older
        // view comes from a deposed leader.
        if bits < lanes.bits || chart.version < self.charts.newest().version {
            return;
        }
        self.charts.replace(chart);
        if bits == lanes.bits {
            return;
        }
        tracing::info!(groups = bits.groups(), "the volume's groups were split");
        let mut all = Vec::with_capacity(bits.groups() as usize);
        for lane in &lanes.all {
            // The new view aborts the attempts that hold the gate.
            let _alone = lane.gate.write().await;
            all.extend(lane.split(self.config.volume, bits));
        }
        *self.lanes.write() = Arc::new(Lanes { bits, all });
        for lane in &lanes.all {
            lane.answered.notify_waiters();
        }
        self.charts.wake();
    }

    /// Waits for the split of a retired group, and returns the children that `part` affects.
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
            panic!("unexpected dial of server {server}")
        }
    }

    #[tokio::test]
    async fn older_view_is_ignored() {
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
        // A deposed leader may answer last.
        for chart in [new.clone(), old] {
            inner.take_chart(chart).await;
        }
        assert_eq!(*inner.charts.newest(), new);
    }
}
