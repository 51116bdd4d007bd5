//! Jobs and attempts side by side: two jobs on the same workers, two attempts of one task, somebody who ends a job.

use std::sync::{Arc, atomic::Ordering};

use mapreduce::{Error, JobSpec};

use crate::{
    harness::{self, Counts, Workers, check, until},
    memory::{Memory, Through},
};

/// Two workers, of which the first stops in its first read until it gets permits.
async fn workers(files: &Arc<Memory>) -> (Workers, Arc<Through>) {
    let mut workers = Workers::new();
    let stuck = Arc::new(Through { stop_after: 0, ..Through::new(files) });
    workers.add(stuck.clone(), 64 << 20).await;
    workers.add(stuck.follower(), 64 << 20).await;
    (workers, stuck)
}

/// Two workers that both stop in their first read, so that no job ends until they get permits.
async fn stopped_workers(files: &Arc<Memory>) -> (Workers, Arc<Through>) {
    let mut workers = Workers::new();
    let stuck = Arc::new(Through { stop_after: 0, ..Through::new(files) });
    for _ in 0..2 {
        workers.add(stuck.clone(), 64 << 20).await;
    }
    (workers, stuck)
}

fn words(counts: &Counts) -> i64 {
    counts.values().sum::<u64>() as i64
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_jobs_at_once_share_the_workers_and_nothing_else() {
    let files = Arc::new(Memory::new());
    let expected = harness::few(&files, 4, 20_000);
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_task_with_a_backup_attempt_is_counted_once() {
    let files = Arc::new(Memory::new());
    let expected = harness::few(&files, 4, 20_000);
    let (workers, stuck) = workers(&files).await;
    let spec = |output| JobSpec { together: false, ..harness::spec(output) };
    let (backed_up, _) = workers.run(&files, spec("/out")).await.unwrap();
    assert!(stuck.reads.load(Ordering::SeqCst) > 0);
    // Whatever the first worker had begun was done by the second.
    let (made, first) = backed_up.backups;
    assert!(made > 0 && made == first && backed_up.failures == 0, "{made} {first}");
    check(&files, "/out", &expected, 3);
    stuck.gate.add_permits(1000);
    let (calm, _) = workers.run(&files, spec("/calm")).await.unwrap();
    assert_eq!((calm.backups, &calm.counters), ((0, 0), &backed_up.counters));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_that_is_killed_ends_and_takes_its_output_with_it() {
    let files = Arc::new(Memory::new());
    harness::few(&files, 2, 20_000);
    let (workers, stuck) = stopped_workers(&files).await;
    let killed = async {
        until(&workers.world, || stuck.reads.load(Ordering::SeqCst) > 0).await;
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
    assert!(files.named("/out").is_none());
    // What still ran takes a moment to end.
    stuck.gate.add_permits(1000);
    until(&workers.world, || workers.left_behind() == 0).await;
}
