//! Jobs that share a worker with one slot.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use mapreduce::{JobSpec, Watch};
use world::internal::testing::virtual_time;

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
