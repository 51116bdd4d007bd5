//! Reads the state of a whole cluster, for `status`, `health`, `top`, `doctor` and the dashboard.

mod backups;
mod downtime;
mod half_failures;
mod jobs;
pub(crate) mod margin;
mod model;
mod rates;
mod releases;
mod reports;
mod room;
mod schedules;
pub(crate) mod tasks;
mod voters;
pub(crate) mod warnings;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::{Arc, OnceLock},
    time::Duration,
};

use async_trait::async_trait;
use blockstore::{
    map::{MapError, MapView},
    protocol::identity::MapStatus,
    snapshot,
};
use client::{
    VolumeRef,
    config::Client,
    coordinators::survey::Survey,
    failure::{Failure, Kind, OrFail as _, Outcome},
    remote::{Access, Remote},
    tls,
};
use futures_util::future::join_all;
use job::workers::{self, KnownWorker};
use lockservice::{ReportCache, Reports};
use mapreduce::Peers;
use metrics::catalog::COORDINATOR_DISK_MISSING;
use monitor::{
    Assessment, ClusterState, Conditions, Event, Health, Job, Peer, Report, Role, Server, Session,
    Source, Submission, Tracker, Usage, quota_rpc, rpc,
};
use nodes::{CaProgress, Catalog, EventRecord, EventRing, NodeRecord};
use parking_lot::Mutex;
use runtime::membership::{self, Registration};
use world::{Time, World};

use self::{reports::Answer, voters::Voters};
use super::{
    filling_quotas::FillingQuotas,
    notified::Notified,
    raft_groups::MAP,
    rows::{CoordinatorRow, ServerRow, SessionRow},
    usage::{self, VolumeSizes},
};
use crate::admin;

pub use self::model::session;

/// How long monitoring waits for a leader. That is longer than an election, and leaves time within
/// Prometheus's default timeout of 10 s.
pub const LEADER_TIMEOUT: Duration = Duration::from_secs(4);
/// The timeout of a request to one server.
const SERVER_TIMEOUT: Duration = Duration::from_secs(2);
/// What each server and session adds to the pause between the looks of a background task.
const PAUSE_PER_PROCESS: Duration = Duration::from_millis(10);
/// The timeout for a server that is known to be down.
const DOWN_SERVER_TIMEOUT: Duration = Duration::from_millis(500);

/// The current machines, and those that were removed or revoked.
type Machines = (Vec<NodeRecord>, Vec<NodeRecord>);

/// What only a majority of the coordinators can tell.
pub struct Contents {
    /// The block servers.
    pub servers: Vec<ServerRow>,
    /// The status of the volume map.
    pub map: MapStatus,
    /// `None` while the map is suspended.
    view: Option<MapView>,
    /// The sessions of the lock service.
    pub sessions: Vec<SessionRow>,
    /// The mounts and workers in the registry.
    pub registered: Vec<Registration>,
    workers: Vec<KnownWorker>,
    /// The machines of a secured cluster, without the revoked ones.
    pub(crate) nodes: Vec<NodeRecord>,
    /// A machine with a coordinator was removed or revoked at some time.
    has_lost_coordinator: bool,
    /// An unfinished replacement of the CA.
    ca_replacement: Option<CaProgress>,
    /// The volumes and their snapshots; empty while the map is suspended.
    volumes: Arc<snapshot::Catalog>,
    backups: Vec<backups::Record>,
    pub(crate) notified: Option<Notified>,
    quotas: FillingQuotas,
    has_frequent_elections: bool,
    /// The beginnings of the recorded problems that have not ended.
    open: Vec<Event>,
    receipts: Vec<String>,
    /// The records of the machines or of the backups are unreadable.
    lacks_records: bool,
}

/// A cluster at one moment.
pub struct Observation {
    /// The model of the `monitor` crate.
    pub state: ClusterState,
    pub(crate) conditions: Conditions,
    /// The replies of the coordinators.
    pub survey: Survey,
    /// Each coordinator's replica of each group.
    pub coordinators: Vec<CoordinatorRow>,
    /// Fails without a majority of the coordinators.
    pub contents: Outcome<Contents>,
}

impl Observation {
    /// The verdict and its reasons.
    pub fn health(&self) -> Health {
        Health::with_conditions(&self.state, &self.conditions)
    }

    /// The verdict with the margin and the warnings.
    pub fn assessment(&self) -> Assessment {
        Assessment::of(&self.state, &self.conditions)
    }

    /// Makes background tasks observe a large cluster less often.
    pub(crate) fn extra_pause(&self) -> Duration {
        PAUSE_PER_PROCESS * (self.state.servers.len() + self.state.sessions.len()) as u32
    }

    /// Makes the commands in remedies refer to the cluster as `name`.
    pub fn named(mut self, name: &Path) -> Self {
        self.conditions.cluster_argument = Some(world::shell::quoted(name));
        self
    }
}

/// Observes one cluster, and keeps its connections between observations.
pub struct Observer {
    world: World,
    client: Client,
    /// The CLUSTER argument for the commands in remedies.
    cluster_argument: Option<String>,
    /// `None` stands for the latest ones, through `latest_reports`.
    reports: Option<Reports>,
    latest_reports: ReportCache,
    /// Created at the first use.
    handles: OnceLock<(Remote, Access, Peers)>,
    connections: Mutex<BTreeMap<(Role, String), rpc::Client>>,
}

impl Observer {
    /// Enables TLS, without contacting the cluster yet.
    pub fn new(world: &World, client: &Client) -> Outcome<Self> {
        tls::enable_as(world, client, wire::Role::Tool, 0)?;
        Ok(Self::with_tls_enabled(world, client))
    }

    fn with_tls_enabled(world: &World, client: &Client) -> Self {
        let (world, client) = (world.clone(), client.clone());
        let (handles, connections) = (OnceLock::new(), Mutex::default());
        Self {
            world,
            client,
            cluster_argument: None,
            reports: Some(Reports::Fresh),
            latest_reports: ReportCache::default(),
            handles,
            connections,
        }
    }

    /// An observer in a coordinator's process, whose `remote` already follows the membership.
    pub(crate) fn of_coordinator(world: &World, client: &Client, remote: Remote) -> Self {
        let observer = Self { reports: None, ..Self::with_tls_enabled(world, client) };
        observer.handles.get_or_init(|| observer.connect(remote));
        observer
    }

    /// Makes the observer ignore the clients' reports.
    pub(crate) fn without_reports(self) -> Self {
        Self { reports: Some(Reports::Omitted), ..self }
    }

    /// The cluster's history, read with this `timeout` for each request.
    pub fn event_ring(&self, timeout: Duration) -> EventRing {
        EventRing(Catalog::new(&self.world, self.handles().1.services.locks.clone(), timeout))
    }

    /// Makes the commands in all remedies refer to the cluster as `name`.
    #[must_use]
    pub fn named(self, name: &Path) -> Self {
        Self { cluster_argument: Some(world::shell::quoted(name)), ..self }
    }

    /// The configuration of the cluster.
    pub const fn client(&self) -> &Client {
        &self.client
    }

    pub(super) fn credentials(&self) -> Option<wire::tls::Credentials> {
        wire::tls::credentials(&self.world)
    }

    fn handles(&self) -> &(Remote, Access, Peers) {
        let remote = || Remote::with_tls_enabled(&self.world, &self.client, wire::Role::Tool, 0);
        self.handles.get_or_init(|| self.connect(remote()))
    }

    fn connect(&self, remote: Remote) -> (Remote, Access, Peers) {
        let (access, peers) =
            (remote.access(&self.world), Peers::new(&self.world, Some(remote.me)));
        (remote, access, peers)
    }

    /// Waits up to `timeout` for a leader. Without one, asks the servers themselves.
    #[world::compile_once]
    pub async fn observe(&self, timeout: Duration) -> Observation {
        let (remote, started) = (&self.handles().0, self.world.clock.now());
        let (contents, mut survey) =
            tokio::join!(self.contents(started + timeout), remote.survey(Time::NEVER));
        let is_old = self.world.clock.now().since(started) > LEADER_TIMEOUT + SERVER_TIMEOUT;
        if is_old || (contents.is_ok() && !survey.has_leaders()) {
            survey = remote.survey(Time::NEVER).await;
        }
        let coordinators = admin::coordinators(&self.client, &survey);
        let mut state = model::cluster(&self.client, &coordinators, contents.as_ref().ok());
        let mut conditions = contents.as_ref().map(model::conditions).unwrap_or_default();
        conditions.cluster_argument.clone_from(&self.cluster_argument);
        self.ask_down_servers(&state, &mut conditions).await;
        let is_empty = |row: &&CoordinatorRow| row.status.as_ref().is_some_and(|it| it.rebuilding);
        conditions.empty_coordinators =
            coordinators.iter().filter(is_empty).map(|it| it.node).collect();
        match &contents {
            Ok(contents) => {
                conditions.backups = backups::ages(&contents.backups);
                conditions.standbys = backups::standby_ages(&contents.backups);
                self.add_findings(&state, &survey, contents, &mut conditions).await;
                let replies = || survey.replies().map(|(_, _, reply)| reply);
                let margin =
                    |view| margin::of((view, &contents.map), replies(), &state, &conditions);
                conditions.margin = contents.view.as_ref().map(margin);
            }
            Err(_) => {
                let coordinators = state.servers.iter().filter(|server| server.up).collect();
                let answers = self.ask_each(coordinators).await;
                conditions.findings =
                    half_failures::findings(&answers, &[], &MapStatus::default(), &[]);
                let others = self.probe_peers(answers).await;
                state.servers.extend(others);
            }
        }
        self.connections.lock().retain(|(role, address), _| {
            state.servers_of(*role).any(|server| server.address == *address)
        });
        Observation { state, conditions, survey, coordinators, contents }
    }

    /// Asks every running server for what the coordinators do not know.
    async fn add_findings(
        &self,
        state: &ClusterState,
        survey: &Survey,
        contents: &Contents,
        conditions: &mut Conditions,
    ) {
        let is_running = |it: &&Server| it.up || half_failures::is_excluded(it, &contents.map);
        let running = state.servers.iter().filter(is_running).collect();
        let voters = Voters::new(&self.world, self.handles().0.me, survey);
        let not_replaced = voters.not_replaced().filter(|_| contents.has_lost_coordinator);
        let (answers, voters) =
            tokio::join!(self.ask_each(running), voters.findings(&contents.nodes, state));
        let (sessions, now) = (&contents.sessions, self.world.clock.wall().seconds);
        let own_ca = wire::tls::credentials(&self.world).map(|own| own.ca_expires_at().seconds);
        let lease = survey.lease().unwrap_or(self.client.lease);
        let cluster = self.cluster_argument.as_deref().unwrap_or("CLUSTER");
        let silent = answers.iter().filter(|(_, reply)| reply.is_err());
        conditions.unanswered.extend(silent.map(|(server, _)| (server.role, server.node)));
        conditions.time = now;
        conditions.fast_devices = reports::fast_devices(&answers);
        let volumes = VolumeRef::all(&contents.volumes);
        let has_records = contents.view.is_some() && !contents.lacks_records;
        conditions.warnings = [
            warnings::all(&answers, sessions, conditions),
            rates::warnings(contents),
            contents.quotas.warnings(),
            Vec::from_iter(contents.notified.as_ref().and_then(|it| it.warning(cluster))),
            Vec::from_iter(downtime::warning(&answers, now)),
            backups::warnings(&contents.backups, if has_records { &volumes } else { &[] }, cluster),
            releases::advice(&answers, sessions, conditions),
            room::advice(&contents.map),
        ]
        .concat();
        let clients = reports::reporting(sessions);
        conditions.seen_subjects = clients
            .flat_map(|(row, _)| [row.location.clone(), reports::client_name(row)])
            .chain(contents.backups.iter().flat_map(|it| [it.subject(), it.warning_subject()]))
            .chain(schedules::subjects(&volumes))
            .chain([warnings::THIS_MACHINE.to_owned()])
            .collect();
        let (certificates, expiries) =
            reports::of_certificates(&answers, sessions, &conditions.machines, own_ca, now);
        conditions.certificate_expiries = expiries;
        let findings = [
            reports::of_block_servers(&answers),
            half_failures::findings(&answers, sessions, &contents.map, &conditions.machines),
            voters,
            Vec::from_iter(not_replaced),
            model::findings(contents),
            room::findings(&contents.map),
            certificates,
            model::stalled_ca_replacement(contents, state, &conditions.machines, lease, now),
            reports::of_mounts(sessions),
            reports::of_csi_drivers(sessions),
            schedules::findings(&contents.volumes, sessions, now),
            backups::findings(&contents.backups),
        ];
        conditions.findings = findings.concat();
    }

    async fn ask_each<'a>(&self, servers: Vec<&'a Server>) -> Vec<Answer<'a>> {
        let mut asked = Vec::new();
        for server in servers {
            asked.push(
                async move { (server, self.fetch_report(server.role, &server.address).await) },
            );
        }
        join_all(asked).await
    }

    async fn contents(&self, deadline: Time) -> Outcome<Contents> {
        let client::Cluster { map, locks, .. } = &self.handles().1.services;
        let unreachable = || "the cluster is unreachable".to_owned();
        let servers = map.servers(deadline).await.or_fail(Kind::Unreachable, unreachable)?;
        // A leader that appeared just before the deadline gets the time to answer.
        let deadline = deadline.max(self.world.clock.now() + SERVER_TIMEOUT);
        let sessions = async {
            match &self.reports {
                Some(reports) => locks.list_sessions(reports.clone(), deadline).await,
                None => self.latest_reports.sessions(&**locks, deadline).await,
            }
        };
        let (status, view, sessions, registered, nodes, volumes) = tokio::join!(
            map.status(deadline),
            map.view(0, deadline),
            sessions,
            membership::read(&**locks, deadline),
            self.nodes(deadline),
            map.catalog(deadline),
        );
        let view = match view {
            Err(MapError::Refused(_)) => None,
            Ok(None) => return Err(Failure::new(Kind::Unreachable, unreachable())),
            view => view.or_fail(Kind::Unreachable, unreachable)?,
        };
        let sessions = sessions.or_fail(Kind::Unreachable, unreachable)?;
        let registered = registered.or_fail(Kind::Unreachable, unreachable)?;
        let lacks_nodes = nodes.is_err();
        let ((nodes, former), ca_replacement) = unless_unreachable(nodes)?;
        let volumes = match volumes {
            Err(MapError::Refused(_)) => Arc::default(),
            volumes => volumes.or_fail(Kind::Unreachable, unreachable)?,
        };
        let records = Catalog::new(&self.world, locks.clone(), LEADER_TIMEOUT);
        let now = self.world.clock.wall().seconds;
        let ring = self.event_ring(LEADER_TIMEOUT);
        let (backups, notified, quotas, tracker, receipts) = tokio::join!(
            backups::read(&records, VolumeRef::all(&volumes), now),
            ring.record(EventRecord::Notified),
            ring.record(EventRecord::Quotas),
            ring.record::<Tracker>(EventRecord::Problems),
            ring.record(EventRecord::Acknowledged),
        );
        let tracker = if_permitted(tracker)?.unwrap_or_default();
        let lacks_records = lacks_nodes || backups.is_err();
        Ok(Contents {
            servers: servers.into_iter().map(ServerRow).collect(),
            map: status.or_fail(Kind::Unreachable, || "cannot read the volume map".into())?,
            view,
            sessions: sessions.into_iter().map(SessionRow::from).collect(),
            workers: workers::known_workers(&self.client, &registered),
            registered,
            nodes,
            has_lost_coordinator: former.iter().any(|record| record.coordinator().is_some()),
            ca_replacement,
            volumes,
            backups: unless_unreachable(backups)?,
            notified: if_permitted(notified)?,
            quotas: if_permitted(quotas)?.unwrap_or_default(),
            has_frequent_elections: tracker.has_frequent_elections(now),
            open: tracker.into_open(),
            receipts: if_permitted(receipts)?.unwrap_or_default(),
            lacks_records,
        })
    }

    async fn nodes(&self, deadline: Time) -> Result<(Machines, Option<CaProgress>), nodes::Error> {
        if self.client.tls.is_none() {
            return Ok(Default::default());
        }
        let (locks, timeout) =
            (&self.handles().1.services.locks, deadline.since(self.world.clock.now()));
        let catalog = Catalog::new(&self.world, locks.clone(), timeout);
        let (nodes, revoked, ca_replacement) =
            tokio::try_join!(catalog.nodes(), catalog.revoked(), catalog.ca_replacement())?;
        let is_current = |record: &NodeRecord| !record.removed && !revoked.contains(&record.node);
        Ok((nodes.into_iter().partition(is_current), ca_replacement))
    }

    /// Asks the servers that are down. A coordinator may wait for its disk, and any may have a wrong clock
    /// or release.
    async fn ask_down_servers(&self, cluster: &ClusterState, conditions: &mut Conditions) {
        let deadline = self.world.clock.now() + DOWN_SERVER_TIMEOUT;
        let down = || cluster.servers.iter().filter(|server| !server.up);
        let mut asked = Vec::new();
        for server in down() {
            asked.push(self.world.until(deadline, self.fetch_report(server.role, &server.address)));
        }
        for (Server { role, node, .. }, reply) in down().zip(join_all(asked).await) {
            conditions.unanswered.extend((!matches!(reply, Ok(Ok(_)))).then_some((*role, *node)));
            match reply {
                Ok(Err(error)) if wire::may_be_clock(&error) => {
                    conditions.clock_refusals.insert((*role, *node), error);
                }
                Ok(Err(error)) if wire::is_of_distant_release(&error) => {
                    conditions.distant_releases.insert((*role, *node), error);
                }
                Ok(Ok(Report { metrics, not_ready: Some(reason), .. }))
                    if metrics.number(&COORDINATOR_DISK_MISSING, &node.to_string()).is_some() =>
                {
                    conditions.waiting_coordinators.insert(*node, reason);
                }
                _ => {}
            }
        }
    }

    /// Calls each block server and worker that a running coordinator or the client's file knows.
    async fn probe_peers(&self, coordinators: Vec<Answer<'_>>) -> Vec<Server> {
        let mut reported = Vec::new();
        for (_, reply) in coordinators {
            reported.extend(reply.unwrap_or_default().peers);
        }
        let listed = self.client.workers.iter().map(|worker| Peer {
            role: Role::Worker,
            node: worker.node,
            address: worker.address.to_string(),
        });
        let mut seen = BTreeSet::new();
        let peers: BTreeSet<Peer> = reported
            .into_iter()
            .chain(listed)
            .filter(|peer| seen.insert((peer.role, peer.node)))
            .collect();
        let probe = async |peer: Peer| {
            let up = self.fetch_report(peer.role, &peer.address).await.is_ok();
            model::server(peer.role, peer.node, peer.address, up)
        };
        join_all(peers.into_iter().map(probe)).await
    }

    /// Fetches a server's report.
    pub async fn fetch_report(&self, role: Role, address: &str) -> Result<Report, String> {
        let client = self.connection(role, address)?;
        let report = client.report(self.world.clock.now() + SERVER_TIMEOUT).await;
        report
            .map_err(|error| error.to_string())?
            .ok_or_else(|| "its report is malformed".to_owned())
    }

    fn connection(&self, role: Role, address: &str) -> Result<rpc::Client, String> {
        let parsed = address.parse().map_err(|_| format!("the {role} has not registered"))?;
        let connect = || rpc::Client::new(&self.world, self.handles().0.me, role, &parsed);
        let mut connections = self.connections.lock();
        Ok(connections.entry((role, address.to_owned())).or_insert_with(connect).clone())
    }
}

/// A verdict without records that could not be read in time might be a false "healthy". Any other
/// error lasts, and must not make the cluster look unavailable.
fn unless_unreachable<T: Default>(records: Result<T, nodes::Error>) -> Outcome<T> {
    match records {
        Err(error @ nodes::Error::Unreachable(_)) => Err(error.into()),
        Err(error) => {
            tracing::warn!(%error, "cannot read the registry's records; health is incomplete");
            Ok(T::default())
        }
        Ok(records) => Ok(records),
    }
}

/// Most roles may not read the records of the history.
fn if_permitted<T>(record: Result<Option<T>, nodes::Error>) -> Outcome<Option<T>> {
    match record {
        Err(error @ nodes::Error::Unreachable(_)) => Err(error.into()),
        record => Ok(record.ok().flatten()),
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods, reason = "the defaults suit only test doubles")]
impl Source for Observer {
    async fn cluster(&self) -> (ClusterState, Conditions) {
        let observation = self.observe(LEADER_TIMEOUT).await;
        (observation.state, observation.conditions)
    }

    async fn sessions(&self) -> Option<Vec<Session>> {
        let locks = &self.handles().1.services.locks;
        let deadline = self.world.clock.now() + LEADER_TIMEOUT;
        let rows = self.latest_reports.sessions(&**locks, deadline).await.ok()?;
        Some(rows.into_iter().filter_map(|row| session(&SessionRow::from(row))).collect())
    }

    async fn usage(&self) -> Option<Usage> {
        let (world, (remote, access, _)) = (&self.world, self.handles());
        let (map, deadline) = (&access.services.map, world.clock.now() + LEADER_TIMEOUT);
        let (view, catalog, survey) =
            tokio::join!(map.view(0, deadline), map.catalog(deadline), remote.survey(deadline));
        let (view, catalog) = (view.ok()??, catalog.ok()?);
        let sizes = VolumeSizes::measure(world, remote.me, &view, &catalog).await;
        let mut measured = usage::of_volumes(&catalog, &sizes, world.clock.wall().seconds);
        let leader = survey.address(survey.leader(MAP)?.me)?;
        let coordinator = quota_rpc::Client::new(world, remote.me, leader);
        usage::add_quotas(world, &coordinator, &catalog, &mut measured).await;
        let records = Catalog::new(world, access.services.locks.clone(), LEADER_TIMEOUT);
        measured.trees = usage::trees(&records, &catalog, world.clock.wall().seconds).await;
        Some(measured)
    }

    async fn report(&self, server: &Server) -> Result<Report, String> {
        self.fetch_report(server.role, &server.address).await
    }

    async fn jobs(&self, cluster: &ClusterState, finished: bool) -> Vec<(Job, Submission)> {
        let listed = jobs::list(&self.world, &self.handles().2, cluster, finished);
        self.world.until(self.world.clock.now() + SERVER_TIMEOUT, listed).await.unwrap_or_default()
    }

    async fn events(&self, count: usize) -> Option<Vec<Event>> {
        let tail = self.event_ring(SERVER_TIMEOUT).after(0, count).await.ok()?;
        Some(tail.events.iter().filter_map(|(_, event)| Event::decode(event)).collect())
    }

    async fn job_page(
        &self,
        cluster: &ClusterState,
        job: u64,
        base: &str,
        page: &str,
    ) -> Option<(&'static str, String)> {
        let rendered = jobs::page(&self.handles().2, cluster, job, base, page);
        self.world.until(self.world.clock.now() + 2 * LEADER_TIMEOUT, rendered).await.ok()?
    }
}
