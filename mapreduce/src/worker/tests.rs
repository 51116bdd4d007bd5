//! Tests of a worker through its service interface.

use std::{sync::Arc, time::Duration};

use futures_util::FutureExt as _;
use world::{World, internal::testing::DEADLINE};

use super::{Config, Worker};
use crate::{
    api::JobRegistry,
    data::files::local::LocalFiles,
    proto::{FeedRequest, ReduceReply, ReduceRequest, Source},
    protocol::{
        cluster::Cluster,
        peers::{Peers, WorkerAddress},
        service::Service as _,
        spec::JobSpec,
    },
};

const JOB: u64 = 7;
const MAPS: u32 = 40;

/// A worker with one slot, 1 MiB of memory, and 40 map outputs of 20 KiB each.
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
async fn waiting_reduce_limits_its_memory() {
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
