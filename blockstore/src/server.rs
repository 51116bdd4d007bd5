//! The block server, which stores its replicas of the chains that the volume map assigns to it.
//!
//! The server acts only with a valid lease, the current chain version and the current fences.
//! Clients, other members and the map are reached through traits.
//!
//! Each part owns its state, and uses only parts in its own row or a later one:
//!
//! | layer | modules |
//! |---|---|
//! | assembly, dispatch, life cycle | `core`, `handover`, `disk_check` |
//! | following the map | `heartbeat`, `updates`, `usage_reports` |
//! | background work | `resync`, `backfill`, `collect`, `verify`, `chunk_index`, `confirm`, `slow_peers`, `ended_sessions` |
//! | client requests | `replication`, `reads`, `journals`, `changes`, `usage` |
//! | calls | `members`, `local_member`, `peers`, `map_session` |
//! | state | `context`, `lease`, `replicas`, `fences`, `stamps`, `space`, `backfill_room`, `reports`, `deletions`, `sync_latency` |

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use async_trait::async_trait;
use metrics::{Snapshot, catalog};
use world::{Task, Time, World};

use crate::{
    chain::Phase,
    disk::Fence,
    ids::{ChainVersion, Group, Incarnation, ServerId, Volume},
    protocol::{
        link::{LinkError, MapLink},
        message::{Refusal, ServerStatus},
        request::{Read, Reply, Request},
        service::{Dial, LocalService, Service, Unanswered},
    },
    snapshot::readers::BytesByVolume,
    store::{HashRange, ReadResult, Store, StoreError, Verify, space::Exclusive},
};

use self::{
    core::{ServerCore, restart_state},
    usage::HeadedGroup,
    verify::GroupVerifier,
};
pub use config::ServerConfig;
pub use disk_check::DiskCheck;
pub use handover::report_exit;
pub(crate) use verify::{Batch, Defect};

mod backfill;
mod backfill_room;
mod changes;
mod chunk_index;
mod collect;
mod config;
mod confirm;
mod context;
mod core;
mod deletions;
mod disk_check;
mod ended_sessions;
mod fences;
mod handover;
mod heartbeat;
pub(crate) mod journals;
mod lease;
mod local_member;
mod map_session;
mod members;
mod monitoring;
mod no_view;
mod peers;
mod reads;
mod replica;
mod replicas;
mod replication;
mod reports;
mod resync;
mod slow_peers;
mod space;
mod stamps;
mod sync_latency;
#[cfg(test)]
mod tests;
mod updates;
mod usage;
mod usage_reports;
mod verify;

/// A block server. Attach it to a [`crate::protocol::bulk::BulkService`] or a [`Dial`] to make it
/// reachable.
pub struct Server {
    core: ServerCore,
    tasks: Vec<Task>,
}

impl Server {
    /// Registers with the map, waiting indefinitely for a coordinator, and starts serving `store`.
    ///
    /// If the data belongs to another map, the server starts but serves nothing. It registers once
    /// the coordinators have the correct map.
    ///
    /// # Errors
    /// The map refuses this server. The message gives the remedy.
    #[world::compile_once]
    pub async fn start(
        world: &World,
        config: ServerConfig,
        store: Arc<dyn Store>,
        link: Arc<dyn MapLink>,
        dial: Arc<dyn Dial>,
    ) -> Result<Arc<Self>, LinkError> {
        let restart_state = restart_state(&*store);
        let core = ServerCore::load(world, config, store, link, dial).await?;
        let tasks = core.start(restart_state).await?;
        Ok(Arc::new(Self { core, tasks }))
    }

    /// The server's number.
    #[must_use]
    pub fn id(&self) -> ServerId {
        self.core.context.server
    }

    /// The server's current incarnation.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.core.context.lease.incarnation()
    }

    /// The server's status.
    #[must_use]
    pub fn status(&self) -> ServerStatus {
        self.core.status()
    }

    /// The groups that the server would serve reads for now, each with its chain version and
    /// whether the server is the head. Empty without a valid lease.
    #[must_use]
    pub fn serving_groups(&self) -> Vec<(HashRange, ChainVersion, bool)> {
        if self.core.context.lease.check().is_err() {
            return Vec::new();
        }
        let replicas = self.core.context.replicas.read();
        let serves = replicas.values().filter_map(|replica| {
            let machine = replica.machine.lock();
            let serves = machine.phase() == Phase::Serving;
            serves.then(|| (replica.hashes, machine.version(), machine.is_head()))
        });
        serves.collect()
    }

    /// Completes with the reason when the server fails: its disk failed, or the map refused it.
    pub async fn failure(&self) -> String {
        self.core.context.failure().await
    }

    /// Stops the server: refuses new writes, waits up to `timeout` for those in flight, commits and
    /// closes the store. Returns whether the stop was clean.
    ///
    /// # Errors
    /// The store had already stopped, or the commit failed.
    pub async fn stop(&self, timeout: Duration) -> Result<bool, StoreError> {
        self.core.stop(&self.tasks, timeout).await
    }

    /// Stops serving and has the map remove the server from its chains, if they can continue without
    /// it. Call [`Server::stop`] afterwards. Returns whether the chains were handed over.
    ///
    /// The server serves for up to `timeout` more while a chain is short of members that are about
    /// to return. Servers that stop together stay in their chains, so that each remains a full copy.
    pub async fn hand_over(&self, timeout: Duration) -> bool {
        handover::hand_over(&self.core.context, &*self.core.link, &self.tasks, timeout).await
    }

    /// Whether the server has a valid lease, without which it refuses all reads and writes.
    #[must_use]
    pub fn has_lease(&self) -> bool {
        self.core.context.lease.check().is_ok()
    }

    /// For how long the server has been waiting for a small sync of its disk.
    pub fn disk_stall(&self) -> Duration {
        self.core.sync_latency.stall(self.core.context.world.clock.now())
    }

    /// Adds the server's metrics, without those of its store.
    pub fn collect_metrics(&self, into: &mut Snapshot) {
        self.core.context.metrics.collect(into);
        into.set(&catalog::BLOCK_DIRTY, self.core.context.store.usage().dirty);
    }

    /// The sessions for which this server has a deduplication record, a fence or a journal replica.
    /// A session that was closed or recovered disappears from the result within a few leases.
    #[must_use]
    pub fn sessions_with_state(&self) -> BTreeSet<Fence> {
        self.core.ended.sessions_with_state()
    }

    /// Reads a volume's current content from this server's store, whether or not the server is in
    /// sync. For checks of the replicas; may block.
    ///
    /// # Errors
    /// As for [`Store::read`].
    pub fn read_stored(
        &self,
        volume: Volume,
        offset: u64,
        length: u32,
    ) -> Result<ReadResult, StoreError> {
        self.core.reads.read_stored(volume, offset, length)
    }

    /// See [`usage::measure_snapshots`].
    pub(crate) async fn measure_snapshots(
        &self,
        volume: Volume,
        revision: u32,
        deadline: Time,
    ) -> Option<(u32, Exclusive)> {
        usage::measure_snapshots(&self.core.context, volume, revision, deadline).await
    }

    /// The groups that this server heads, with their catalogs; `None` without a lease.
    pub(crate) fn headed_groups(&self) -> Option<Vec<HeadedGroup>> {
        usage::headed_groups(&self.core.context)
    }

    /// See [`usage::measure_volumes`].
    pub(crate) async fn measure_volumes(&self, groups: Vec<HeadedGroup>) -> Option<BytesByVolume> {
        usage::measure_volumes(&self.core.context, groups).await
    }

    /// How often a read has found damage that the other replicas could not repair.
    pub(crate) fn failed_repairs(&self) -> u64 {
        self.core.context.metrics.failed_repairs.get()
    }

    /// How often a read or a scrub has found damage on this server's own disk.
    pub(crate) fn checksum_errors(&self) -> u64 {
        self.core.context.metrics.checksum_errors.get()
    }

    /// Waits until that number has grown since the last call.
    pub(crate) async fn damage_found(&self) {
        self.core.context.metrics.damage_found.notified().await;
    }

    /// Follows [`crate::map::Rates::scrub`].
    pub(crate) fn scrub_rate(&self) -> world::watch::Receiver<Option<u64>> {
        self.core.scrub_rate.subscribe()
    }

    /// Whether the server has joined all chains that it waited for.
    pub(crate) fn has_caught_up(&self) -> bool {
        self.has_lease()
            && self.core.context.replicas.all().iter().all(|replica| {
                let machine = replica.machine.lock();
                machine.chain().is_none_or(|chain| chain.equal && !chain.spare.contains(&self.id()))
            })
    }

    /// See [`GroupVerifier::first`].
    pub(crate) fn verifier(&self, from: u64) -> Option<GroupVerifier> {
        GroupVerifier::first(&self.core.context, &self.core.members, from)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.core.context.stop_serving("the server was dropped");
        for task in &self.tasks {
            task.abort();
        }
    }
}

#[async_trait]
impl Service for Server {
    async fn call(&self, request: Request, deadline: Time) -> Result<Reply, Unanswered> {
        Ok(self.core.answer(request, Verify::AllPages, deadline).await)
    }

    async fn read_unverified(&self, read: Read, deadline: Time) -> Result<Reply, Unanswered> {
        Ok(self.core.answer(Request::Read(read), Verify::ChangedPages, deadline).await)
    }
}

impl LocalService for Server {
    fn is_fenced(&self, session: Fence) -> bool {
        self.core.fences.contains(session)
    }

    fn chain_members(&self, group: Group, chain: ChainVersion) -> Result<Vec<ServerId>, Refusal> {
        let replica = self.core.context.replicas.get(group)?;
        let machine = replica.machine.lock();
        machine.check_version(chain)?;
        let members = machine.chain().into_iter().flat_map(|chain| &chain.members);
        Ok(members.map(|member| member.server).collect())
    }

    fn volume_name(&self, volume: Volume) -> Result<String, Refusal> {
        self.core.reads.volume_name(volume)
    }
}
