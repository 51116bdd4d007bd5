//! Tests of a worker through its service interface.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use futures_util::FutureExt as _;
use world::{
    World,
    testing::{DEADLINE, test_world, virtual_time},
};

use super::{Config, Worker};
use crate::{
    api::JobRegistry,
    data::files::local::LocalFiles,
    error::Error,
    proto::{self, CancelRequest, FeedRequest, ReduceReply, ReduceRequest, SlotState, Source},
    protocol::{
        cluster::Cluster,
        peers::{Peers, WorkerAddress},
        query::prompt_workers,
        service::Service,
        spec::JobSpec,
    },
};

const JOB: u64 = 7;
const MAPS: u32 = 40;

/// A worker with one slot, 1 MiB of memory, and 40 map outputs of 20 KiB each.
async fn worker(world: World, dir: &std::path::Path) -> (World, Arc<Worker>, Vec<Source>) {
    let files = Arc::new(LocalFiles::new(&world));
    let cluster = Cluster { files, peers: Peers::new(&world, None), ballots: None };
    let place = WorkerAddress("w".to_owned());
    let (programs, dir) = (JobRegistry::builtin(), dir.to_owned());
    let config = Config { place, dir, slots: 1, memory: 1 << 20, programs };
    let worker = Worker::open(&world, &cluster, config, Default::default()).await.unwrap();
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

fn reduce_request(output: &std::path::Path) -> ReduceRequest {
    ReduceRequest {
        job: JOB,
        spec: JobSpec {
            inputs: vec!["/in".to_owned()],
            output: "/out".to_owned(),
            ..JobSpec::default()
        }
        .encode(),
        temporary: output.to_str().unwrap().to_owned(),
        ..ReduceRequest::default()
    }
}

fn files(dir: &std::path::Path) -> usize {
    std::fs::read_dir(dir).unwrap().count()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_reduce_limits_its_memory() {
    let dir = tempfile::tempdir().unwrap();
    let (scratch, output) = (dir.path().join("scratch"), dir.path().join("part"));
    let (world, worker, sources) = worker(World::real(), &scratch).await;
    let taken = worker.slots.take(JOB + 1, 1).now_or_never().unwrap();
    let request = reduce_request(&output);
    let feed = FeedRequest { job: JOB, sources, complete: true, ..FeedRequest::default() };
    let deadline = world.clock.now() + DEADLINE;
    let freed = async {
        while !worker.feed(feed.clone()).await.unwrap().taken {
            world.clock.sleep(Duration::from_millis(5)).await;
        }
        // 800 KiB fits in the attempt's memory, but not in the quarter that a waiting reduce
        // gets.
        while files(&scratch) < MAPS as usize + 2 {
            assert!(world.clock.now() < deadline, "the reduce did not spill");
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

#[tokio::test]
async fn starting_worker_removes_only_its_own_leftovers() {
    let dir = tempfile::tempdir().unwrap();
    let own = ["plumeria-map-00000000000000a7-3", "plumeria-job-00000000000000a7"];
    let foreign = ["plumeria-map-notes", "plumeria-job-scripts"];
    for name in own.iter().chain(&foreign) {
        World::real().disk.replace(&dir.path().join(name), b"data").unwrap();
    }
    super::Store::open(&World::real(), dir.path(), dir.path()).unwrap();
    assert!(foreign.iter().all(|name| dir.path().join(name).exists()));
    assert_eq!(files(dir.path()), foreign.len());
}

/// A worker that has stalled: each fetch and query fails after [`CALL_FAILS_AFTER`].
struct Silent {
    world: World,
    fetches: AtomicU32,
}

const CALL_FAILS_AFTER: Duration = Duration::from_secs(20);

impl Silent {
    /// Makes the worker at `place` known to `worker`.
    fn register(worker: &Worker, place: &WorkerAddress) -> Arc<Self> {
        let silent = Arc::new(Self { world: worker.world.clone(), fetches: 0.into() });
        worker.session().cluster.peers.add(place, Arc::<Self>::downgrade(&silent));
        silent
    }

    async fn time_out<T>(&self) -> Result<T, Error> {
        self.world.clock.sleep(CALL_FAILS_AFTER).await;
        Err(Error::Worker { place: "silent".to_owned(), reason: "no answer".to_owned() })
    }

    /// Registers the worker, and moves the first half of `sources` to it.
    fn take_half(worker: &Worker, sources: &mut [Source]) -> Arc<Self> {
        let place = WorkerAddress("silent".to_owned());
        let silent = Self::register(worker, &place);
        for source in sources.iter_mut().take(MAPS as usize / 2) {
            source.place.clone_from(&place.0);
        }
        silent
    }
}

#[async_trait::async_trait]
impl Service for Silent {
    async fn fetch(&self, _: proto::FetchRequest) -> Result<proto::FetchReply, Error> {
        self.fetches.fetch_add(1, Ordering::SeqCst);
        self.time_out().await
    }
    async fn hello(&self) -> Result<proto::HelloReply, Error> {
        self.time_out().await
    }
    async fn map(&self, _: proto::MapRequest) -> Result<proto::MapReply, Error> {
        std::future::pending().await
    }
    async fn reduce(&self, _: ReduceRequest) -> Result<ReduceReply, Error> {
        std::future::pending().await
    }
    async fn feed(&self, _: FeedRequest) -> Result<proto::FeedReply, Error> {
        std::future::pending().await
    }
    async fn cancel(&self, _: CancelRequest) -> Result<(), Error> {
        std::future::pending().await
    }
    async fn ping(&self, _: proto::PingRequest) -> Result<proto::PingReply, Error> {
        std::future::pending().await
    }
    async fn end(&self, _: proto::EndRequest) -> Result<(), Error> {
        std::future::pending().await
    }
    async fn jobs(&self, _: bool) -> Result<proto::JobsReply, Error> {
        self.time_out().await
    }
    async fn kill(&self, _: u64) -> Result<bool, Error> {
        self.time_out().await
    }
    async fn logs(&self, _: u64, _: bool) -> Result<proto::LogsReply, Error> {
        self.time_out().await
    }
}

/// Waits until the job's only attempt is in `state`.
async fn until_state(worker: &Worker, state: SlotState) {
    let deadline = worker.world.clock.now() + DEADLINE;
    while worker.store.job(JOB).attempts().first().is_none_or(|it| it.slot() != state) {
        assert!(worker.world.clock.now() < deadline, "the attempt is never {state:?}");
        worker.world.clock.sleep(Duration::from_millis(5)).await;
    }
}

#[virtual_time(threads)]
#[test]
async fn silent_source_is_given_up_once() {
    let dir = tempfile::tempdir().unwrap();
    let (world, worker, mut sources) = worker(test_world(), dir.path()).await;
    let silent = Silent::take_half(&worker, &mut sources);
    let request =
        ReduceRequest { sources, complete: true, ..reduce_request(&dir.path().join("part")) };
    let started = world.clock.now();
    let reply = worker.reduce(request).await.unwrap();
    assert!(reply.lost.iter().map(|lost| lost.map).eq(0..MAPS / 2), "{reply:?}");
    assert_eq!(silent.fetches.load(Ordering::SeqCst), 5);
    assert!(world.clock.now().since(started) < 2 * CALL_FAILS_AFTER);
}

#[virtual_time(threads)]
#[test]
async fn silent_workers_cost_a_query_at_most_one_wait() {
    let dir = tempfile::tempdir().unwrap();
    let (world, worker, _) = worker(test_world(), dir.path()).await;
    let mut places: Vec<_> = (0..3).map(|it| WorkerAddress(format!("silent-{it}"))).collect();
    let _silent: Vec<_> = places.iter().map(|place| Silent::register(&worker, place)).collect();
    places.push(worker.place().clone());
    let peers = &worker.session().cluster.peers.clone();
    let queries = [
        ("history", 0, crate::history(peers, &places).map(|it| it.is_ok()).boxed()),
        ("prompt", 0, prompt_workers(&world, peers, &places).map(|it| it.len() == 1).boxed()),
        ("jobs", 1, crate::jobs(peers, &places).map(|it| it.is_ok()).boxed()),
        ("logs", 1, crate::logs(peers, &places, JOB).map(|it| it.is_ok()).boxed()),
        ("find", 1, crate::find(peers, &places, "f").map(|it| is_no_job(&it)).boxed()),
        ("kill", 1, crate::kill(peers, &places, JOB + 1).map(|it| is_no_job(&it)).boxed()),
    ];
    for (name, waits, query) in queries {
        let started = world.clock.now();
        assert!(query.await, "{name}");
        let took = world.clock.now().since(started);
        assert_eq!(took.as_secs() / CALL_FAILS_AFTER.as_secs(), waits, "{name}");
    }
}

fn is_no_job<T>(result: &Result<T, Error>) -> bool {
    matches!(result, Err(Error::NoJob(_)))
}

#[virtual_time(threads)]
#[test]
async fn fetching_reduce_releases_its_slot_for_lost_maps() {
    let dir = tempfile::tempdir().unwrap();
    let (world, worker, again) = worker(test_world(), dir.path()).await;
    let mut sources = again.clone();
    let _silent = Silent::take_half(&worker, &mut sources);
    let output = dir.path().join("part");
    let request = ReduceRequest { sources, complete: true, ..reduce_request(&output) };
    let feed = async |sequence, complete, sources| {
        let request =
            FeedRequest { job: JOB, sources, complete, sequence, ..FeedRequest::default() };
        assert!(worker.feed(request).await.unwrap().taken);
    };
    let coordinating = async {
        until_state(&worker, SlotState::Held).await;
        // An older coordinator would start no map here.
        feed(0, false, Vec::new()).await;
        assert!(worker.store.job(JOB).monitor((true, 0, 0)).unwrap().is_complete());
        feed(1, false, Vec::new()).await;
        let map = worker.slots.take(JOB, 4).await;
        feed(3, true, again).await;
        // A late request changes nothing.
        feed(2, false, Vec::new()).await;
        drop(map);
    };
    let started = world.clock.now();
    let (reply, ()) = tokio::join!(worker.reduce(request), coordinating);
    assert_eq!(reply.unwrap().failed, "");
    assert!(world.clock.now().since(started) < CALL_FAILS_AFTER);
    assert!(std::fs::read_to_string(output).unwrap().lines().all(|line| line.ends_with("\t40")));
}

#[virtual_time(threads)]
#[test]
async fn only_an_attempt_without_a_slot_is_withdrawn() {
    let dir = tempfile::tempdir().unwrap();
    let (_, worker, mut sources) = worker(test_world(), dir.path()).await;
    let _silent = Silent::take_half(&worker, &mut sources);
    let request =
        ReduceRequest { sources, complete: true, ..reduce_request(&dir.path().join("part")) };
    let withdraw_in = async |state| {
        until_state(&worker, state).await;
        let request =
            CancelRequest { job: JOB, reduce: true, if_queued: true, ..Default::default() };
        worker.cancel(request).await.unwrap();
    };
    let other_job = worker.slots.take(JOB + 1, 4).await;
    assert!(
        worker.reduce(ReduceRequest { if_idle: true, ..request.clone() }).await.unwrap().withdrawn
    );
    let (reply, ()) = tokio::join!(worker.reduce(request.clone()), withdraw_in(SlotState::Queued));
    assert!(reply.unwrap().withdrawn);
    drop(other_job);
    let (reply, ()) = tokio::join!(worker.reduce(request), withdraw_in(SlotState::Held));
    assert_eq!(reply.unwrap().lost.len(), MAPS as usize / 2);
}
