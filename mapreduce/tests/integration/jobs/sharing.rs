//! Jobs that share workers with one slot each, and workers that are slow.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use mapreduce::{JobSpec, Watch};
use world::testing::{DEADLINE, virtual_time};

use super::{
    harness::{self, Workers, check, until},
    memory::{FaultyFiles, MemoryFiles},
};

#[virtual_time(threads)]
#[test]
async fn jobs_share_one_slot_fairly() {
    let files = Arc::new(MemoryFiles::new());
    let expected = harness::small_input(&files, 8, 5_000);
    let mut workers = Workers::new();
    let slow = Arc::new(FaultyFiles { stop_after: 0, ..FaultyFiles::new(&files) });
    workers.add(slow.clone(), 64 << 20).await;
    let watches = [Watch::default(), Watch::default(), Watch::default()];
    // Returns each job's finished map count at the time this job ends.
    let job = async |number: usize| {
        let output = format!("/out-{number}");
        let spec = JobSpec { together: false, backups: (false, false), ..harness::spec(&output) };
        workers.run_watched(&files, spec, &watches[number]).await.unwrap();
        check(&files, &output, &expected, 3);
        watches.each_ref().map(|watch| watch.progress.borrow().maps.0)
    };
    let reading = async {
        let (peers, places) = (&workers.peers, workers.places());
        let start = workers.world.clock.now();
        while mapreduce::jobs(peers, &places).await.unwrap().len() < 3 {
            workers.world.clock.sleep(Duration::from_millis(5)).await;
        }
        until(&workers.world, || slow.reads.load(Ordering::SeqCst) > 0).await;
        // Slots are shared by time, and the first map has held its slot during the wait above. The
        // other maps must take about as long, or its job rightly falls behind.
        let pace = workers.world.clock.now().since(start).max(Duration::from_millis(50));
        loop {
            slow.gate.add_permits(1);
            workers.world.clock.sleep(pace).await;
        }
    };
    let ends = tokio::select! {
        ends = async { tokio::join!(job(0), job(1), job(2)) } => ends,
        () = reading => unreachable!("the loop never ends"),
    };
    let first = [ends.0, ends.1, ends.2].into_iter().min_by_key(|done| done.iter().sum::<u32>());
    assert!(first.unwrap().iter().all(|maps| *maps > 1), "{ends:?}");
}

/// Adds two workers whose reads of input wait for their gates.
async fn gated_workers(files: &Arc<MemoryFiles>) -> (Workers, [Arc<FaultyFiles>; 2]) {
    let mut workers = Workers::new();
    let gated =
        [(); 2].map(|()| Arc::new(FaultyFiles { stop_after: 0, ..FaultyFiles::new(files) }));
    for files in &gated {
        workers.add(files.clone(), 64 << 20).await;
    }
    (workers, gated)
}

fn has_read(files: &FaultyFiles) -> bool {
    files.reads.load(Ordering::SeqCst) > 0
}

#[virtual_time(threads)]
#[test]
async fn queued_job_moves_to_the_worker_that_becomes_idle() {
    for freed in 0..2 {
        let files = Arc::new(MemoryFiles::new());
        let expected = harness::small_input(&files, 1, 5_000);
        let (workers, gated) = gated_workers(&files).await;
        let watches = [(); 3].map(|()| Watch::default());
        let job = async |number: usize| {
            let output = format!("/out-{number}");
            let spec = JobSpec { backups: (false, false), ..harness::spec(&output) };
            let summary = workers.run_watched(&files, spec, &watches[number]).await.unwrap();
            check(&files, &output, &expected, 3);
            assert_eq!(summary.failures, 0);
        };
        let last_job = async {
            // The first two jobs start together, and must not choose the same worker.
            until(&workers.world, || gated.iter().all(|files| has_read(files))).await;
            let freeing = async {
                until(&workers.world, || !watches[2].page.borrow().attempts.is_empty()).await;
                gated[freed].gate.add_permits(1000);
            };
            tokio::join!(job(2), freeing);
            gated[1 - freed].gate.add_permits(1000);
        };
        let all = async { tokio::join!(job(0), job(1), last_job) };
        workers.world.until(workers.world.clock.now() + DEADLINE, all).await.unwrap();
        let reads: u64 = gated.iter().map(|files| files.reads.load(Ordering::SeqCst)).sum();
        assert_eq!(gated[1 - freed].reads.load(Ordering::SeqCst) * 3, reads, "a map ran twice");
    }
}

#[virtual_time(threads)]
#[test]
async fn lone_map_on_a_slow_worker_gets_a_backup() {
    let files = Arc::new(MemoryFiles::new());
    let expected = harness::small_input(&files, 1, 5_000);
    let (workers, gated) = gated_workers(&files).await;
    let freeing = async {
        until(&workers.world, || gated.iter().any(|files| has_read(files))).await;
        gated.iter().filter(|files| !has_read(files)).for_each(|it| it.gate.add_permits(1000));
    };
    let both = async { tokio::join!(workers.run(&files, harness::spec("/out")), freeing) };
    let (done, ()) = workers.world.until(workers.world.clock.now() + DEADLINE, both).await.unwrap();
    assert_eq!(done.unwrap().0.backups.1, 1);
    check(&files, "/out", &expected, 3);
}
