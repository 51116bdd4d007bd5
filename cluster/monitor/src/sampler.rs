//! Samples a cluster on request, and computes rates from consecutive samples.
//!
//! Concurrent requests share one sample. Only the history is recorded while nobody watches.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    sync::Arc,
    time::Duration,
};

use futures_util::future::{join_all, join4};
use metrics::catalog;
use serde::Serialize;
use tokio::sync::Mutex;
use world::{Time, World};

use crate::{
    cluster::{ClusterState, ContendedFile, Job, Repair, Server, SessionState, Volume},
    conditions::Conditions,
    event::Event,
    health::{
        Health,
        assessment::{Assessment, Incident},
    },
    history::History,
    load::Load,
    report::{Report, Role},
    source::{Source, Submission},
    usage::Usage,
    usage_cache::UsageCache,
    warning::{Margin, Warning},
};

/// A sample is reused for this long.
const MAX_AGE: Duration = Duration::from_millis(500);
/// The number of contended files in an overview.
const MAX_CONTENDED_FILES: usize = 10;
/// The number of events in an overview.
const MAX_EVENTS: usize = 12;

/// A server or a mount.
#[derive(Clone, Debug, Serialize)]
pub struct Process {
    /// A name for URLs, which stays the same across restarts.
    pub id: String,
    /// The role.
    pub role: Role,
    /// For example, `block-11` or `laptop:/mnt/shared`.
    pub name: String,
    /// A word for the state.
    pub state: String,
    /// `None` for a mount.
    pub server: Option<Server>,
    /// Data that awaits write-back or a disk sync.
    pub dirty_bytes: Option<u64>,
    /// `None` in the first sample, and if the process sent no new report.
    pub load: Option<Load>,
    /// A mount's report, or why there is none.
    #[serde(skip)]
    mount_report: Option<Result<Report, String>>,
}

/// Everything that `plumeria top` and the dashboard show.
#[derive(Clone, Debug, Serialize)]
pub struct Overview {
    /// The cluster's ID.
    pub cluster: String,
    /// The verdict and the problems.
    pub health: Health,
    /// The capacity.
    pub volume: Option<Volume>,
    /// The repairs in progress.
    pub repairs: Vec<Repair>,
    /// The servers, and then the mounts.
    pub processes: Vec<Process>,
    /// The load of all mounts together.
    pub total: Load,
    /// The files whose locks move most.
    pub contended_files: Vec<ContendedFile>,
    /// The running jobs, and then recent ones.
    pub jobs: Vec<Job>,
    /// Who uses the space. Only the dashboard measures that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub usage: Option<Usage>,
    /// The margin and the warnings.
    pub(crate) margin: Option<Margin>,
    pub(crate) warnings: Vec<Warning>,
    pub(crate) advice: Vec<Warning>,
    pub(crate) urgent: Vec<&'static str>,
    #[serde(skip)]
    pub(crate) incidents: Vec<Incident>,
    /// One for each of `jobs`.
    #[serde(skip)]
    pub(crate) submissions: Vec<Submission>,
    /// The last events, oldest first. Only the dashboard reads them.
    #[serde(skip)]
    pub(crate) events: Option<Vec<Event>>,
    /// The earlier totals with their ages, oldest first.
    #[serde(skip)]
    pub(crate) history: Vec<(Duration, Load)>,
}

/// The previous sample.
#[derive(Default)]
struct Previous {
    overview: Option<(Time, Arc<Overview>)>,
    /// The reports by process ID.
    reports: BTreeMap<String, Report>,
}

/// The state and the conditions of a cluster at one moment.
type Observed = (Arc<ClusterState>, Arc<Conditions>);

/// Samples one cluster.
pub struct Sampler {
    world: World,
    source: Arc<dyn Source>,
    cluster: Mutex<Option<(Time, Observed)>>,
    previous: Mutex<Previous>,
    history: parking_lot::Mutex<History>,
    usage: UsageCache,
}

impl Sampler {
    /// Creates a sampler, which has not contacted the cluster yet.
    #[must_use]
    pub fn new(world: &World, source: Arc<dyn Source>) -> Self {
        Self {
            world: world.clone(),
            usage: UsageCache::new(world, Arc::clone(&source)),
            source,
            cluster: Mutex::default(),
            previous: Mutex::default(),
            history: parking_lot::Mutex::default(),
        }
    }

    /// Adds a sample to the history that the overviews contain.
    pub(crate) async fn record_history(&self) {
        let sessions = self.source.sessions().await;
        self.history.lock().record(sessions, self.world.clock.now());
    }

    pub(crate) async fn usage(&self) -> Option<Usage> {
        self.usage.get().await
    }

    pub(crate) fn source(&self) -> &dyn Source {
        &*self.source
    }

    /// The current state of the cluster.
    pub async fn cluster(&self) -> Arc<ClusterState> {
        self.observe().await.0
    }

    pub(crate) async fn observe(&self) -> Observed {
        let mut cached = self.cluster.lock().await;
        if let Some(recent) = self.if_recent(cached.as_ref()) {
            return recent;
        }
        let (cluster, conditions) = self.source.cluster().await;
        let observed = (Arc::new(cluster), Arc::new(conditions));
        *cached = Some((self.world.clock.now(), observed.clone()));
        observed
    }

    fn if_recent<T: Clone>(&self, cached: Option<&(Time, T)>) -> Option<T> {
        let (at, value) = cached?;
        (self.world.clock.now().since(*at) < MAX_AGE).then(|| value.clone())
    }

    /// The report of `process`.
    ///
    /// # Errors
    /// Why there is none.
    pub async fn report(&self, process: &Process) -> Result<Report, String> {
        match (&process.server, &process.mount_report) {
            (Some(server), _) => self.source.report(server).await,
            (None, report) => report.clone().unwrap_or(Err(String::new())),
        }
    }

    /// Takes a sample. The rates cover the time since the previous one. `with_jobs` adds the jobs, the
    /// usage and the events.
    pub async fn overview(&self, with_jobs: bool) -> Arc<Overview> {
        let mut previous = self.previous.lock().await;
        if let Some(recent) = self.if_recent(previous.overview.as_ref()) {
            return recent;
        }
        let (cluster, conditions) = self.observe().await;
        let mut processes = Process::all(&cluster);
        let reports = join_all(processes.iter().map(|process| async {
            // A server that is known to be down would delay every sample by its timeout.
            let is_down = process.server.as_ref().is_some_and(|server| !server.up);
            if is_down { None } else { self.report(process).await.ok() }
        }));
        let jobs =
            async { if with_jobs { self.source.jobs(&cluster, true).await } else { vec![] } };
        let usage = async { if with_jobs { self.usage().await } else { None } };
        let has_events = with_jobs && !cluster.is_leaderless;
        let events = async { if has_events { self.source.events(MAX_EVENTS).await } else { None } };
        let (reports, jobs, usage, events) = join4(reports, jobs, usage, events).await;
        let (jobs, submissions) = jobs.into_iter().unzip();
        let assessment = Assessment::of(&cluster, &conditions);
        let advice = assessment.brief_advice();
        let Assessment { health, margin, warnings, urgent, incidents, .. } = assessment;
        let now = self.world.clock.now();
        let total = previous.advance(&mut processes, reports);
        let mut contended_files = cluster.contended_files();
        contended_files.truncate(MAX_CONTENDED_FILES);
        let overview = Arc::new(Overview {
            cluster: cluster.id.clone(),
            health,
            margin,
            warnings,
            advice,
            urgent,
            incidents,
            submissions,
            events,
            volume: cluster.volume,
            repairs: cluster.repairs(),
            processes,
            total,
            contended_files,
            jobs,
            usage,
            history: self.history.lock().aged(now),
        });
        previous.overview = Some((now, Arc::clone(&overview)));
        overview
    }
}

impl Previous {
    /// Fills in the loads of `processes` from their `reports`, and returns that of all mounts.
    fn advance(&mut self, processes: &mut [Process], reports: Vec<Option<Report>>) -> Load {
        let earlier = std::mem::take(&mut self.reports);
        let mut total = Load::default();
        for (process, report) in processes.iter_mut().zip(reports) {
            let Some(report) = report else { continue };
            let dirty = report.metrics.number(&catalog::CACHE_DIRTY, "data");
            let dirty = dirty.or(report.metrics.number(&catalog::BLOCK_DIRTY, ""));
            process.dirty_bytes = dirty.map(|bytes| bytes as u64);
            let earlier = earlier.get(&process.id);
            process.load =
                earlier.and_then(|earlier| Load::between(process.role, earlier, &report));
            if let Some(load) = process.load.as_ref().filter(|_| process.role == Role::Mount) {
                total.add(load);
            }
            self.reports.insert(process.id.clone(), report);
        }
        total
    }
}

impl Process {
    /// The servers of `cluster`, and then its mounts.
    #[must_use]
    pub fn all(cluster: &ClusterState) -> Vec<Self> {
        let mut all: Vec<Self> = cluster.servers.iter().map(Self::of_server).collect();
        let mut mounts: Vec<_> =
            cluster.sessions.iter().filter(|it| it.role == Role::Mount).collect();
        // A dead session must not take the name from the mount that has replaced it.
        mounts.sort_by_key(|mount| (&mount.name, mount.state == SessionState::Expired));
        for same_name in mounts.chunk_by(|a, b| a.name == b.name) {
            for (mount, number) in same_name.iter().zip(1..) {
                let suffix = if number == 1 { String::new() } else { format!(" ({number})") };
                let (name, mut hasher) = (format!("{}{suffix}", mount.name), DefaultHasher::new());
                name.hash(&mut hasher);
                let report = match (&mount.latest.report, mount.state) {
                    (Some(report), SessionState::Live) => Ok(report.clone()),
                    (None, SessionState::Live) => Err("the mount has sent no report".to_owned()),
                    (_, state) => Err(format!("the mount's session is {}", state.name())),
                };
                all.push(Self {
                    id: format!("mount-{:016x}", hasher.finish()),
                    role: Role::Mount,
                    name,
                    state: mount.state.name().to_owned(),
                    server: None,
                    dirty_bytes: None,
                    load: None,
                    mount_report: Some(report),
                });
            }
        }
        all
    }

    /// The report that a mount has sent with its lease renewal.
    #[must_use]
    pub fn mount_report(&self) -> Option<&Report> {
        self.mount_report.as_ref()?.as_ref().ok()
    }

    fn of_server(server: &Server) -> Self {
        let id = format!("{}-{}", server.role.key(), server.node);
        Self {
            name: id.clone(),
            id,
            role: server.role,
            state: server.state.clone(),
            server: Some(server.clone()),
            dirty_bytes: None,
            load: None,
            mount_report: None,
        }
    }
}
