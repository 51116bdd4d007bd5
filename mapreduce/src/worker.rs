//! The worker: runs task attempts for coordinators, stores and serves map output, and answers job
//! queries.

mod abandoned;
mod admission;
mod attempt_metrics;
mod attempt_slot;
mod execute;
mod guard;
mod monitor;
pub(crate) mod options;
pub(crate) mod rules;
pub(crate) mod server;
mod session;
mod slots;
mod stderr_tail;
mod store;
mod streaming;
mod task;
mod watchdog;

use std::{path::PathBuf, sync::Arc, time::Duration};

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use world::World;

use crate::{
    api::JobRegistry,
    data::files::{User, user},
    error::Error,
    proto::{
        self, CancelRequest, EndRequest, FeedReply, FeedRequest, FetchReply, FetchRequest,
        HelloReply, JobsReply, LogsReply, MapReply, MapRequest, PingReply, PingRequest,
        ReduceReply, ReduceRequest,
    },
    protocol::{
        cluster::Cluster,
        election::Term,
        markers,
        peers::WorkerAddress,
        query::JobInfo,
        service::Service,
        spec::{JobSpec, Program, encoding::SPEC_VERSION},
        submitter::Submitter,
        task::Task,
    },
    worker::{
        abandoned::UserThreads,
        attempt_metrics::AttemptMetrics,
        guard::guarded,
        options::WorkerOptions,
        session::Session,
        slots::Slots,
        store::{JobStore, Store},
        task::{MapWork, ReduceWork, TaskContext, reduce::Failed},
    },
};

/// Maximum size of one fetch reply.
const MAX_FETCH_BYTES: u64 = 8 << 20;
/// Maximum size of a job status that the worker caches.
const MAX_STATUS_BYTES: usize = 1 << 20;

/// How long a kill request waits for the kill marker to be written.
const KILL_MARKER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the result of an attempt waits for its log to be saved. A stalled client may hold a lock of
/// the history for a lease, so a slower write continues in the background.
const SAVE_LOG_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs standby coordinators on behalf of a worker. The coordinator layer implements the trait.
pub(crate) trait StandbyHost: Send + Sync {
    /// Starts or advances the standby of `job` at its coordinator's request, and returns the
    /// standby's replay position.
    fn follow(
        self: Arc<Self>,
        job: u64,
        term: Term,
        request: &proto::Standby,
        submitter: Option<Submitter>,
    ) -> proto::Followed;

    /// Stops the standby of a job that is over.
    fn leave(&self, job: u64);
}

/// The configuration of a worker.
#[derive(Clone, Debug)]
pub struct Config {
    /// The address at which coordinators and other workers reach this worker.
    pub place: WorkerAddress,
    /// A private directory for map output. Files left by an earlier worker are removed.
    pub dir: PathBuf,
    /// Maximum number of concurrent attempts.
    pub slots: u32,
    /// Memory per attempt for sort buffers or fetched map output. Further data spills to disk.
    pub memory: u64,
    /// The native jobs that the worker can run.
    pub programs: JobRegistry,
}

/// A MapReduce worker. In-process callers reach it through [`crate::Peers`], and remote callers
/// through [`crate::server`].
pub struct Worker {
    world: World,
    /// Replaced by [`Self::rejoin`].
    session: Mutex<Arc<Session>>,
    /// Map outputs and other per-job state on the local disk.
    store: Arc<Store>,
    config: Config,
    options: Arc<WorkerOptions>,
    slots: Slots,
    /// Notified when a user function crashes with a signal.
    crashed: Arc<Notify>,
    threads: Arc<UserThreads>,
    maps: AttemptMetrics,
    reduces: AttemptMetrics,
}

impl Worker {
    /// Implements [`Self::open`]. `standbys` is called once the worker's directory is ready.
    pub(crate) async fn with_standbys<S: StandbyHost + 'static>(
        world: &World,
        cluster: &Cluster,
        (config, options): (Config, WorkerOptions),
        standbys: impl FnOnce() -> Arc<S>,
    ) -> Result<Arc<Self>, Error> {
        let (disk, dir) = (world.clone(), config.dir.clone());
        let task_dir = options.task_dir.clone().unwrap_or_else(|| dir.clone());
        let store = Arc::new(world.blocking(move || Store::open(&disk, &dir, &task_dir)).await?);
        let session = Session::new(world, cluster, standbys());
        let place = config.place.clone();
        let slots = Slots::new(world, config.slots.max(1));
        let threads = UserThreads::new(world, config.slots);
        let worker = Arc::new(Self {
            world: world.clone(),
            options: Arc::new(options),
            session: Mutex::new(Arc::new(session)),
            store,
            config,
            slots,
            crashed: Arc::default(),
            threads,
            maps: AttemptMetrics::default(),
            reduces: AttemptMetrics::default(),
        });
        cluster.peers.add(&place, Arc::<Self>::downgrade(&worker));
        Ok(worker)
    }

    /// Implements [`Self::rejoin`]. `standbys` gets the world, and whether the worker is secured.
    pub(crate) fn replace_session<S: StandbyHost + 'static>(
        &self,
        cluster: &Cluster,
        standbys: impl FnOnce(&World, bool) -> Arc<S>,
    ) {
        self.leave();
        let (world, is_secured) = (&self.world, self.options.is_secured);
        let next = Session::new(world, cluster, standbys(world, is_secured));
        *self.session.lock() = Arc::new(next);
    }

    fn session(&self) -> Arc<Session> {
        Arc::clone(&self.session.lock())
    }

    /// Starts to close the volume's job history to other users, if it is open.
    pub fn close_history(&self) {
        let history = self.session().history.clone();
        self.world.spawn("close job history", async move {
            if let Err(error) = history.close().await {
                tracing::debug!(%error, "cannot close the job history; the next job does");
            }
        });
    }

    /// Adds the worker's metrics, without those of its file system.
    pub fn collect_metrics(&self, into: &mut metrics::Snapshot) {
        into.set(&metrics::catalog::WORKER_SLOTS, self.config.slots.into());
        into.set(&metrics::catalog::WORKER_JOBS, self.store.rows().len() as u64);
        self.maps.collect("map", into);
        self.reduces.collect("reduce", into);
    }

    /// The worker's address.
    #[must_use]
    pub fn place(&self) -> &WorkerAddress {
        &self.config.place
    }

    /// Completes when a user function crashes with a signal, for example from an invalid pointer,
    /// an abort or a stack overflow. The failing record is reported to the coordinator (MapReduce,
    /// OSDI'04, section 4.6). The caller should then call [`Self::leave`] and exit, because the
    /// process memory may be corrupt.
    pub fn wait_for_crash(&self) -> impl Future<Output = ()> + Send + use<> {
        let crashed = self.crashed.clone();
        async move { crashed.notified().await }
    }

    /// Completes when the process should exit to reclaim the threads and memory of user functions
    /// that exceeded `mapreduce.task.timeout`. That is the case when their number exceeds both four
    /// and the slot count, or when any exist and the worker has been idle for 30 seconds. The
    /// caller should then call [`Self::leave`].
    pub fn wait_for_hung_threads(&self) -> impl Future<Output = ()> + Send + use<> {
        abandoned::wait_for_hung_threads(
            self.world.clone(),
            self.threads.clone(),
            self.store.clone(),
        )
    }

    /// Whether the worker has stopped, or will stop, because of hung user functions.
    pub(crate) fn has_too_many_hung_threads(&self) -> bool {
        self.threads.are_too_many()
    }

    /// Rejects new attempts and aborts running ones, in preparation for process exit or
    /// [`Self::rejoin`]. Coordinators do not count the aborted attempts against their tasks.
    pub fn leave(&self) {
        self.session().leaving.send_replace(true);
    }

    /// Runs an attempt, or returns `None` if the worker shuts down first. A result that is already
    /// available wins, because the attempt may have caused the shutdown.
    async fn run_unless_leaving<T, E: From<Error>>(
        &self,
        work: impl Future<Output = Result<T, E>>,
    ) -> Option<Result<T, E>> {
        let mut leaving = self.session().leaving.subscribe();
        if self.threads.are_too_many() {
            self.leave();
        }
        if *leaving.borrow() {
            return None;
        }
        tokio::select! {
            biased;
            done = guarded(&self.world, work) => Some(done),
            _ = leaving.wait_for(|leaving| *leaving) => None,
        }
    }

    /// Validates a request and builds the context of its attempt.
    async fn task_context(
        &self,
        (job, term): (u64, u64),
        spec: &[u8],
        attempt: (bool, u32, u32),
    ) -> Result<TaskContext, Error> {
        let spec = JobSpec::decode(spec)?;
        spec.check()?;
        let (wanted, own) = (spec.volume(), self.options.volume());
        if wanted != own {
            return Err(Error::Spec(format!("this worker serves volume {own}, not {wanted}")));
        }
        let native = match &spec.program {
            Program::Streaming(_) => None,
            Program::Native { name, arguments } => {
                Some(self.config.programs.build(name, arguments)?)
            }
        };
        self.bind_user(job, &spec.user)?;
        let store = self.admit(job, term)?;
        let (monitor, session) = (store.begin(attempt), self.session());
        let choose = self.options.task_user.clone().filter(|_| native.is_none());
        let submitter = spec.user.clone();
        let task_user = match choose {
            Some(choose) => Some(self.world.blocking(move || choose(&submitter)).await),
            None => None,
        };
        Ok(TaskContext {
            task_user: task_user.transpose().map_err(Error::Job)?,
            world: self.world.clone(),
            files: user::for_user(&session.cluster.files, &spec.user),
            options: self.options.clone(),
            store: self.store.clone(),
            job: store,
            peers: session.cluster.peers.clone(),
            native,
            spec: Arc::new(spec),
            job_id: job,
            memory: self.config.memory,
            monitor,
            crashed: self.crashed.clone(),
            threads: self.threads.clone(),
        })
    }

    /// On a secured worker, ties a job to the first user that it names. Otherwise one user could
    /// reach the local files of another by using that user's job ID.
    fn bind_user(&self, job: u64, user: &User) -> Result<(), Error> {
        if self.options.is_secured && self.store.job(job).user.get_or_init(|| user.clone()) != user
        {
            return Err(Error::Spec(format!("job {job:016x} belongs to another user")));
        }
        Ok(())
    }

    /// Returns the job's local state, unless a newer coordinator has deposed `term`.
    fn admit(&self, job: u64, term: u64) -> Result<Arc<JobStore>, Error> {
        let store = self.store.job(job);
        if store.admit(term) { Ok(store) } else { Err(Error::Deposed) }
    }

    async fn run_map(&self, request: MapRequest) -> Result<MapReply, Error> {
        let attempt = (false, request.map, request.attempt);
        let ctx = self.task_context((request.job, request.term), &request.spec, attempt).await?;
        let Some(_slot) = attempt_slot::take(&self.slots, &ctx, request.if_idle).await? else {
            return Ok(MapReply { withdrawn: true, ..MapReply::default() });
        };
        admission::check_input(&ctx, &request.pieces).await?;
        let work = MapWork {
            map: request.map,
            attempt: request.attempt,
            pieces: request.pieces,
            temporary: request.temporary,
            skip: request.skip,
        };
        let done = match execute::run_map(&ctx, work).await {
            Err(error) if ctx.monitor.is_fatal() => return Ok(MapReply::fatal(&error)),
            done => done?,
        };
        let counters = Some((&done.counters).into());
        Ok(MapReply { sizes: done.sizes, counters, ranges: done.ranges, ..MapReply::default() })
    }

    async fn run_reduce(&self, request: ReduceRequest) -> Result<ReduceReply, Failed> {
        let attempt = (true, request.reduce, request.attempt);
        let ctx = self.task_context((request.job, request.term), &request.spec, attempt).await?;
        ctx.monitor.feed(request.sources, request.complete, 0);
        let fetching =
            attempt_slot::fetch_and_take(&self.slots, &ctx, request.reduce, request.if_idle);
        let Some((parts, _slot)) = fetching.await? else {
            return Ok(ReduceReply { withdrawn: true, ..ReduceReply::default() });
        };
        let work = ReduceWork {
            reduce: request.reduce,
            attempt: request.attempt,
            temporary: request.temporary,
            skip: request.skip,
        };
        let counters = match execute::run_reduce(&ctx, work, parts).await {
            Err(Failed::Other(error)) if ctx.monitor.is_fatal() => {
                return Ok(ReduceReply::fatal(&error));
            }
            counters => counters?,
        };
        Ok(ReduceReply { counters: Some((&counters).into()), ..ReduceReply::default() })
    }

    /// Copies the log of a finished attempt to the job history.
    async fn save_log(&self, (job, term): (u64, u64), task: Task, attempt: u32) {
        // A job without an election is private to its process and has no history.
        if Term(term) == Term::default() {
            return;
        }
        let (store, label) = (self.store.clone(), task.label(attempt));
        let name = label.clone();
        let read =
            async { Ok::<_, Error>(self.world.blocking(move || store.log(job, &name)).await) };
        let Ok(Some(text)) = guarded(&self.world, read).await else { return };
        let (history, place) = (self.session().history.clone(), self.config.place.0.clone());
        let (is_saved, saved) = oneshot::channel();
        self.world.spawn("job-log", async move {
            if let Err(error) = history.save_log((job, &label), &place, &text).await {
                tracing::warn!(%error, label, "cannot save the attempt's log to the job history");
            }
            let _ = is_saved.send(());
        });
        let _ = self.world.until(self.world.clock.now() + SAVE_LOG_TIMEOUT, saved).await;
    }
}

#[async_trait]
impl Service for Worker {
    async fn hello(&self) -> Result<HelloReply, Error> {
        let session = self.session();
        let slots = if *session.leaving.borrow() { 0 } else { self.config.slots.max(1) };
        Ok(HelloReply { slots, incarnation: session.incarnation, spec_version: SPEC_VERSION })
    }

    async fn map(&self, request: MapRequest) -> Result<MapReply, Error> {
        let (job, task, attempt) =
            ((request.job, request.term), Task::Map(request.map), request.attempt);
        let started = self.world.clock.now();
        let Some(done) = self.run_unless_leaving(self.run_map(request)).await else {
            return Ok(MapReply { left: true, ..MapReply::default() });
        };
        if done.as_ref().is_ok_and(|reply| reply.withdrawn) {
            return Ok(done.unwrap_or_default());
        }
        let succeeded = done.as_ref().is_ok_and(|reply| reply.failed.is_empty());
        self.maps.record(self.world.clock.now().since(started), succeeded);
        self.save_log(job, task, attempt).await;
        Ok(done.unwrap_or_else(|error| MapReply {
            failed: error.to_string(),
            record: error.record().map_or(0, |record| record + 1),
            bad_input: match error {
                Error::Input { path, reason } => Some(proto::BadInput { path, reason }),
                _ => None,
            },
            ..MapReply::default()
        }))
    }

    async fn reduce(&self, request: ReduceRequest) -> Result<ReduceReply, Error> {
        let (job, task, attempt) =
            ((request.job, request.term), Task::Reduce(request.reduce), request.attempt);
        let started = self.world.clock.now();
        let Some(done) = self.run_unless_leaving(self.run_reduce(request)).await else {
            return Ok(ReduceReply { left: true, ..ReduceReply::default() });
        };
        if done.as_ref().is_ok_and(|reply| reply.withdrawn) {
            return Ok(done.unwrap_or_default());
        }
        let succeeded = done.as_ref().is_ok_and(|reply| reply.failed.is_empty());
        self.reduces.record(self.world.clock.now().since(started), succeeded);
        self.save_log(job, task, attempt).await;
        Ok(match done {
            Ok(reply) => reply,
            Err(Failed::Lost(lost)) => {
                ReduceReply { failed: lost.reason, lost: lost.maps, ..ReduceReply::default() }
            }
            Err(Failed::Other(error)) => ReduceReply {
                failed: error.to_string(),
                group: error.record().map_or(0, |group| group + 1),
                ..ReduceReply::default()
            },
        })
    }

    async fn cancel(&self, request: CancelRequest) -> Result<(), Error> {
        let attempt = (request.reduce, request.number, request.attempt);
        if let Some(monitor) = self.admit(request.job, request.term)?.monitor(attempt) {
            if request.if_queued { monitor.withdraw() } else { monitor.cancel() }
        }
        Ok(())
    }

    async fn feed(&self, request: FeedRequest) -> Result<FeedReply, Error> {
        let attempt = (true, request.reduce, request.attempt);
        let monitor = self.admit(request.job, request.term)?.monitor(attempt);
        let FeedRequest { sources, complete, sequence, .. } = request;
        let taken = monitor.inspect(|it| it.feed(sources, complete, sequence)).is_some();
        Ok(FeedReply { taken })
    }

    async fn fetch(&self, request: FetchRequest) -> Result<FetchReply, Error> {
        let job = self.store.job(request.job);
        let is_allowed =
            request.uid == 0 || job.user.get().is_none_or(|user| user.uid == request.uid);
        let found = job.get(request.map, request.attempt).filter(|_| is_allowed);
        let output = found.ok_or_else(|| Error::Worker {
            place: self.config.place.0.clone(),
            reason: format!("no stored output for map {}", request.map),
        })?;
        let length = request.length.min(MAX_FETCH_BYTES);
        let total = output.index.get(request.partition as usize).map_or(0, |(_, length)| *length);
        let read =
            self.world.blocking(move || output.read(request.partition, request.offset, length));
        Ok(FetchReply { data: read.await?, total })
    }

    async fn ping(&self, request: PingRequest) -> Result<PingReply, Error> {
        let PingRequest { job, view, term, standby, submitter } = request;
        let submitter = Submitter::decode(&submitter);
        if let Some(Err(error)) = submitter.as_ref().map(|from| self.bind_user(job, &from.user)) {
            return Ok(PingReply::refusal(&error));
        }
        let store = self.store.job(job);
        if !store.admit(term) {
            return Ok(PingReply { term: store.term(), ..PingReply::default() });
        }
        if !view.is_empty() && view.len() <= MAX_STATUS_BYTES {
            store.set_status(view);
        }
        let standbys = Arc::clone(&self.session().standbys);
        let followed = standby.map(|standby| standbys.follow(job, Term(term), &standby, submitter));
        let (attempts, killed) = (store.attempts(), store.is_killed());
        let others = self.slots.load_of_others(job);
        Ok(PingReply { attempts, killed, term, followed, others, ..PingReply::default() })
    }

    async fn end(&self, request: EndRequest) -> Result<(), Error> {
        let EndRequest { job, term } = request;
        self.admit(job, term)?;
        self.session().standbys.leave(job);
        self.slots.end(job);
        let store = self.store.clone();
        self.world.blocking(move || store.end(job)).await;
        Ok(())
    }

    async fn jobs(&self, over: bool) -> Result<JobsReply, Error> {
        if !over {
            return Ok(JobsReply { jobs: self.store.rows() });
        }
        let failed = |error| Error::files("reading the job history", error);
        Ok(JobsReply { jobs: self.session().history.rows().await.map_err(failed)? })
    }

    async fn kill(&self, job: u64) -> Result<bool, Error> {
        let known = self.store.rows().into_iter().find(|row| row.job == job).map(JobInfo::from);
        let session = self.session();
        if let (Some(known), Some(_)) = (known, &session.cluster.ballots) {
            let output = &known.view.output;
            // The coordinator chose the path, so a secured worker writes there as the job's user.
            let user = self.store.user(job).unwrap_or_default();
            let files = user::for_user(&session.cluster.files, &user);
            // The marker preserves the kill request if this worker and the coordinator both die.
            let written = markers::write_kill_marker(files.as_ref(), output, job);
            match self.world.until(self.world.clock.now() + KILL_MARKER_TIMEOUT, written).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => {
                    tracing::warn!(%error, job, "cannot write the kill marker; the job may resume after a failover");
                }
                Err(_) => tracing::warn!(
                    job,
                    "timed out writing the kill marker; the job may resume after a failover"
                ),
            }
        }
        Ok(self.store.kill(job))
    }

    async fn logs(&self, job: u64, kept: bool) -> Result<LogsReply, Error> {
        if kept {
            let failed = |error| Error::files("reading the saved logs", error);
            return Ok(LogsReply { logs: self.session().history.logs(job).await.map_err(failed)? });
        }
        let store = self.store.clone();
        Ok(LogsReply { logs: self.world.blocking(move || store.logs(job)).await? })
    }
}

#[cfg(test)]
mod tests;
