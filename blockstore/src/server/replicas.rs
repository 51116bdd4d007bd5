//! The table of a block server's replicas, by group.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::{RwLock, RwLockReadGuard};

use super::replica::ChainReplica;
use crate::{
    chain::Machine,
    ids::{ChainVersion, Group, GroupBits, ServerId},
    protocol::{link::Member, message::Refusal},
};

type ByGroup = BTreeMap<Group, Arc<ChainReplica>>;

/// The replicas of one server. Only updates from the map change the table, one at a time.
pub(super) struct Replicas {
    /// The number of groups that `by_group` is keyed by.
    bits: RwLock<GroupBits>,
    by_group: RwLock<ByGroup>,
}

impl Replicas {
    pub(super) fn new() -> Self {
        Self { bits: RwLock::new(GroupBits(0)), by_group: RwLock::default() }
    }

    pub(super) fn bits(&self) -> GroupBits {
        *self.bits.read()
    }

    pub(super) fn get(&self, group: Group) -> Result<Arc<ChainReplica>, Refusal> {
        self.read().get(&group).cloned().ok_or(Refusal::Stale(ChainVersion(0)))
    }

    /// Locks the table for reading.
    pub(super) fn read(&self) -> RwLockReadGuard<'_, ByGroup> {
        self.by_group.read()
    }

    /// The current replicas, for work that must not hold the table's lock.
    pub(super) fn all(&self) -> Vec<Arc<ChainReplica>> {
        self.read().values().cloned().collect()
    }

    pub(super) fn get_or_insert(
        &self,
        group: Group,
        machine: impl FnOnce() -> Machine,
    ) -> Arc<ChainReplica> {
        let bits = self.bits();
        let mut by_group = self.by_group.write();
        let create = || Arc::new(ChainReplica::new(group, bits, machine()));
        Arc::clone(by_group.entry(group).or_insert_with(create))
    }

    /// Aborts the requests in the current groups, and returns their parts under `bits`. Each part
    /// starts with a copy of its parent's chain state, and serves once its configuration arrives.
    pub(super) fn split(&self, bits: GroupBits) -> ByGroup {
        let before = self.bits();
        let mut parts = BTreeMap::new();
        for replica in self.all() {
            let machine = replica.machine.lock().split();
            for group in before.parts(replica.group, bits) {
                parts.insert(group, Arc::new(ChainReplica::new(group, bits, machine.clone())));
            }
            replica.wake_all();
        }
        parts
    }

    /// Installs the result of [`Self::split`].
    pub(super) fn replace(&self, bits: GroupBits, parts: ByGroup) {
        *self.by_group.write() = parts;
        *self.bits.write() = bits;
    }

    /// Whether no mutation or resync is in progress.
    pub(super) fn are_idle(&self) -> bool {
        self.read().values().all(|replica| replica.machine.lock().is_idle())
    }

    /// The other members of the chains of `server`, sorted by number.
    pub(super) fn partners(&self, server: ServerId) -> Vec<Member> {
        let mut partners = BTreeMap::<ServerId, Member>::new();
        for replica in self.read().values() {
            let machine = replica.machine.lock();
            let chain = machine.chain().filter(|_| machine.position().is_some());
            for member in chain.into_iter().flat_map(|chain| &chain.members) {
                if partners.get(&member.server).is_none_or(|it| it.incarnation < member.incarnation)
                {
                    partners.insert(member.server, member.clone());
                }
            }
        }
        partners.remove(&server);
        partners.into_values().collect()
    }
}
