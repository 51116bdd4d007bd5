//! A worker: runs the attempts that coordinators give it, keeps map output, hands it out, and tells anybody which jobs
//! it works for. Which job needs what, and when, is the coordinators' business.

mod abandoned;
pub(crate) mod monitor;
mod slots;
mod store;
mod streaming;
pub(crate) mod task;
pub(crate) mod watchdog;

use std::{path::PathBuf, sync::Arc, time::Duration};

use async_trait::async_trait;
use tokio::sync::{Notify, watch};
use world::World;

use crate::{
    api::JobRegistry,
    coordinator::{
        failover::standby::{Followed, Standbys},
        job::Cluster,
        output,
        scheduler::Task,
    },
    data::files::user,
    error::Error,
    proto::{
        self, CancelRequest, EndRequest, FeedReply, FeedRequest, FetchReply, FetchRequest,
        HelloReply, JobsReply, LogsReply, MapReply, MapRequest, PingReply, PingRequest,
        ReduceReply, ReduceRequest,
    },
    protocol::{
        election::Term,
        history::History,
        peers::WorkerAddress,
        query::JobInfo,
        service::Service,
        spec::{JobSpec, Program},
    },
    worker::{
        abandoned::Left,
        slots::{Slot, Slots},
        store::{JobStore, Store},
        task::{Bench, MapWork, ReduceWork, reduce::Failed},
    },
};

/// The most bytes that one fetch answers.
const FETCH_LIMIT: u64 = 8 << 20;
/// The most bytes of a job's own account of itself that are kept.
const VIEW_LIMIT: usize = 1 << 20;

/// How long a kill waits for its note in the job's output.
const NOTE: Duration = Duration::from_secs(1);

/// How a worker works.
#[derive(Clone, Debug)]
pub struct Config {
    /// Where others reach it.
    pub place: WorkerAddress,
    /// A directory of its own for map output; what is in it of an earlier worker is removed.
    pub dir: PathBuf,
    /// Attempts at once.
    pub slots: u32,
    /// Memory of one attempt for its table or its fetched parts; beyond it, the local disk is used.
    pub memory: u64,
    /// The native jobs that it can run.
    pub programs: JobRegistry,
}

/// A worker. It serves its own process through [`crate::Peers`], others once [`crate::server`] is on a listener.
pub struct Worker {
    world: World,
    cluster: Cluster,
    standbys: Arc<Standbys>,
    store: Arc<Store>,
    history: History,
    config: Config,
    slots: Slots,
    damage: Arc<Notify>,
    left: Arc<Left>,
    /// Its process is about to end.
    leaving: watch::Sender<bool>,
    /// Different each time that it starts: what it had before is gone.
    incarnation: u64,
}

impl Worker {
    /// A worker that reads and writes through the files of `cluster` and is known to its peers as `config.place`.
    ///
    /// # Errors
    /// If its directory cannot be used.
    pub async fn open(
        world: &World,
        cluster: &Cluster,
        config: Config,
    ) -> Result<Arc<Self>, Error> {
        let (disk, dir) = (world.clone(), config.dir.clone());
        let store = Arc::new(world.blocking(move || Store::open(&disk, &dir)).await?);
        let place = config.place.clone();
        let slots = Slots::new(world, config.slots.max(1));
        let left = Left::new(world, config.slots);
        let worker = Arc::new(Self {
            world: world.clone(),
            standbys: Standbys::new(world, cluster, &place.0),
            history: History::new(world, &cluster.files),
            cluster: cluster.clone(),
            store,
            config,
            slots,
            damage: Arc::default(),
            left,
            leaving: watch::Sender::default(),
            incarnation: world.dice.roll(),
        });
        cluster.peers.add(&place, &worker);
        Ok(worker)
    }

    /// Where others reach it.
    #[must_use]
    pub fn place(&self) -> &WorkerAddress {
        &self.config.place
    }

    /// Ready when a function of a job did what ends a process: by a wild pointer, an abort, a recursion without end. What became
    /// of the record is told to the job's coordinator (MapReduce, OSDI'04, section 4.6); then the worker should [leave]
    /// and its process end, because nobody knows what became of its memory.
    ///
    /// [leave]: Self::leave
    pub fn wait_for_crash(&self) -> impl Future<Output = ()> + Send + use<> {
        let damage = self.damage.clone();
        async move { damage.notified().await }
    }

    /// Ready when its process should end for the functions of jobs that never returned (`mapreduce.task.timeout`): their threads
    /// cannot be ended, and keep their memory. That is when there are more than four and than it has slots, or any while no
    /// job has needed this worker for half a minute. It should [leave] then.
    ///
    /// [leave]: Self::leave
    pub fn wait_for_hung_threads(&self) -> impl Future<Output = ()> + Send + use<> {
        abandoned::clogged(self.world.clone(), self.left.clone(), self.store.clone())
    }

    /// Whether it has left, or is about to, for that reason.
    pub(crate) fn is_clogged(&self) -> bool {
        self.left.are_too_many()
    }

    /// Takes no more attempts and gives up those that run, because its process is about to end. The coordinators are told, and
    /// blame no task for it.
    pub fn leave(&self) {
        self.leaving.send_replace(true);
    }

    /// Does the work of an attempt; `None` if the worker leaves before it is done. One that is done by then counts: it may be
    /// the reason.
    async fn unless_left<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut leaving = self.leaving.subscribe();
        if self.left.are_too_many() {
            self.leave();
        }
        if *leaving.borrow() {
            return None;
        }
        tokio::select! {
            biased;
            done = work => Some(done),
            _ = leaving.wait_for(|leaving| *leaving) => None,
        }
    }

    /// What an attempt needs.
    fn bench(
        &self,
        (job, term): (u64, u64),
        spec: &[u8],
        attempt: (bool, u32, u32),
    ) -> Result<Bench, Error> {
        let spec = JobSpec::decode(spec)?;
        spec.check()?;
        let native = match &spec.program {
            Program::Streaming(_) => None,
            Program::Native { name, arguments } => {
                Some(self.config.programs.build(name, arguments)?)
            }
        };
        let store = self.admit(job, term)?;
        let gauge = store.begin(attempt);
        Ok(Bench {
            world: self.world.clone(),
            files: user::of(&self.cluster.files, &spec.user),
            store: self.store.clone(),
            job: store,
            peers: self.cluster.peers.clone(),
            native,
            spec: Arc::new(spec),
            number: job,
            memory: self.config.memory,
            gauge,
            damage: self.damage.clone(),
            left: self.left.clone(),
        })
    }

    /// A slot, when the job's turn has come.
    async fn slot(&self, bench: &Bench) -> Result<Slot, Error> {
        tokio::select! {
            biased;
            () = bench.gauge.cancelled() => Err(Error::Cancelled),
            slot = self.slots.take(bench.number, bench.spec.weight) => {
                bench.gauge.take_slot();
                Ok(slot)
            }
        }
    }

    /// The job's part, for a coordinator that is not older than another that was heard of.
    fn admit(&self, job: u64, term: u64) -> Result<Arc<JobStore>, Error> {
        let store = self.store.job(job);
        if store.admit(term) { Ok(store) } else { Err(Error::Deposed) }
    }

    async fn run_map(&self, request: MapRequest) -> Result<MapReply, Error> {
        let attempt = (false, request.map, request.attempt);
        let bench = self.bench((request.job, request.term), &request.spec, attempt)?;
        let _slot = self.slot(&bench).await?;
        let work = MapWork {
            map: request.map,
            attempt: request.attempt,
            pieces: request.pieces,
            temporary: request.temporary,
            skip: request.skip,
        };
        let done = task::map::run(&bench, work).await?;
        let counters = Some((&done.counters).into());
        Ok(MapReply { sizes: done.sizes, counters, ..MapReply::default() })
    }

    async fn run_reduce(&self, request: ReduceRequest) -> Result<ReduceReply, Failed> {
        let attempt = (true, request.reduce, request.attempt);
        let bench = self.bench((request.job, request.term), &request.spec, attempt)?;
        // One that waits for maps takes no slot from them.
        let at_once = if request.complete { Some(self.slot(&bench).await?) } else { None };
        bench.gauge.feed(request.sources, request.complete);
        let slot = async {
            if let Some(slot) = at_once {
                return Ok(slot);
            }
            bench.gauge.complete().await;
            self.slot(&bench).await.map_err(Failed::from)
        };
        let fetching = task::reduce::fetch(&bench, request.reduce);
        let (parts, _slot) = futures_util::future::try_join(fetching, slot).await?;
        let work = ReduceWork {
            reduce: request.reduce,
            attempt: request.attempt,
            temporary: request.temporary,
            skip: request.skip,
        };
        let counters = task::reduce::run(&bench, work, parts).await?;
        Ok(ReduceReply { counters: Some((&counters).into()), ..ReduceReply::default() })
    }

    /// Keeps what an attempt that has ended said, where it outlives this worker.
    async fn keep_log(&self, (job, term): (u64, u64), task: Task, attempt: u32) {
        // Nobody but its own process knows a job without an election.
        if Term(term) == Term::default() {
            return;
        }
        let (store, label) = (self.store.clone(), task.label(attempt));
        let name = label.clone();
        let Some(text) = self.world.blocking(move || store.log(job, &name)).await else { return };
        let kept = self.history.keep_log((job, &label), &self.config.place.0, &text).await;
        if let Err(error) = kept {
            tracing::warn!(%error, label, "the log of an attempt is not kept");
        }
    }
}

#[async_trait]
impl Service for Worker {
    async fn hello(&self) -> Result<HelloReply, Error> {
        let slots = if *self.leaving.borrow() { 0 } else { self.config.slots.max(1) };
        Ok(HelloReply { slots, incarnation: self.incarnation })
    }

    async fn map(&self, request: MapRequest) -> Result<MapReply, Error> {
        let of = ((request.job, request.term), Task::Map(request.map), request.attempt);
        let Some(done) = self.unless_left(self.run_map(request)).await else {
            return Ok(MapReply { left: true, ..MapReply::default() });
        };
        self.keep_log(of.0, of.1, of.2).await;
        Ok(done.unwrap_or_else(|error| MapReply {
            failed: error.to_string(),
            record: error.record().map_or(0, |record| record + 1),
            ..MapReply::default()
        }))
    }

    async fn reduce(&self, request: ReduceRequest) -> Result<ReduceReply, Error> {
        let of = ((request.job, request.term), Task::Reduce(request.reduce), request.attempt);
        let Some(done) = self.unless_left(self.run_reduce(request)).await else {
            return Ok(ReduceReply { left: true, ..ReduceReply::default() });
        };
        self.keep_log(of.0, of.1, of.2).await;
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
        if let Some(gauge) = self.admit(request.job, request.term)?.gauge(attempt) {
            gauge.cancel();
        }
        Ok(())
    }

    async fn feed(&self, request: FeedRequest) -> Result<FeedReply, Error> {
        let attempt = (true, request.reduce, request.attempt);
        let gauge = self.admit(request.job, request.term)?.gauge(attempt);
        let taken = gauge.inspect(|gauge| gauge.feed(request.sources, request.complete)).is_some();
        Ok(FeedReply { taken })
    }

    async fn fetch(&self, request: FetchRequest) -> Result<FetchReply, Error> {
        let found = self.store.job(request.job).get(request.map, request.attempt);
        let output = found.ok_or_else(|| Error::Worker {
            place: self.config.place.0.clone(),
            reason: format!("it has no output of map {}", request.map),
        })?;
        let length = request.length.min(FETCH_LIMIT);
        let total = output.index.get(request.partition as usize).map_or(0, |(_, length)| *length);
        let read =
            self.world.blocking(move || output.read(request.partition, request.offset, length));
        Ok(FetchReply { data: read.await?, total })
    }

    async fn ping(&self, request: PingRequest) -> Result<PingReply, Error> {
        let PingRequest { job, view, term, standby } = request;
        let store = self.store.job(job);
        if !store.admit(term) {
            return Ok(PingReply { term: store.term(), ..PingReply::default() });
        }
        if !view.is_empty() && view.len() <= VIEW_LIMIT {
            store.show(view);
        }
        let followed = standby.map(|standby| {
            let followed = self.standbys.follow(job, Term(term), &standby);
            let Followed { term: Term(term), length, diverged } = followed;
            proto::Followed { term, length, diverged }
        });
        Ok(PingReply { attempts: store.attempts(), killed: store.is_killed(), term, followed })
    }

    async fn end(&self, request: EndRequest) -> Result<(), Error> {
        let EndRequest { job, term } = request;
        self.admit(job, term)?;
        self.standbys.leave(job);
        self.slots.end(job);
        let store = self.store.clone();
        self.world.blocking(move || store.end(job)).await;
        Ok(())
    }

    async fn jobs(&self, over: bool) -> Result<JobsReply, Error> {
        if !over {
            return Ok(JobsReply { jobs: self.store.rows() });
        }
        let failed = |error| Error::files("reading the jobs that are over", error);
        Ok(JobsReply { jobs: self.history.rows().await.map_err(failed)? })
    }

    async fn kill(&self, job: u64) -> Result<bool, Error> {
        let known = self.store.rows().into_iter().find(|row| row.job == job).map(JobInfo::from);
        if let (Some(known), Some(_)) = (known, &self.cluster.ballots) {
            let output = &known.view.output;
            // Whoever goes on with the job when all are lost that hear of it here finds it there.
            let noted = output::condemn(self.cluster.files.as_ref(), output, job);
            match self.world.until(self.world.clock.now() + NOTE, noted).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => tracing::warn!(%error, job, "it is not noted that the job ends"),
                Err(_) => tracing::warn!(job, "it is not noted in time that the job ends"),
            }
        }
        Ok(self.store.kill(job))
    }

    async fn logs(&self, job: u64, kept: bool) -> Result<LogsReply, Error> {
        if kept {
            let failed = |error| Error::files("reading the logs that are kept", error);
            return Ok(LogsReply { logs: self.history.logs(job).await.map_err(failed)? });
        }
        let store = self.store.clone();
        Ok(LogsReply { logs: self.world.blocking(move || store.logs(job)).await? })
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, time::Duration};

    use futures_util::FutureExt as _;
    use world::World;

    use super::{Config, Worker};
    use crate::{
        api::JobRegistry,
        coordinator::job::Cluster,
        local::LocalFiles,
        proto::{FeedRequest, ReduceReply, ReduceRequest, Source},
        protocol::{
            peers::{Peers, WorkerAddress},
            service::Service as _,
            spec::JobSpec,
        },
    };

    const JOB: u64 = 7;
    const MAPS: u32 = 40;

    /// A worker with a slot and 1 MiB of memory, and 40 outputs of maps that are 20 KiB each.
    async fn worker(dir: &std::path::Path) -> (World, Arc<Worker>, Vec<Source>) {
        let world = World::real();
        let files = Arc::new(LocalFiles::new(&world));
        let cluster = Cluster { files, peers: Peers::new(&world, None), ballots: None };
        let place = WorkerAddress("w".to_owned());
        let (programs, dir) = (JobRegistry::builtin(), dir.to_owned());
        let config = Config { place, dir, slots: 1, memory: 1 << 20, programs };
        let worker = Worker::open(&world, &cluster, config).await.unwrap();
        let mut sources = Vec::new();
        for map in 0..MAPS {
            let mut writer = worker.store.writer(JOB, false).unwrap();
            for word in 0..1000_u32 {
                writer.put(format!("{word:010}").as_bytes(), &1_u64.to_be_bytes()).unwrap();
            }
            writer.end_partition();
            worker.store.job(JOB).add(map, 0, writer.finish().unwrap());
            sources.push(Source { place: "w".to_owned(), map, attempt: 0, size: 20_000 });
        }
        (world, worker, sources)
    }

    fn files(dir: &std::path::Path) -> usize {
        std::fs::read_dir(dir).unwrap().count()
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_reduce_that_waits_for_a_slot_keeps_to_its_part_of_the_memory() {
        let dir = tempfile::tempdir().unwrap();
        let (scratch, output) = (dir.path().join("scratch"), dir.path().join("part"));
        let (world, worker, sources) = worker(&scratch).await;
        let taken = worker.slots.take(JOB + 1, 1).now_or_never().unwrap();
        let request = ReduceRequest {
            job: JOB,
            spec: JobSpec {
                inputs: vec!["/in".to_owned()],
                output: "/out".to_owned(),
                ..JobSpec::default()
            }
            .encode(),
            temporary: output.to_str().unwrap().to_owned(),
            ..ReduceRequest::default()
        };
        let feed = FeedRequest { job: JOB, sources, complete: true, ..FeedRequest::default() };
        let deadline = world.clock.now() + Duration::from_secs(60);
        let freed = async {
            while !worker.feed(feed.clone()).await.unwrap().taken {
                world.clock.sleep(Duration::from_millis(5)).await;
            }
            // 800 KiB would fit into the memory, but not into a quarter of it.
            while files(&scratch) < MAPS as usize + 2 {
                assert!(world.clock.now() < deadline, "all of it is in memory");
                world.clock.sleep(Duration::from_millis(5)).await;
            }
            drop(taken);
        };
        let (done, ()) = tokio::join!(worker.reduce(request), freed);
        let done = done.unwrap();
        assert_eq!(done, ReduceReply { counters: done.counters.clone(), ..ReduceReply::default() });
        let text = std::fs::read_to_string(output).unwrap();
        assert!(text.lines().count() == 1000 && text.lines().all(|line| line.ends_with("\t40")));
    }
}
