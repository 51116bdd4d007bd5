//! Error reporting and cleanup for full disks, a removed output, and stopped or killed workers.

use std::{
    io,
    sync::{Arc, atomic::Ordering},
};

use mapreduce::{JobSpec, Program, RecordFormat};
use world::{
    World,
    testing::virtual_time,
    testing::{FaultyDisk, Operation},
};

use super::{
    harness::{self, Workers, check, until},
    memory::{FaultyFiles, MemoryFiles},
};

/// Makes writes of more than `limit` bytes fail with ENOSPC. A limit of 0 means a full disk.
fn limit_writes(world: &mut World, limit: u64) {
    let disk = FaultyDisk::on(&world.disk);
    disk.intercept(move |call| {
        if call.operation == Operation::Write && call.range.end - call.range.start > limit {
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    });
    world.disk = disk;
}

#[virtual_time(threads)]
#[test]
async fn full_worker_disk_is_reported() {
    let files = Arc::new(MemoryFiles::new());
    harness::small_input(&files, 2, 20_000);
    let mut workers = Workers::new();
    limit_writes(&mut workers.world, 0);
    workers.add(files.clone(), 64 << 20).await;
    let error = workers.run(&files, harness::spec("/out")).await.unwrap_err().to_string();
    assert!(error.contains("plumeria-map-") && error.contains("no storage space"), "{error}");
    assert!(files.below("/out").is_empty() && workers.leftover_files() == 0);
}

#[virtual_time(threads)]
#[test]
async fn large_map_output_streams_to_disk() {
    let files = Arc::new(MemoryFiles::new());
    let records: String = (0..80_000_u32).rev().map(|number| format!("{number:0100}")).collect();
    files.put("/in/records", records.as_bytes());
    let mut workers = Workers::new();
    // A part held in memory as a whole would be spilled in one oversized write.
    limit_writes(&mut workers.world, 6 << 20);
    workers.add(files.clone(), 2 << 20).await;
    let arguments = vec!["100".to_owned(), "fixed".to_owned()];
    let spec = JobSpec {
        program: Program::Native { name: "sort".to_owned(), arguments },
        records: RecordFormat::Fixed(100),
        split_bytes: 16 << 20,
        reduces: 1,
        compress: false,
        ..harness::spec("/out")
    };
    workers.run(&files, spec).await.unwrap();
    let sorted: String = (0..80_000_u32).map(|number| format!("{number:0100}")).collect();
    assert!(files.get("/out/part-00000").unwrap() == sorted.as_bytes());
}

#[virtual_time(threads)]
#[test]
async fn full_volume_leaves_no_partial_output() {
    let files = Arc::new(MemoryFiles::new());
    let expected = harness::small_input(&files, 2, 20_000);
    let full = Arc::new(FaultyFiles::new(&files));
    full.full.store(true, Ordering::SeqCst);
    let mut workers = Workers::new();
    workers.add(full.clone(), 64 << 20).await;
    let error = workers.run(&files, harness::spec("/out")).await.unwrap_err().to_string();
    assert!(error.contains("/part-") && error.contains("no space left on the volume"), "{error}");
    assert!(files.lookup("/out").is_none());
    full.full.store(false, Ordering::SeqCst);
    workers.run(&files, harness::spec("/out")).await.unwrap();
    check(&files, "/out", &expected, 3);
}

#[virtual_time(threads)]
#[test]
async fn removed_output_fails_the_job() {
    let files = Arc::new(MemoryFiles::new());
    harness::small_input(&files, 2, 20_000);
    let waiting = Arc::new(FaultyFiles { stop_after: 0, ..FaultyFiles::new(&files) });
    let mut workers = Workers::new();
    workers.add(waiting.clone(), 64 << 20).await;
    let spec = JobSpec { early_percent: 101, ..harness::spec("/out") };
    let remove_output = async {
        until(&workers.world, || waiting.reads.load(Ordering::SeqCst) > 0).await;
        mapreduce::Files::remove(files.as_ref(), "/out").await.unwrap();
        waiting.gate.add_permits(1000);
    };
    let (done, ()) = tokio::join!(workers.run(&files, spec), remove_output);
    let error = done.unwrap_err().to_string();
    assert!(error.contains("/out") && error.contains("removed or moved"), "{error}");
    assert!(files.lookup("/out").is_none());
}

#[virtual_time(threads)]
#[test]
async fn worker_shutdown_costs_no_task_attempt() {
    let files = Arc::new(MemoryFiles::new());
    let expected = harness::small_input(&files, 6, 20_000);
    let stuck = Arc::new(FaultyFiles { stop_after: 0, ..FaultyFiles::new(&files) });
    let mut workers = Workers::new();
    workers.add(stuck.clone(), 64 << 20).await;
    workers.add(stuck.follower(), 64 << 20).await;
    let (attempts, early_percent) = ((1, 1), 101);
    let spec = JobSpec { together: false, attempts, early_percent, ..harness::spec("/out") };
    let left = async {
        until(&workers.world, || stuck.reads.load(Ordering::SeqCst) > 0).await;
        workers.worker(0).leave();
    };
    let (done, ()) = tokio::join!(workers.run(&files, spec), left);
    assert_eq!(done.unwrap().0.failures, 1);
    check(&files, "/out", &expected, 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarted_worker_kills_old_programs() {
    let mut workers = Workers::new();
    let work_dir =
        workers.directory().join("worker-0/plumeria-job-0000000000000001/work/m-00000-0");
    workers.world.disk.create_dir_all(&work_dir).unwrap();
    let mut orphan = std::process::Command::new("sleep");
    orphan.arg("1000").current_dir(&work_dir).env("mapreduce_task_attempt_id", "attempt_1");
    let mut orphan =
        std::os::unix::process::CommandExt::process_group(&mut orphan, 0).spawn().unwrap();
    // `spawn` can return before the kernel shows the new program's environment.
    let environment = || std::fs::read(format!("/proc/{}/environ", orphan.id())).unwrap();
    until(&workers.world, || String::from_utf8_lossy(&environment()).contains("attempt_1")).await;
    workers.add(Arc::new(MemoryFiles::new()), 1 << 20).await;
    assert!(!orphan.wait().unwrap().success());
    assert_eq!(workers.leftover_files(), 0);
}
