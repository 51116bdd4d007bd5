//! Applies the volume map's updates: new chain configurations, splits and fences.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use world::background;

use super::{
    backfill::Backfills,
    collect::Collector,
    context::Context,
    fences::FenceState,
    lease::UNREGISTERED,
    map_session::{MapSession, RETRY_INTERVAL, unexpected_answer},
    replica::ChainReplica,
    reports::Reports,
    resync::Resyncs,
    stamps::Stamps,
};
use crate::{
    chain::{Machine, Phase},
    ids::{BlockVersion, ChainVersion, GroupBits, Incarnation, Order},
    protocol::{
        link::{Answer, Call, Chain, KnownVersions, LinkError, MapUpdate},
        message::Change,
        mutation_codec::DISCARD_ALL_VOLUMES,
    },
    snapshot::Catalog,
};

/// Duration of one long poll for updates.
const POLL_TIMEOUT: Duration = Duration::from_secs(10);

/// Keeps the replicas and fences in step with the map, and starts the work that a change requires.
pub(super) struct MapUpdates {
    context: Arc<Context>,
    stamps: Arc<Stamps>,
    fences: Arc<FenceState>,
    reports: Arc<Reports>,
    resyncs: Arc<Resyncs>,
    backfills: Arc<Backfills>,
    collector: Arc<Collector>,
    /// The versions applied from the map. Held while an update is applied, and locked first.
    known: Mutex<KnownVersions>,
}

impl MapUpdates {
    pub(super) fn new(
        context: &Arc<Context>,
        stamps: &Arc<Stamps>,
        fences: &Arc<FenceState>,
        reports: &Arc<Reports>,
        resyncs: &Arc<Resyncs>,
        backfills: &Arc<Backfills>,
        collector: &Arc<Collector>,
    ) -> Arc<Self> {
        Arc::new(Self {
            context: Arc::clone(context),
            stamps: Arc::clone(stamps),
            fences: Arc::clone(fences),
            reports: Arc::clone(reports),
            resyncs: Arc::clone(resyncs),
            backfills: Arc::clone(backfills),
            collector: Arc::clone(collector),
            known: Mutex::default(),
        })
    }

    /// Long-polls the map for new chains and fences.
    pub(super) async fn poll(self: Arc<Self>, map: Arc<MapSession>) {
        loop {
            // Read both under one lock, because a new incarnation must receive everything again.
            let (known, incarnation) = {
                let known = self.known.lock();
                (*known, self.context.lease.incarnation())
            };
            if incarnation == UNREGISTERED {
                self.context.world.clock.sleep(RETRY_INTERVAL).await;
                continue;
            }
            let deadline = self.context.world.clock.now() + POLL_TIMEOUT;
            let call = Call::News(self.context.server, incarnation, known);
            let answer = map.call(call, deadline).await;
            background::record(&answer);
            match answer {
                Ok((Answer::News(update), catalog)) => {
                    if let Some(update) = update {
                        self.apply(incarnation, &update, catalog);
                    }
                    // The map ends a poll early when it wants to know the free space. An update can
                    // mean that another server has started on this disk.
                    self.reports.request_heartbeat();
                }
                Ok(_) => return self.context.fail(&unexpected_answer().to_string()),
                // The heartbeat task handles expiry and supersession, and this error may refer to
                // an earlier incarnation.
                Err(
                    LinkError::Unreachable(_) | LinkError::Expired(_) | LinkError::Superseded(_),
                ) => {
                    self.context.world.clock.sleep(RETRY_INTERVAL).await;
                }
                Err(fatal) => {
                    self.context.fail(&fatal.to_string());
                    return;
                }
            }
            if self.context.lease.is_stopped() {
                return;
            }
        }
    }

    /// Applies an update that was requested by `incarnation`. Ignores outdated chains, and updates
    /// for an earlier incarnation.
    pub(super) fn apply(
        self: &Arc<Self>,
        incarnation: Incarnation,
        update: &MapUpdate,
        new_catalog: Option<Arc<Catalog>>,
    ) {
        // Held throughout: a heartbeat and a poll can return concurrently, and the older update
        // must not overwrite the newer one.
        let mut known = self.known.lock();
        if incarnation != self.context.lease.incarnation() {
            return;
        }
        self.fences.apply(update);
        if update.known.map >= known.map {
            let has_catalog = new_catalog.is_some();
            if has_catalog || update.chains.iter().any(|chain| self.must_record(chain)) {
                self.stamps.require(update.known.map);
            }
            self.stamps.note_chains(self.context.server, update);
            new_catalog.into_iter().for_each(|catalog| self.stamps.note_catalog(catalog));
            let catalog = self.stamps.catalog();
            self.apply_split(update.bits);
            for chain in &update.chains {
                self.apply_chain(chain, &catalog);
            }
            for replica in self.context.replicas.read().values().filter(|_| has_catalog) {
                replica.machine.lock().set_catalog(&catalog);
                replica.has_changed.store(true, std::sync::atomic::Ordering::SeqCst);
            }
            if catalog.is_in_use() {
                if has_catalog {
                    self.context.deletions.note();
                }
                self.collector.start_round();
            }
            known.map = update.known.map;
        }
        known.fences = known.fences.max(update.known.fences);
        self.fences.announce(known.fences);
        // A server that already serves has no later occasion: in a new cluster, after an upgrade,
        // or after a failed write.
        let serves = |replica: &Arc<ChainReplica>| replica.machine.lock().phase() == Phase::Serving;
        if self.stamps.is_stale() && self.context.replicas.read().values().any(serves) {
            let stamps = Arc::clone(&self.stamps);
            self.context.world.spawn("block-stamp", async move { stamps.record().await });
        }
    }

    /// Calls `read` with the versions that are applied. No update is applied until it returns.
    pub(super) fn with_known<T>(&self, read: impl FnOnce(KnownVersions) -> T) -> T {
        let known = self.known.lock();
        read(*known)
    }

    /// Switches the server to a new incarnation, which must receive all chains again. Updates in
    /// flight to the old one are ignored.
    pub(super) fn switch_incarnation(&self, incarnation: Incarnation) {
        let mut known = self.known.lock();
        known.map = 0;
        for replica in self.context.replicas.all() {
            replica.machine.lock().set_incarnation(incarnation);
            replica.wake_all();
        }
        self.context.lease.set_incarnation(incarnation);
    }

    #[cfg(test)]
    pub(super) const fn stamps(&self) -> &Arc<Stamps> {
        &self.stamps
    }

    fn apply_split(&self, bits: GroupBits) {
        if self.context.replicas.bits() != bits {
            let parts = self.context.replicas.split(bits);
            self.reports.clear_chains();
            self.context.replicas.replace(bits, parts);
        }
    }

    /// Whether the configuration makes this server serve a new chain version, receive blocks or
    /// drop blocks. The end of a resync does not.
    fn must_record(&self, chain: &Chain) -> bool {
        !chain.equal || chain.serving().all(|member| member.server != self.context.server)
    }

    /// Installs one chain's configuration, and starts the resync, backfill or drop that it requires.
    fn apply_chain(self: &Arc<Self>, chain: &Chain, catalog: &Arc<Catalog>) {
        let new_machine = || Machine::new(self.context.server, self.context.lease.incarnation());
        let replica = self.context.replicas.get_or_insert(chain.group, new_machine);
        let mut machine = replica.machine.lock();
        let could_drop = machine.can_drop_blocks();
        machine.set_catalog(catalog);
        let new = machine.install(chain.clone());
        let resync = new && machine.phase() == Phase::Resyncing && machine.is_head();
        let version = machine.version();
        let can_drop = machine.can_drop_blocks();
        drop(machine);
        if new {
            replica.wake_all();
        }
        self.reports.prune(chain, version);
        if resync {
            self.resyncs.start(&replica, version);
        }
        self.backfills.start(&replica);
        if !can_drop {
            self.reports.withdraw_dropped(chain.group);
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
        let updates = Arc::clone(self);
        self.context.world.spawn("block-drop-group", async move {
            updates.stamps.record().await;
            // Holding `known` excludes updates. A split replaces the replica.
            let _known = updates.known.lock();
            let current = updates
                .context
                .replicas
                .get(replica.group)
                .is_ok_and(|now| Arc::ptr_eq(&now, &replica));
            let machine = replica.machine.lock();
            let can_drop = machine.can_drop_blocks() && machine.version() == chain;
            drop(machine);
            if current && can_drop && !updates.context.lease.is_stopped() {
                updates.drop_blocks(&replica);
            }
        });
    }

    /// Drops the blocks of a group that other servers serve without this one.
    fn drop_blocks(&self, replica: &Arc<ChainReplica>) {
        // Use a version that no chain assigns. If the server rejoins before the commit, blocks that
        // are still listed must not match any real version.
        let chain = replica.machine.lock().version();
        let unassigned = BlockVersion { chain, order: Order(u64::MAX) };
        let discarded = self.context.store.apply(
            replica.hashes,
            &Change::Discard(DISCARD_ALL_VOLUMES),
            unassigned,
        );
        if let Err(error) = discarded {
            self.context.refuse(&error);
            return;
        }
        // Report the drop only after the commit, because a crash could bring the blocks back.
        let commit = self.context.store.commit(vec![replica.hashes]);
        let reports = Arc::clone(&self.reports);
        let replica = Arc::clone(replica);
        self.context.world.spawn("block-drop-group", async move {
            if commit.await.is_ok() {
                let machine = replica.machine.lock();
                if machine.can_drop_blocks() && machine.version() == chain {
                    reports.add_dropped(replica.group, chain);
                }
            }
        });
    }
}
