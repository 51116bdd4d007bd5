//! Error reporting and cleanup for full disks, a removed output, and stopped or killed workers.

use std::{
    io,
    path::{Path, PathBuf},
    sync::{Arc, atomic::Ordering},
};

use mapreduce::{JobSpec, Program, RecordFormat};
use world::{Disk, File, OpenMode, disk::Space};

use crate::{
    harness::{self, Workers, check, until},
    memory::{FaultyFiles, MemoryFiles},
};

/// A disk that fails writes above a size limit with ENOSPC. A limit of 0 means a full disk.
struct LimitedDisk(Arc<dyn Disk>, usize);

struct LimitedFile(Arc<dyn File>, usize);

impl File for LimitedFile {
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.0.read_exact_at(buffer, offset)
    }
    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        if bytes.len() > self.1 {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.0.write_all_at(bytes, offset)
    }
    fn sync(&self) -> io::Result<()> {
        self.0.sync()
    }
    fn size(&self) -> io::Result<u64> {
        self.0.size()
    }
    fn set_size(&self, size: u64) -> io::Result<()> {
        self.0.set_size(size)
    }
    fn allocate(&self, offset: u64, length: u64) -> io::Result<()> {
        self.0.allocate(offset, length)
    }
    fn punch(&self, offset: u64, length: u64) -> io::Result<()> {
        self.0.punch(offset, length)
    }
    fn lock(&self) -> io::Result<()> {
        self.0.lock()
    }
}

impl Disk for LimitedDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(LimitedFile(self.0.open(path, mode)?, self.1)))
    }
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.0.create_dir_all(path)
    }
    fn list(&self, path: &Path) -> io::Result<Vec<PathBuf>> {
        self.0.list(path)
    }
    fn remove(&self, path: &Path) -> io::Result<()> {
        self.0.remove(path)
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.rename(from, to)
    }
    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.0.sync_dir(path)
    }
    fn exists(&self, path: &Path) -> bool {
        self.0.exists(path)
    }
    fn space(&self, path: &Path) -> io::Result<Space> {
        self.0.space(path)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_worker_disk_is_reported() {
    let files = Arc::new(MemoryFiles::new());
    harness::small_input(&files, 2, 20_000);
    let mut workers = Workers::new();
    workers.world.disk = Arc::new(LimitedDisk(workers.world.disk.clone(), 0));
    workers.add(files.clone(), 64 << 20).await;
    let error = workers.run(&files, harness::spec("/out")).await.unwrap_err().to_string();
    assert!(error.contains("plumeria-map-") && error.contains("no storage space"), "{error}");
    assert!(files.below("/out").is_empty() && workers.leftover_files() == 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_map_output_streams_to_disk() {
    let files = Arc::new(MemoryFiles::new());
    let records: String = (0..80_000_u32).rev().map(|number| format!("{number:0100}")).collect();
    files.put("/in/records", records.as_bytes());
    let mut workers = Workers::new();
    // A part held in memory as a whole would be spilled in one oversized write.
    workers.world.disk = Arc::new(LimitedDisk(workers.world.disk.clone(), 6 << 20));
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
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
    workers.add(Arc::new(MemoryFiles::new()), 1 << 20).await;
    assert!(!orphan.wait().unwrap().success());
    assert_eq!(workers.leftover_files(), 0);
}
