//! Reduces that start before all maps are done.

use std::sync::{Arc, atomic::Ordering};

use mapreduce::{JobSpec, Watch};
use world::testing::virtual_time;

use super::{
    harness::{self, Workers, check, until},
    memory::{FaultyFiles, MemoryFiles},
};

#[virtual_time(threads)]
#[test]
async fn reduce_fetches_while_last_map_runs() {
    let files = Arc::new(MemoryFiles::new());
    let expected = harness::small_input(&files, 4, 20_000);
    let mut workers = Workers::new();
    let stuck = Arc::new(FaultyFiles { stop_after: 0, ..FaultyFiles::new(&files) });
    workers.add(stuck.clone(), 64 << 20).await;
    workers.add(stuck.follower(), 64 << 20).await;
    let spec = JobSpec { together: false, backups: (false, false), ..harness::spec("/out") };
    let watch = Watch::default();
    let job = workers.run_watched(&files, spec, &watch);
    let released = async {
        let page = watch.page.subscribe();
        until(&workers.world, || {
            let view = page.borrow();
            let has_fetched = |reduce: u32| {
                let task = format!("reduce {reduce}");
                view.attempts.iter().any(|one| one.task == task && one.thousandths > 0)
            };
            view.progress.maps == (3, 4) && has_fetched(0) && has_fetched(1)
        })
        .await;
        assert!(stuck.reads.load(Ordering::SeqCst) > 0);
        stuck.gate.add_permits(1000);
    };
    let (done, ()) = tokio::join!(job, released);
    assert_eq!(done.unwrap().failures, 0);
    check(&files, "/out", &expected, 3);
}

#[virtual_time(threads)]
#[test]
async fn waiting_reduce_leaves_slot_to_map() {
    let files = Arc::new(MemoryFiles::new());
    let expected = harness::small_input(&files, 3, 20_000);
    let mut workers = Workers::new();
    let stuck = Arc::new(FaultyFiles { stop_after: 0, ..FaultyFiles::new(&files) });
    workers.add(stuck.follower(), 64 << 20).await;
    workers.add(stuck.clone(), 64 << 20).await;
    // The second worker's reads fail later, so its map must run in the first worker's only slot.
    let spec =
        JobSpec { together: false, backups: (false, false), reduces: 1, ..harness::spec("/out") };
    let watch = Watch::default();
    let job = workers.run_watched(&files, spec, &watch);
    let broken = async {
        let page = watch.page.subscribe();
        until(&workers.world, || {
            let view = page.borrow();
            view.attempts.iter().any(|one| one.task == "reduce 0")
        })
        .await;
        stuck.broken.store(true, Ordering::SeqCst);
        stuck.gate.add_permits(1000);
    };
    let (done, ()) = tokio::join!(job, broken);
    assert!(done.unwrap().failures > 0);
    check(&files, "/out", &expected, 1);
}
