//! Applies the volume map's updates: new chain configurations, splits and fences.

use std::{sync::Arc, time::Duration};

use super::{
    ChainReplica, ServerCore, UNREGISTERED,
    heartbeat::{RETRY_INTERVAL, unexpected_answer},
};
use crate::{
    chain::{Machine, Phase},
    disk::PAGE,
    ids::{BlockVersion, ChainVersion, Incarnation, Order, Volume},
    protocol::{
        link::{Answer, Call, Chain, LinkError, MapUpdate},
        message::{Change, Discard},
    },
    snapshot::Catalog,
};

/// Duration of one long poll for updates.
const POLL_TIMEOUT: Duration = Duration::from_secs(10);

impl ServerCore {
    /// Long-polls the map for new chains and fences.
    pub(super) async fn poll_updates(self: Arc<Self>) {
        loop {
            // Read both under one lock, because a new incarnation must receive everything again.
            let (known, incarnation) = {
                let known = self.known.lock();
                (*known, self.incarnation())
            };
            if incarnation == UNREGISTERED {
                self.world.clock.sleep(RETRY_INTERVAL).await;
                continue;
            }
            let deadline = self.world.clock.now() + POLL_TIMEOUT;
            let call = Call::News(self.config.server, incarnation, known);
            match self.stamps.call(&*self.link, call, deadline).await {
                Ok((Answer::News(update), catalog)) => {
                    if let Some(update) = update {
                        self.apply_update(incarnation, &update, catalog);
                    }
                    // The map ends a poll early when it wants to know the free space. An update can
                    // mean that another server has started on this disk.
                    self.reports.wake.notify_one();
                }
                Ok(_) => return self.fail(&unexpected_answer().to_string()),
                // The heartbeat task handles expiry and supersession, and this error may refer to
                // an earlier incarnation.
                Err(
                    LinkError::Unreachable(_) | LinkError::Expired(_) | LinkError::Superseded(_),
                ) => {
                    self.world.clock.sleep(RETRY_INTERVAL).await;
                }
                Err(fatal) => {
                    self.fail(&fatal.to_string());
                    return;
                }
            }
            if self.lease.is_stopped() {
                return;
            }
        }
    }

    /// Applies an update that was requested by `incarnation`. Ignores outdated chains, and updates
    /// for an earlier incarnation.
    pub(super) fn apply_update(
        self: &Arc<Self>,
        incarnation: Incarnation,
        update: &MapUpdate,
        new_catalog: Option<Arc<Catalog>>,
    ) {
        // Held throughout: a heartbeat and a poll can return concurrently, and the older update
        // must not overwrite the newer one.
        let mut known = self.known.lock();
        if incarnation != self.incarnation() {
            return;
        }
        self.fences.apply(update);
        if update.known.map >= known.map {
            let has_catalog = new_catalog.is_some();
            if has_catalog || update.chains.iter().any(|chain| self.must_record(chain)) {
                self.stamps.require(update.known.map);
            }
            self.stamps.note_chains(update);
            new_catalog.into_iter().for_each(|catalog| self.stamps.note_catalog(catalog));
            let catalog = self.stamps.catalog();
            self.apply_split(update.bits);
            for chain in &update.chains {
                self.apply_chain(chain, &catalog);
            }
            for replica in self.replicas.read().values().filter(|_| has_catalog) {
                replica.machine.lock().set_catalog(&catalog);
            }
            if catalog.is_in_use() {
                self.start_collection();
            }
            known.map = update.known.map;
        }
        known.fences = known.fences.max(update.known.fences);
        self.fences.announce(known.fences);
        // A server that already serves has no later occasion: in a new cluster, after an upgrade,
        // or after a failed write.
        let serves = |replica: &Arc<ChainReplica>| replica.machine.lock().phase() == Phase::Serving;
        if self.stamps.is_stale() && self.replicas.read().values().any(serves) {
            let stamps = Arc::clone(&self.stamps);
            self.world.spawn("block-stamp", async move { stamps.record().await });
        }
    }

    /// Whether the configuration makes this server serve a new chain version, receive blocks or
    /// drop blocks. The end of a resync does not.
    fn must_record(&self, chain: &Chain) -> bool {
        !chain.equal || chain.serving().all(|member| member.server != self.config.server)
    }

    /// Installs one chain's configuration, and starts the resync, backfill or drop that it requires.
    fn apply_chain(self: &Arc<Self>, chain: &Chain, catalog: &Arc<Catalog>) {
        let replica = {
            let (bits, mut replicas) = (*self.bits.read(), self.replicas.write());
            let machine = || Machine::new(self.config.server, self.incarnation());
            let replica = replicas
                .entry(chain.group)
                .or_insert_with(|| Arc::new(ChainReplica::new(chain.group, bits, machine())));
            Arc::clone(replica)
        };
        let mut machine = replica.machine.lock();
        let could_drop = machine.can_drop_blocks();
        machine.set_catalog(catalog);
        let new = machine.install(chain.clone());
        let resync = new && machine.phase() == Phase::Resyncing && machine.is_head();
        let (version, can_drop) = (machine.version(), machine.can_drop_blocks());
        drop(machine);
        if new {
            replica.wake_all();
        }
        {
            let mut resynced = self.reports.resynced.lock();
            // The map has recorded the resync, or the reported version is obsolete.
            let is_recorded = |at: &ChainVersion| *at < version || (*at == version && chain.equal);
            if resynced.get(&chain.group).is_some_and(is_recorded) {
                resynced.remove(&chain.group);
            }
        }
        self.reports.ready.lock().retain(|group, (at, joiner)| {
            let same = chain.joiner.as_ref().is_some_and(|member| member.server == *joiner);
            *group != chain.group || (*at == version && same)
        });
        if resync {
            self.world
                .spawn("block-resync", Arc::clone(self).resync(Arc::clone(&replica), version));
        }
        self.start_backfill(&replica);
        if !can_drop {
            self.reports.dropped.lock().remove(&chain.group);
        } else if new || !could_drop {
            self.record_and_drop_blocks(replica, version);
        }
    }

    /// Drops the blocks of a group after the stamp is on disk. Otherwise an old copy of the map
    /// could have this server answer for the group with zeros.
    fn record_and_drop_blocks(self: &Arc<Self>, replica: Arc<ChainReplica>, chain: ChainVersion) {
        if !self.stamps.is_stale() {
            return self.drop_blocks(&replica);
        }
        let core = Arc::clone(self);
        self.world.spawn("block-drop-group", async move {
            core.stamps.record().await;
            // Holding `known` excludes updates. A split replaces the replica.
            let _known = core.known.lock();
            let current = core.replica(replica.group).is_ok_and(|now| Arc::ptr_eq(&now, &replica));
            let machine = replica.machine.lock();
            let can_drop = machine.can_drop_blocks() && machine.version() == chain;
            drop(machine);
            if current && can_drop && !core.lease.is_stopped() {
                core.drop_blocks(&replica);
            }
        });
    }

    /// Drops the blocks of a group that other servers serve without this one.
    fn drop_blocks(self: &Arc<Self>, replica: &Arc<ChainReplica>) {
        let all =
            Discard { volume: Volume::EVERY, offset: 0, length: u64::MAX - (u64::MAX % PAGE) };
        // Use a version that no chain assigns. If the server rejoins before the commit, blocks that
        // are still listed must not match any real version.
        let chain = replica.machine.lock().version();
        let unassigned = BlockVersion { chain, order: Order(u64::MAX) };
        let discarded = self.store.apply(replica.hashes, &Change::Discard(all), unassigned);
        if let Err(error) = discarded {
            self.refuse(&error);
            return;
        }
        // Report the drop only after the commit, because a crash could bring the blocks back.
        let commit = self.store.commit(vec![replica.hashes]);
        let (core, replica) = (Arc::clone(self), Arc::clone(replica));
        self.world.spawn("block-drop-group", async move {
            if commit.await.is_ok() {
                let machine = replica.machine.lock();
                if machine.can_drop_blocks() && machine.version() == chain {
                    core.reports.dropped.lock().insert(replica.group, chain);
                }
            }
        });
    }
}
