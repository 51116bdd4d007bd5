//! Concurrent jobs on the same workers, concurrent attempts of one task, and killing a job.

use std::sync::{Arc, atomic::Ordering};

use mapreduce::{Error, JobSpec};
use world::testing::virtual_time;

use super::{
    harness::{self, Counts, Workers, check, until},
    memory::{FaultyFiles, MemoryFiles},
};

/// Two workers. The first blocks in its first read until it gets permits.
async fn workers(files: &Arc<MemoryFiles>) -> (Workers, Arc<FaultyFiles>) {
    let mut workers = Workers::new();
    let stuck = Arc::new(FaultyFiles { stop_after: 0, ..FaultyFiles::new(files) });
    workers.add(stuck.clone(), 64 << 20).await;
    workers.add(stuck.follower(), 64 << 20).await;
    (workers, stuck)
}

/// Two workers that both stop in their first read, so that no job ends until they get permits.
async fn stopped_workers(files: &Arc<MemoryFiles>) -> (Workers, Arc<FaultyFiles>) {
    let mut workers = Workers::new();
    let stuck = Arc::new(FaultyFiles { stop_after: 0, ..FaultyFiles::new(files) });
    for _ in 0..2 {
        workers.add(stuck.clone(), 64 << 20).await;
    }
    (workers, stuck)
}

fn words(counts: &Counts) -> i64 {
    counts.values().sum::<u64>() as i64
}

#[virtual_time(threads)]
#[test]
async fn concurrent_jobs_are_isolated() {
    let files = Arc::new(MemoryFiles::new());
    let expected = harness::small_input(&files, 4, 20_000);
    let mut one_file = Counts::new();
    harness::count(&mut one_file, &files.get("/in/0").unwrap());
    let (workers, stuck) = stopped_workers(&files).await;
    let spec = |input: &str, output| JobSpec {
        inputs: vec![input.to_owned()],
        together: false,
        ..harness::spec(output)
    };
    let both_run = async {
        let (peers, places) = (&workers.peers, workers.places());
        while mapreduce::jobs(peers, &places).await.unwrap().len() < 2 {
            workers.world.clock.sleep(std::time::Duration::from_millis(5)).await;
        }
        until(&workers.world, || stuck.reads.load(Ordering::SeqCst) > 0).await;
        stuck.gate.add_permits(1000);
    };
    let (all, one, ()) = tokio::join!(
        workers.run(&files, spec("/in", "/all")),
        workers.run(&files, spec("/in/0", "/one")),
        both_run,
    );
    check(&files, "/all", &expected, 3);
    check(&files, "/one", &one_file, 3);
    let counted = |done: Result<(mapreduce::Summary, _), Error>| {
        done.unwrap().0.counters.get("wordcount", "words")
    };
    assert_eq!((counted(all), counted(one)), (words(&expected), words(&one_file)));
}

#[virtual_time(threads)]
#[test]
async fn backed_up_task_is_counted_once() {
    let files = Arc::new(MemoryFiles::new());
    let expected = harness::small_input(&files, 4, 20_000);
    let (workers, stuck) = workers(&files).await;
    let spec = |output| JobSpec { together: false, ..harness::spec(output) };
    let (backed_up, _) = workers.run(&files, spec("/out")).await.unwrap();
    assert!(stuck.reads.load(Ordering::SeqCst) > 0);
    // The second worker finished every task that the first had started.
    let (made, first) = backed_up.backups;
    assert!(made > 0 && made == first && backed_up.failures == 0, "{made} {first}");
    check(&files, "/out", &expected, 3);
    stuck.gate.add_permits(1000);
    let (baseline, _) = workers.run(&files, spec("/calm")).await.unwrap();
    assert_eq!((baseline.backups, &baseline.counters), ((0, 0), &backed_up.counters));
}

/// Kills a job with the output `/out`, after adding the files `added` to that directory.
async fn kill_job(added: &[&str]) -> Arc<MemoryFiles> {
    let files = Arc::new(MemoryFiles::new());
    harness::small_input(&files, 2, 20_000);
    let (workers, stuck) = stopped_workers(&files).await;
    let killed = async {
        until(&workers.world, || stuck.reads.load(Ordering::SeqCst) > 0).await;
        added.iter().for_each(|name| files.put(&format!("/out/{name}"), b"text"));
        let (peers, places) = (&workers.peers, workers.places());
        let known = mapreduce::jobs(peers, &places).await.unwrap();
        let name = format!("{:016x}", known[0].id);
        let found = mapreduce::find(peers, &places, &name[..12]).await.unwrap();
        let other = mapreduce::kill(peers, &places, found.id ^ 1).await;
        assert!(matches!(other, Err(Error::NoJob(_))));
        mapreduce::kill(peers, &places, found.id).await.unwrap();
    };
    let spec = JobSpec { together: false, ..harness::spec("/out") };
    let ends = async {
        let done = workers.run(&files, spec).await.map(drop);
        assert!(matches!(done, Err(Error::Killed)), "{done:?}");
    };
    tokio::join!(ends, killed);
    // The running attempts take a moment to stop.
    stuck.gate.add_permits(1000);
    until(&workers.world, || workers.leftover_files() == 0).await;
    files
}

#[virtual_time(threads)]
#[test]
async fn killed_job_removes_its_output() {
    assert!(kill_job(&["part-00002"]).await.lookup("/out").is_none());
}

#[virtual_time(threads)]
#[test]
async fn killed_job_keeps_the_files_of_others() {
    let files = kill_job(&["part-00002", "part-00002.notes", "README"]).await;
    for (name, stays) in [
        ("README", true),
        ("part-00002.notes", true),
        ("part-00002", false),
        ("_temporary", false),
        ("_journal", false),
    ] {
        assert_eq!(files.lookup(&format!("/out/{name}")).is_some(), stays, "{name}");
    }
}
