//! A running job's output directory is removed, and a second job starts at the same path. Whatever
//! happens to the first job, the directory must hold only the second job's output.

use std::sync::{Arc, atomic::Ordering};

use mapreduce::{Error, Files as _, JobSpec};
use world::testing::virtual_time;

use super::{
    harness::{self, Counts, Workers, check, until},
    memory::{FaultyFiles, MemoryFiles},
};

/// A single worker whose input reads wait for permits.
async fn held(files: &Arc<MemoryFiles>) -> (Workers, Arc<FaultyFiles>) {
    let mut workers = Workers::new();
    let held = Arc::new(FaultyFiles { stop_after: 0, ..FaultyFiles::new(files) });
    workers.add(held.clone(), 64 << 20).await;
    (workers, held)
}

/// How the first job ends, relative to the second.
#[derive(Clone, Copy, PartialEq)]
enum First {
    Sooner,
    Later,
    Fails,
}

async fn run_conflict(first: First) {
    let files = Arc::new(MemoryFiles::new());
    harness::small_input(&files, 2, 20_000);
    let mut expected = Counts::new();
    harness::count(&mut expected, &files.get("/in/0").unwrap());
    let ((one, held_one), (other, held_other)) = (held(&files).await, held(&files).await);
    let spec = |input: &str| JobSpec {
        inputs: vec![input.to_owned()],
        attempts: (1, 1),
        early_percent: 101,
        ..harness::spec("/out")
    };
    let reads = |of: &Arc<FaultyFiles>| of.reads.load(Ordering::SeqCst) > 0;
    let remove_output = async {
        until(&one.world, || reads(&held_one)).await;
        files.remove("/out").await.unwrap();
    };
    let running = async {
        let done = one.run(&files, spec("/in")).await;
        held_other.gate.add_permits(1000);
        done
    };
    let second = async {
        remove_output.await;
        let running = other.run(&files, spec("/in/0"));
        let releasing = async {
            until(&other.world, || reads(&held_other)).await;
            held_one.broken.store(first == First::Fails, Ordering::SeqCst);
            if first == First::Later {
                held_other.gate.add_permits(1000);
                until(&other.world, || files.get("/out/_SUCCESS").is_some()).await;
            }
            held_one.gate.add_permits(1000);
        };
        tokio::join!(running, releasing).0
    };
    let (lost, done) = tokio::join!(running, second);
    let lost = lost.unwrap_err();
    assert!(matches!(&lost, Error::OutputGone { output, .. } if output == "/out"), "{lost}");
    assert!(lost.to_string().contains("now used by something else"), "{lost}");
    assert_eq!(done.unwrap().0.counters.get("wordcount", "words"), {
        expected.values().sum::<u64>() as i64
    });
    check(&files, "/out", &expected, 3);
}

#[virtual_time(threads)]
#[test]
async fn displaced_job_ending_first_is_harmless() {
    run_conflict(First::Sooner).await;
}

#[virtual_time(threads)]
#[test]
async fn displaced_job_ending_last_is_harmless() {
    run_conflict(First::Later).await;
}

#[virtual_time(threads)]
#[test]
async fn displaced_job_failing_keeps_new_output() {
    run_conflict(First::Fails).await;
}
