//! Finished resyncs, backfills and drops of groups, which heartbeats report to the map.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::{
    ids::{ChainVersion, Group, ServerId},
    protocol::link::Chain,
};

/// A chain version for each of some groups.
pub(super) type Versions = BTreeMap<Group, ChainVersion>;

/// Results that heartbeats repeat until the map has recorded them.
#[derive(Default)]
pub(super) struct Reports {
    /// Chains that this head has resynced.
    resynced: Mutex<Versions>,
    /// Groups that this server has left, and whose blocks it has durably dropped.
    dropped: Mutex<Versions>,
    /// Chains whose joiner is backfilled except for the latest changes.
    ready: Mutex<BTreeMap<Group, (ChainVersion, ServerId)>>,
    wake: Notify,
}

impl Reports {
    /// Reports a finished resync. The task of an older version can end after that of the current one.
    pub(super) fn add_resynced(&self, group: Group, chain: ChainVersion) {
        let mut resynced = self.resynced.lock();
        let reported = resynced.entry(group).or_insert(chain);
        *reported = chain.max(*reported);
        drop(resynced);
        self.wake.notify_one();
    }

    /// Reports a finished backfill.
    pub(super) fn add_ready(&self, group: Group, chain: ChainVersion, joiner: ServerId) {
        self.ready.lock().insert(group, (chain, joiner));
        self.wake.notify_one();
    }

    pub(super) fn add_dropped(&self, group: Group, chain: ChainVersion) {
        self.dropped.lock().insert(group, chain);
    }

    pub(super) fn resynced(&self) -> Vec<(Group, ChainVersion)> {
        self.resynced.lock().iter().map(|(group, chain)| (*group, *chain)).collect()
    }

    pub(super) fn ready(&self) -> Vec<(Group, ChainVersion, ServerId)> {
        self.ready.lock().iter().map(|(group, (chain, joiner))| (*group, *chain, *joiner)).collect()
    }

    pub(super) fn dropped(&self) -> Versions {
        self.dropped.lock().clone()
    }

    /// Removes the drops that the map has received.
    pub(super) fn acknowledge_dropped(&self, received: &Versions) {
        self.dropped.lock().retain(|group, chain| received.get(group) != Some(chain));
    }

    /// Withdraws the drop of a group that this server stores again.
    pub(super) fn withdraw_dropped(&self, group: Group) {
        self.dropped.lock().remove(&group);
    }

    /// Removes the resync and the backfill of a chain if its configuration shows that the map has
    /// recorded them, or that they are obsolete. `version` is the newest that this server has.
    pub(super) fn prune(&self, chain: &Chain, version: ChainVersion) {
        {
            let mut resynced = self.resynced.lock();
            let is_recorded = |at: &ChainVersion| *at < version || (*at == version && chain.equal);
            if resynced.get(&chain.group).is_some_and(is_recorded) {
                resynced.remove(&chain.group);
            }
        }
        self.ready.lock().retain(|group, (at, joiner)| {
            let same = chain.joiner.as_ref().is_some_and(|member| member.server == *joiner);
            *group != chain.group || (*at == version && same)
        });
    }

    /// Removes all resyncs and backfills, after a split or a new registration.
    pub(super) fn clear_chains(&self) {
        self.resynced.lock().clear();
        self.ready.lock().clear();
    }

    /// Sends the next heartbeat early.
    pub(super) fn request_heartbeat(&self) {
        self.wake.notify_one();
    }

    pub(super) async fn heartbeat_requested(&self) {
        self.wake.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outdated_resync_does_not_replace_the_current_report() {
        let reports = Reports::default();
        for version in [6, 7, 5] {
            reports.add_resynced(Group(1), ChainVersion(version));
        }
        assert_eq!(reports.resynced.lock()[&Group(1)], ChainVersion(7));
    }
}
