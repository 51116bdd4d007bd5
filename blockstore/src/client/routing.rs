//! Maps offsets to groups, and handles splits. A split divides a group's state among its children,
//! where requests in flight continue with their sequence numbers.

use std::sync::{Arc, atomic::Ordering};

use super::{
    ClientCore,
    group_state::{GroupState, GroupTable, Part},
};
use crate::{
    bug::Bug,
    disk::CHUNK,
    error::Error,
    ids::ChainVersion,
    map::{MapView, ViewUpdate},
    protocol::link::Chain,
};

impl ClientCore {
    pub(super) fn table(&self) -> Arc<GroupTable> {
        Arc::clone(&self.table.read())
    }

    /// The group of the chunk that contains byte `at`.
    pub(super) fn group_at(&self, at: u64) -> Arc<GroupState> {
        let table = self.table();
        Arc::clone(table.of(table.bits.of(self.config.volume, at)))
    }

    /// The groups of the chunks in a range.
    pub(super) fn groups_in(&self, at: u64, length: u64) -> Vec<Arc<GroupState>> {
        let table = self.table();
        let (first, last) = (at / CHUNK, (at + length - 1) / CHUNK);
        // This many chunks almost certainly touch every group, and an extra group is harmless.
        if last - first >= u64::from(table.bits.groups()).saturating_mul(16) {
            return table.all.clone();
        }
        let group = |chunk| table.bits.of(self.config.volume, chunk * CHUNK);
        let groups: std::collections::BTreeSet<_> = (first..=last).map(group).collect();
        groups.into_iter().map(|group| Arc::clone(table.of(group))).collect()
    }

    /// The group's chain; `None` while the view has more groups than the group's table.
    pub(super) fn chain(&self, state: &GroupState) -> Option<Chain> {
        let view = self.map_cache.newest();
        view.chain(state.group).filter(|_| view.bits == state.bits).cloned()
    }

    /// Whether the group was split, or its chain is newer than `version`.
    pub(super) fn is_outdated(view: &MapView, state: &GroupState, version: ChainVersion) -> bool {
        let newer = || view.chain(state.group).is_some_and(|chain| chain.version > version);
        view.bits != state.bits || newer()
    }

    /// Whether a request that has waited for its turn may still go to `chain`. Each request to an old
    /// chain gives up its turn at once, so the whole queue would be sent in vain.
    pub(super) fn is_current(&self, state: &GroupState, chain: &Chain) -> bool {
        !Self::is_outdated(&self.map_cache.newest(), state, chain.version)
            || Bug::QueueGoesToOldChain.is_enabled()
    }

    /// Installs a newer view, and splits the group states if the view has more groups.
    pub(super) async fn install_view(&self, update: ViewUpdate) {
        let (bits, version, table) = (update.view().bits, update.view().version, self.table());
        // The number of groups never decreases, so such a view is not from this cluster. An older
        // view comes from a deposed leader.
        if bits < table.bits || version < self.map_cache.newest().version {
            return;
        }
        self.map_cache.update(update);
        if bits == table.bits {
            return;
        }
        tracing::info!(groups = bits.groups(), "the volume's groups were split");
        let mut all = Vec::with_capacity(bits.groups() as usize);
        for state in &table.all {
            // The new view aborts the attempts that hold the gate.
            let _exclusive = state.gate.write().await;
            all.extend(state.split(self.config.volume, bits));
        }
        all.iter().for_each(|child| self.mark_unflushed(child));
        *self.table.write() = Arc::new(GroupTable { bits, all });
        self.unflushed.lock().retain(|(size, _)| *size >= bits);
        for state in &table.all {
            state.answered.notify_waiters();
        }
        self.map_cache.wake();
    }

    /// Waits for the split of a retired group, and returns the children that `part` affects.
    pub(super) async fn children(
        &self,
        state: &GroupState,
        part: &Part,
    ) -> Result<Vec<Arc<GroupState>>, Error> {
        loop {
            let table = self.table();
            if table.bits > state.bits {
                let all = state.bits.parts(state.group, table.bits);
                let target = table.bits.of(self.config.volume, part.offset);
                let is_affected = |group| part.goes_to_all_children() || group == target;
                let affected = all.filter(|group| is_affected(*group));
                return Ok(affected.map(|group| Arc::clone(table.of(group))).collect());
            }
            if self.closed.load(Ordering::Relaxed) {
                return Err(Error::Unreachable);
            }
            self.backoff(0).await;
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
        protocol::service::{Dial, Service},
    };

    use super::*;

    struct NoServers;

    impl Dial for NoServers {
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
        let client = Client::open(&world, map, Arc::new(NoServers), config).await.unwrap();
        let core = &client.core;
        let old = MapView::clone(&core.map_cache.newest());
        let new = MapView { version: old.version + 1, ..old.clone() };
        // A deposed leader may answer last.
        for view in [new.clone(), old] {
            core.install_view(ViewUpdate::Whole(view)).await;
        }
        assert_eq!(*core.map_cache.newest(), new);
    }
}
