//! Two jobs, one output directory: the first job's was removed or moved away while it ran, and a second one began in its
//! place. Whatever becomes of the first, and whoever ends first, the second has its own output and nothing else.

use std::sync::{Arc, atomic::Ordering};

use mapreduce::{Error, Files as _, JobSpec};

use crate::{
    harness::{self, Counts, Workers, check, until},
    memory::{Memory, Through},
};

/// A worker whose reads of input wait for permits, alone.
async fn held(files: &Arc<Memory>) -> (Workers, Arc<Through>) {
    let mut workers = Workers::new();
    let held = Arc::new(Through { stop_after: 0, ..Through::new(files) });
    workers.add(held.clone(), 64 << 20).await;
    (workers, held)
}

/// What becomes of the first job.
#[derive(Clone, Copy, PartialEq)]
enum First {
    Sooner,
    Later,
    Fails,
}

async fn side_by_side(first: First) {
    let files = Arc::new(Memory::new());
    harness::few(&files, 2, 20_000);
    let mut expected = Counts::new();
    harness::count(&mut expected, &files.get("/in/0").unwrap());
    let ((one, held_one), (other, held_other)) = (held(&files).await, held(&files).await);
    let spec = |input: &str| JobSpec {
        inputs: vec![input.to_owned()],
        attempts: (1, 1),
        early_percent: 101,
        ..harness::spec("/out")
    };
    let reads = |of: &Arc<Through>| of.reads.load(Ordering::SeqCst) > 0;
    let taken = async {
        until(&one.world, || reads(&held_one)).await;
        files.remove("/out").await.unwrap();
    };
    let running = async {
        let done = one.run(&files, spec("/in")).await;
        held_other.gate.add_permits(1000);
        done
    };
    let second = async {
        taken.await;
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
    assert!(lost.to_string().contains("something else is there now"), "{lost}");
    assert_eq!(done.unwrap().0.counters.get("wordcount", "words"), {
        expected.values().sum::<u64>() as i64
    });
    check(&files, "/out", &expected, 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_whose_output_another_has_taken_ends_first_and_writes_nothing_there() {
    side_by_side(First::Sooner).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_whose_output_another_has_taken_ends_last_and_changes_nothing_there() {
    side_by_side(First::Later).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_that_fails_does_not_remove_the_output_of_another_in_its_place() {
    side_by_side(First::Fails).await;
}
