//! Assembles the parts of a block server, starts and stops them, and dispatches requests to them.

use std::{sync::Arc, time::Duration};

use world::{Task, Time, World, background, watch};

use super::{
    backfill::Backfills,
    backfill_room::BackfillRoom,
    changes,
    collect::Collector,
    config::ServerConfig,
    confirm::FenceConfirmer,
    context::Context,
    ended_sessions::EndedSessions,
    fences::FenceState,
    heartbeat::Heartbeats,
    journals::{JournalFiles, Journals},
    lease::UNREGISTERED,
    local_member::LocalMember,
    map_session::MapSession,
    members::Members,
    peers::Peers,
    reads::Reads,
    replication::Replication,
    reports::Reports,
    resync::Resyncs,
    slow_peers::PeerProber,
    space::{BALLAST_DIVISOR, SpaceAdmission},
    stamps::Stamps,
    sync_latency::SyncLatency,
    updates::MapUpdates,
    usage_reports,
};
use crate::{
    bug::Bug,
    chain::Phase,
    protocol::{
        journal::JournalOp,
        link::{LinkError, MapLink, RestartState},
        message::{Freshness, Refusal, ServerStatus},
        request::{Reply, Request},
        service::Dial,
    },
    store::{HashRange, Store, StoreError, Verify},
};

/// The parts of a block server. No part refers to this type.
pub(super) struct ServerCore {
    pub(super) context: Arc<Context>,
    pub(super) link: Arc<dyn MapLink>,
    pub(super) fences: Arc<FenceState>,
    local: Arc<LocalMember>,
    pub(super) members: Arc<Members>,
    pub(super) reads: Reads,
    pub(super) journals: Arc<Journals>,
    pub(super) ended: Arc<EndedSessions>,
    pub(super) updates: Arc<MapUpdates>,
    pub(super) replication: Arc<Replication>,
    backfills: Arc<Backfills>,
    map: Arc<MapSession>,
    prober: Arc<PeerProber>,
    reports: Arc<Reports>,
    space: Arc<SpaceAdmission>,
    backfill_room: Arc<BackfillRoom>,
    stamps: Arc<Stamps>,
    pub(super) sync_latency: Arc<SyncLatency>,
    pub(super) scrub_rate: watch::Sender<Option<u64>>,
}

/// What the last stop has left in `store`.
pub(super) fn restart_state(store: &dyn Store) -> RestartState {
    let has_all_writes = store.was_clean() || Bug::RestartAsInSync.is_enabled();
    if has_all_writes && !store.was_clean() {
        RestartState::Unbroken
    } else if store.list(HashRange::ALL, None, 1).is_ok_and(|(blocks, _)| blocks.is_empty()) {
        RestartState::Nothing
    } else if has_all_writes {
        RestartState::Clean
    } else {
        RestartState::Lost
    }
}

impl ServerCore {
    /// Reads the stamp and the journal replicas of `store`, and builds each part from those below it.
    pub(super) async fn load(
        world: &World,
        config: ServerConfig,
        store: Arc<dyn Store>,
        link: Arc<dyn MapLink>,
        dial: Arc<dyn Dial>,
    ) -> Result<Self, LinkError> {
        let reports = Arc::new(Reports::default());
        let journal_files = JournalFiles::load(world, &*store).await?.map(Arc::new);
        let load_stamps = {
            let files = journal_files.clone();
            let journals = Box::new(move || files.as_ref().map(|it| it.sets()).unwrap_or_default());
            let world = world.clone();
            let store = Arc::clone(&store);
            let address = config.address.clone();
            let reports = Arc::clone(&reports);
            move || Stamps::load(world, store, address, journals, reports)
        };
        let stamps = world.blocking(load_stamps).await;
        let stamps = stamps.map_err(|error| LinkError::Refused(error.to_string()))?;

        let hold_back = {
            let store = Arc::clone(&store);
            move || store.hold_back(config.reserve / BALLAST_DIVISOR)
        };
        world.blocking(hold_back).await;

        let context = Context::new(world, config.server, store);
        let fences = Arc::new(FenceState::default());
        let sync_latency = Arc::new(SyncLatency::default());
        let space = SpaceAdmission::new(&context, &reports, config.reserve);

        let map = MapSession::new(&context, &link, &stamps, &space, config.address);
        let peers = Peers::new(&context, &dial);
        let backfill_room = BackfillRoom::new(&context, &space);
        let local = LocalMember::new(&context, &stamps, &space, &backfill_room, config.page);
        let members = Members::new(&context, &peers, &local);

        let reads = Reads::new(&context, &peers, &stamps, &local, &members);
        let replication =
            Replication::new(&context, &peers, &members, &fences, &stamps, &space, &sync_latency);
        let journals =
            Journals::new(&context, &fences, &space, &peers, &sync_latency, journal_files);

        let resyncs = Resyncs::new(&context, &members, &reports);
        let backfills = Backfills::new(&context, &members, &reports, config.few);
        let collector = Collector::new(&context, &replication);
        let ended = EndedSessions::new(&context, &fences, &journals, &map);
        let prober = PeerProber::new(&context, &peers, &map, &sync_latency);

        let updates =
            MapUpdates::new(&context, &stamps, &fences, &reports, &resyncs, &backfills, &collector);
        Ok(Self {
            context,
            link,
            fences,
            local,
            members,
            reads,
            journals,
            ended,
            updates,
            replication,
            backfills,
            map,
            prober,
            reports,
            space,
            backfill_room,
            stamps,
            sync_latency,
            scrub_rate: watch::Sender::new(None),
        })
    }

    /// Registers with the map, and spawns the tasks that run until the server stops.
    pub(super) async fn start(&self, restart_state: RestartState) -> Result<Vec<Task>, LinkError> {
        self.map.register_start(restart_state).await?;
        let heartbeats = Heartbeats {
            context: Arc::clone(&self.context),
            map: Arc::clone(&self.map),
            updates: Arc::clone(&self.updates),
            reports: Arc::clone(&self.reports),
            space: Arc::clone(&self.space),
            backfill_room: Arc::clone(&self.backfill_room),
            fences: Arc::clone(&self.fences),
            backfills: Arc::clone(&self.backfills),
            ended: Arc::clone(&self.ended),
            journals: Arc::clone(&self.journals),
            stamps: Arc::clone(&self.stamps),
        };
        let confirmer = FenceConfirmer::new(&self.context, &self.fences, &self.members, &self.map);
        let disk_probes = Arc::clone(&self.sync_latency).probe_disk(Arc::clone(&self.context));
        let (context, link) = (Arc::clone(&self.context), Arc::clone(&self.link));
        let usage_reports = usage_reports::run(context, link, self.scrub_rate.clone());
        let world = &self.context.world;
        Ok(vec![
            background::spawn(world, "block lease", heartbeats.run(restart_state)),
            background::spawn(
                world,
                "map updates",
                Arc::clone(&self.updates).poll(Arc::clone(&self.map)),
            ),
            background::spawn(world, "fence confirmation", confirmer.run()),
            background::spawn(world, "peer probes", Arc::clone(&self.prober).run()),
            background::spawn(world, "disk probes", disk_probes),
            background::spawn(world, "usage reports", usage_reports),
            world.spawn("index upgrade", super::chunk_index::build(Arc::clone(&self.context))),
        ])
    }

    /// See [`super::Server::stop`]. `tasks` are those from [`Self::start`].
    pub(super) async fn stop(&self, tasks: &[Task], timeout: Duration) -> Result<bool, StoreError> {
        let Context { world, store, lease, replicas, .. } = &*self.context;
        self.replication.start_draining();
        let deadline = world.clock.now() + timeout;
        while !replicas.are_idle() && !lease.is_stopped() && world.clock.now() < deadline {
            world.clock.sleep(Duration::from_millis(5)).await;
        }
        self.context.stop_serving("the server was stopped");
        for task in tasks {
            task.abort();
        }
        // Until the server has registered, the map does not know what the last crash lost.
        let clean =
            replicas.are_idle() && (lease.incarnation() != UNREGISTERED || store.was_clean());
        self.journals.close().await;
        let store = Arc::clone(store);
        world.blocking(move || store.close(clean)).await?;
        Ok(clean)
    }

    pub(super) fn status(&self) -> ServerStatus {
        let usage = self.context.store.usage();
        let mut chains = 0;
        let mut serving = 0;
        for replica in self.context.replicas.read().values() {
            let phase = replica.machine.lock().phase();
            chains += u32::from(phase != Phase::Out);
            serving += u32::from(phase == Phase::Serving);
        }
        let left = self.context.lease.until().since(self.context.world.clock.now());
        ServerStatus {
            server: self.context.server,
            incarnation: self.context.lease.incarnation(),
            chains,
            serving,
            space: usage.space,
            used_slots: usage.slots,
            dirty_bytes: usage.dirty,
            lease_left_ms: u64::try_from(left.as_millis()).unwrap_or(u64::MAX),
        }
    }

    /// Handles a request and records its metrics. `verify` applies to reads.
    pub(super) async fn answer(&self, request: Request, verify: Verify, deadline: Time) -> Reply {
        let histogram = self.context.metrics.count(&request);
        let started = self.context.world.clock.now();
        let is_change = matches!(
            request,
            Request::Mutate { .. }
                | Request::Forward(..)
                | Request::Journal(_, JournalOp::Append { .. })
        );
        if is_change {
            self.prober.note_write(started);
        }
        if let Request::Journal(_, JournalOp::Append { .. }) = request {
            self.context.store.note_journal_sync();
        }
        let answer = self.dispatch(request, verify, deadline).await;
        if is_change {
            self.stamps.note_change();
        }
        if let Some(histogram) = histogram.filter(|_| answer.is_ok()) {
            histogram.record(self.context.world.clock.now().since(started));
        }
        answer.unwrap_or_else(Reply::Refused)
    }

    async fn dispatch(
        &self,
        request: Request,
        verify: Verify,
        deadline: Time,
    ) -> Result<Reply, Refusal> {
        match &request {
            Request::Status => {}
            // An excluded server has no lease, and returns once its probes pass.
            Request::Ping { .. } => self.context.lease.check_fresh(Freshness::Any)?,
            Request::Read(read) => self.context.lease.check_fresh(read.freshness)?,
            _ => self.context.lease.check()?,
        }
        match request {
            Request::Read(read) => self.reads.read(read, verify, deadline).await,
            Request::Applied { group, chain } => self.reads.applied(group, chain),
            Request::Mutate { group, chain, ticket, mutation } => {
                self.replication.mutate(group, chain, ticket, mutation, deadline).await
            }
            Request::Forward(group, ordered) => {
                self.replication.forward(group, ordered, deadline).await
            }
            Request::Member(request) => self.local.handle(request, deadline).await,
            Request::Journal(id, op) => self.journals.handle(id, op).await,
            Request::ListChanges(list) => {
                changes::list(&self.context, list).await.map(Reply::Changes)
            }
            Request::Ping { is_padded } => {
                let sync = self.sync_latency.current(self.context.world.clock.now());
                Ok(Reply::Latency { sync, is_padded })
            }
            Request::HasRoom { may_use_reserve } => {
                self.replication.answer_room(may_use_reserve, deadline).await
            }
            Request::Status => Ok(Reply::Status(self.status())),
        }
    }
}
