//! Maps run on the host that stores their input if a worker there has a free slot.

use std::sync::{Arc, atomic::Ordering};

use mapreduce::JobSpec;
use world::testing::virtual_time;

use super::{
    harness::{self, Counts, Workers, check, until},
    memory::{FaultyFiles, MemoryFiles},
};

#[virtual_time(threads)]
#[test]
async fn map_runs_on_host_with_its_input() {
    let files = Arc::new(MemoryFiles::new());
    let mut expected = Counts::new();
    // Without locality, the first worker to join would get the first map.
    let mut bytes = 0;
    for (number, host) in [(0, "worker-1"), (1, "worker-0")] {
        let (path, content) = (format!("/in/{number}"), harness::text(number, 5000));
        bytes += content.len() as i64;
        harness::count(&mut expected, &content);
        files.put(&path, &content);
        files.set_host(&path, host);
    }
    let mut workers = Workers::new();
    let first = Arc::new(FaultyFiles { stop_after: 0, ..FaultyFiles::new(&files) });
    let second = first.follower();
    workers.add(first.clone(), 64 << 20).await;
    workers.add(second.clone(), 64 << 20).await;
    let spec = JobSpec { together: false, ..harness::spec("/out") };
    // Neither map ends before the other starts, so one worker cannot run both.
    let released = async {
        until(&workers.world, || second.reads.load(Ordering::SeqCst) > 0).await;
        first.gate.add_permits(1000);
    };
    let (done, ()) = tokio::join!(workers.run(&files, spec), released);
    let (summary, _) = done.unwrap();
    let counted = |name| summary.counters.get("Job Counters", name);
    assert_eq!(counted("Data-local map tasks"), 2);
    assert_eq!(counted("Remote map tasks"), 0);
    assert_eq!((counted("Data-local bytes"), counted("Remote bytes")), (bytes, 0));
    check(&files, "/out", &expected, 3);
}
