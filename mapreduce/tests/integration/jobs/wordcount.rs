//! The word count job end to end, compared with a reference count.

use std::{sync::Arc, sync::atomic::Ordering, time::Duration};

use mapreduce::{
    Cluster, Config, Error, Files, JobRegistry, JobSpec, Peers, Phase, Watch, Worker,
    WorkerAddress, run, server,
};
use world::{
    Address,
    testing::{test_world, virtual_time},
};

use super::{
    harness::{Counts, Workers, check, count, input, small_input, spec, submission, text, until},
    memory::{FaultyFiles, MemoryFiles},
};

#[virtual_time(threads)]
#[test]
async fn counts_match_and_output_is_protected() {
    let files = Arc::new(MemoryFiles::new());
    let expected = input(&files);
    let mut cluster = Workers::new();
    cluster.add(files.clone(), 64 << 20).await;
    cluster.add(files.clone(), 64 << 20).await;
    let (summary, last) = cluster.run(&files, spec("/out")).await.unwrap();
    check(&files, "/out", &expected, 3);
    assert_eq!(cluster.leftover_files(), 0);
    assert_eq!(last.phase, Phase::Done);
    assert_eq!(last.maps.0, summary.maps);
    assert!(summary.maps >= 8);
    let words: u64 = expected.values().sum();
    assert_eq!(summary.counters.get("wordcount", "words"), words as i64);
    assert_eq!(summary.counters.framework("Map output records"), words);
    assert_eq!(summary.counters.framework("Reduce output records"), expected.len() as u64);
    assert_eq!(summary.counters.get("File System Counters", "Files read"), 202);

    let refused = cluster.run(&files, spec("/out")).await.unwrap_err();
    assert!(matches!(refused, Error::OutputExists(_)), "{refused}");
    let missing = JobSpec { inputs: vec!["/none".to_owned()], ..spec("/out2") };
    assert!(matches!(cluster.run(&files, missing).await.unwrap_err(), Error::NoInput(_)));
    assert!(files.below("/out2").is_empty());
}

#[virtual_time(threads)]
#[test]
async fn spilling_gives_the_same_result() {
    let files = Arc::new(MemoryFiles::new());
    let expected = input(&files);
    let mut cluster = Workers::new();
    cluster.add(files.clone(), 100 << 10).await;
    cluster.run(&files, spec("/out")).await.unwrap();
    check(&files, "/out", &expected, 3);
    assert_eq!(cluster.leftover_files(), 0);
}

#[virtual_time(threads)]
#[test]
async fn job_survives_one_bad_worker_but_not_all() {
    let files = Arc::new(MemoryFiles::new());
    let expected = input(&files);
    let broken = Arc::new(FaultyFiles::new(&files));
    broken.broken.store(true, Ordering::SeqCst);
    let mut cluster = Workers::new();
    cluster.add(broken.clone(), 64 << 20).await;
    cluster.add(broken.follower(), 64 << 20).await;
    let (summary, _) = cluster.run(&files, spec("/out")).await.unwrap();
    check(&files, "/out", &expected, 3);
    assert!(summary.failures > 0);

    let mut cluster = Workers::new();
    cluster.add(broken, 64 << 20).await;
    let failed = cluster.run(&files, spec("/out3")).await.unwrap_err();
    assert!(matches!(failed, Error::Task { attempts: 4, .. }), "{failed}");
    assert!(files.below("/out3").is_empty());
}

#[virtual_time(threads)]
#[test]
async fn failed_task_waits_for_a_worker_that_answers_late() {
    let files = Arc::new(MemoryFiles::new());
    let expected = small_input(&files, 1, 1000);
    let broken = Arc::new(FaultyFiles::new(&files));
    broken.broken.store(true, Ordering::SeqCst);
    let me = wire::Identity::new(wire::ClusterId(7), wire::NodeId(1), wire::Role::Worker);
    let mut workers = Workers::new();
    workers.peers = Peers::new(&workers.world, Some(me));
    workers.add(broken.clone(), 64 << 20).await;
    let (world, address) = (&workers.world, Address::Unix(workers.directory().join("late.sock")));
    let config = Config {
        place: WorkerAddress::from(&address),
        dir: workers.directory().join("late"),
        slots: 1,
        memory: 64 << 20,
        programs: JobRegistry::builtin(),
    };
    let places = [workers.places(), vec![config.place.clone()]].concat();
    let remote =
        Cluster { files: files.clone(), peers: Peers::new(world, Some(me)), ballots: None };
    let late = Worker::open(world, &remote, config, Default::default()).await.unwrap();
    let listener = wire::listen(world, &address).await.unwrap();
    let serve = async {
        world.clock.sleep(Duration::from_millis(300)).await;
        wire::Server::new(world, me).service(server(&late)).serve_on(listener)
    };
    let (cluster, watch) =
        (Cluster { peers: workers.peers.clone(), ..remote.clone() }, Watch::default());
    let job = run(world, &cluster, &places, submission(spec("/out")), &watch);
    let (summary, _serving) = tokio::join!(job, serve);
    summary.unwrap();
    check(&files, "/out", &expected, 3);
}

#[virtual_time(threads)]
#[test]
async fn dead_remote_workers_maps_run_again() {
    let files = Arc::new(MemoryFiles::new());
    let expected = input(&files);
    let world = test_world();
    let me = wire::Identity::new(wire::ClusterId(7), wire::NodeId(1), wire::Role::Worker);
    let dir = tempfile::tempdir().unwrap();
    // The second worker blocks in its third read and is killed there.
    let stopping = Arc::new(FaultyFiles { stop_after: 2, ..FaultyFiles::new(&files) });
    // The first one waits until then, or it could run all maps.
    let surviving = Arc::new(FaultyFiles { stop_after: 0, ..FaultyFiles::new(&files) });
    let clients: [Arc<dyn Files>; 2] = [surviving.clone(), stopping.clone()];
    let mut places = Vec::new();
    let mut serving = Vec::new();
    for (number, files) in clients.into_iter().enumerate() {
        let address = Address::Unix(dir.path().join(format!("{number}.sock")));
        let place = WorkerAddress::from(&address);
        let config = Config {
            place: place.clone(),
            dir: dir.path().join(format!("work-{number}")),
            slots: 1,
            memory: 64 << 20,
            programs: JobRegistry::builtin(),
        };
        // Each worker has its own peers, as it would in a separate process.
        let peers = Peers::new(&world, Some(me));
        let cluster = Cluster { files, peers, ballots: None };
        let worker = Worker::open(&world, &cluster, config, Default::default()).await.unwrap();
        let server = wire::Server::new(&world, me).service(server(&worker));
        serving.push((server.serve(&address).await.unwrap(), worker));
        places.push(place);
    }
    let peers = Peers::new(&world, Some(me));
    let cluster = Cluster { files: files.clone(), peers, ballots: None };
    let watch = Watch::default();
    let spec = JobSpec { silence: Duration::from_secs(3), ..spec("/out") };
    let job = run(&world, &cluster, &places, submission(spec), &watch);
    let killer = async {
        until(&world, || stopping.reads.load(Ordering::SeqCst) >= 3).await;
        drop(serving.pop());
        stopping.gate.close();
        surviving.gate.add_permits(10_000);
    };
    let (summary, ()) = tokio::join!(job, killer);
    check(&files, "/out", &expected, 3);
    assert!(summary.unwrap().failures > 0);
}

#[virtual_time(threads)]
#[test]
async fn empty_input_gives_empty_parts() {
    let files = Arc::new(MemoryFiles::new());
    files.put("/in/empty", b"");
    let mut cluster = Workers::new();
    cluster.add(files.clone(), 1 << 20).await;
    cluster.run(&files, spec("/out")).await.unwrap();
    check(&files, "/out", &Counts::new(), 3);
}

#[virtual_time(threads)]
#[test]
async fn large_split_is_counted_whole() {
    let files = Arc::new(MemoryFiles::new());
    let (content, mut expected) = (text(1, 250_000), Counts::new());
    count(&mut expected, &content);
    expected.values_mut().for_each(|number| *number *= 64);
    files.put("/in/large", &content.repeat(64));
    let mut cluster = Workers::new();
    cluster.add(files.clone(), 64 << 20).await;
    cluster.run(&files, JobSpec { split_bytes: 16 << 20, ..spec("/out") }).await.unwrap();
    check(&files, "/out", &expected, 3);
}
