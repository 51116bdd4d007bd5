//! Full disks: `ENOSPC` is returned by the write, the mount survives, and deleting frees space.

use std::sync::{
    Arc, Weak,
    atomic::{AtomicU64, Ordering},
};
use std::time::Duration;

use crate::common::{ME, Mount, ROOT, Volume, close, errno};
use blockstore::{Durability, Fence, Offset, PAGE, VirtualDisk, testing::MemoryDisk};
use bytes::Bytes;
use fs::{CurrentSize, Error, Fs, InodeNo, KernelCache, SetAttributes};
use tokio::sync::Semaphore;
use world::testing::{sleep, timeout, virtual_time};

const MIB: usize = 1 << 20;
const ENOSPC: i32 = 28;

/// Creates a file of 1 MiB, if there is space for it.
async fn fill(m: &Mount, number: u32) -> Result<InodeNo, Error> {
    let name = format!("f{number}");
    let entry = m.fs.create(ROOT, name.as_bytes(), 0o644, ME).await.unwrap();
    let ino = entry.attributes.ino;
    let written = m.fs.write(ino, 0, Bytes::from(vec![number as u8; MIB])).await;
    m.fs.release(ino);
    written.map(|()| ino)
}

/// Retries on `ENOSPC` until `attempt` succeeds, because space is freed in the background.
async fn retry_on_enospc<T, F: Future<Output = Result<T, Error>>>(
    mut attempt: impl FnMut() -> F,
) -> T {
    for _ in 0..500 {
        match attempt().await {
            Ok(done) => return done,
            Err(error) => assert_eq!(error.errno(), ENOSPC, "{error}"),
        }
        sleep(Duration::from_millis(20)).await;
    }
    panic!("there is still no space");
}

#[virtual_time]
#[test]
async fn enospc_is_early_and_delete_frees_space() {
    let volume = Volume::on(MemoryDisk::with_capacity(40 << 20)).await;
    let (m, _) = volume.mount_faulty(8 << 20, Semaphore::MAX_PERMITS).await;
    let mut files = Vec::new();
    let full = loop {
        match fill(&m, files.len() as u32).await {
            Ok(ino) => files.push(ino),
            Err(error) => break error,
        }
        // Write some files back now and leave the others dirty.
        if files.len().is_multiple_of(3) {
            m.fs.fsync(files[files.len() - 1]).await.unwrap();
        }
        assert!(files.len() < 40, "more than the disk holds");
    };
    assert_eq!(full.errno(), ENOSPC);
    assert!(files.len() > 25, "only {} MiB of 31 were accepted", files.len());
    // Every accepted write must succeed, including those not yet written back.
    m.fs.sync().await.unwrap();
    for (number, ino) in files.iter().enumerate() {
        m.fs.fsync(*ino).await.unwrap();
        assert!(m.content(*ino).await == vec![number as u8; MIB], "file {number}");
    }
    let dir = m.dir(ROOT, "names need little").await;
    m.fs.fsyncdir(dir).await.unwrap();
    for number in 0..files.len() - 2 {
        m.fs.unlink(ROOT, format!("f{number}").as_bytes()).await.unwrap();
    }
    m.fs.unlink(ROOT, format!("f{}", files.len()).as_bytes()).await.unwrap();
    let ino = m.file(ROOT, "after", b"").await;
    retry_on_enospc(|| m.fs.write(ino, 0, Bytes::from(vec![7; 10 * MIB]))).await;
    m.fs.fsync(ino).await.unwrap();
    assert!(m.content(ino).await == vec![7; 10 * MIB]);
    m.fs.close().await.unwrap();
    volume.check().await;
}

#[virtual_time]
#[test]
async fn write_into_a_hole_gets_enospc() {
    let volume = Volume::on(MemoryDisk::with_capacity(40 << 20)).await;
    let (m, _) = volume.mount_faulty(8 << 20, Semaphore::MAX_PERMITS).await;
    // The two pages allocate an extent of many MiB that is almost all hole.
    let size = 32 * MIB as u64;
    let ino = m.file(ROOT, "sparse", b"").await;
    m.fs.write(ino, size - 4096, Bytes::from(vec![9; 4096])).await.unwrap();
    m.fs.write(ino, size / 2, Bytes::from(vec![9; 4096])).await.unwrap();
    m.fs.fsync(ino).await.unwrap();
    let mut others = 0;
    while fill(&m, others).await.is_ok() {
        others += 1;
    }
    let hole = size / 2 + MIB as u64;
    assert_eq!(errno(m.fs.write(ino, hole, Bytes::from(vec![1; MIB])).await), ENOSPC);
    m.fs.close().await.unwrap();
    volume.check().await;
}

#[virtual_time]
#[test]
async fn mount_survives_externally_filled_disk() {
    let volume = Volume::on(MemoryDisk::with_capacity(16 << 20)).await;
    let m = volume.mount().await;
    let ino = m.file(ROOT, "f", b"before").await;
    m.fs.fsync(ino).await.unwrap();
    // An address far beyond everything that the file system uses.
    let (raw_disk, far) = (volume.disk.open(Fence(u64::MAX)), 1 << 62);
    let mut pages = 0;
    let junk = || vec![Bytes::from(vec![1; 4096])];
    while raw_disk.write(Offset(far + pages * 4096), junk(), Durability::Now).await.is_ok() {
        pages += 1;
    }
    let result = m.fs.write(ino, 0, Bytes::from(vec![2; 3 * MIB])).await;
    // The write exceeds the space that was granted before the disk filled up.
    assert_eq!(errno(result), ENOSPC);
    assert_eq!(m.content(ino).await, b"before");
    // Create more names than fit in the rest of the journal's last page.
    for number in 0..200 {
        let name = format!("a long name for a file, number {number}");
        let made = m.fs.create(ROOT, name.as_bytes(), 0o644, ME).await.unwrap();
        m.fs.release(made.attributes.ino);
    }
    assert_eq!(errno(m.fs.fsync(ino).await), ENOSPC);
    assert_eq!(m.names(ROOT).await.len(), 201);
    raw_disk.discard(Offset(far), pages * 4096).await.unwrap();
    raw_disk.flush().await.unwrap();
    retry_on_enospc(|| m.fs.fsync(ino)).await;
    m.fs.write(ino, 0, Bytes::from_static(b"behind")).await.unwrap();
    let other = volume.mount().await;
    assert_eq!(other.content(ino).await, b"behind");
    assert_eq!(other.names(ROOT).await.len(), 201);
    other.fs.close().await.unwrap();
    m.fs.close().await.unwrap();
    volume.check().await;
}

/// If both mounts counted on the same free space, write-back would fail later.
#[virtual_time]
#[test]
async fn two_mounts_never_overcommit_space() {
    let volume = Volume::on(MemoryDisk::with_capacity(48 << 20)).await;
    // The reserve of such a small disk is too small for the journals and metadata of two mounts.
    let (one, _) = volume.mount_faulty(4 << 20, Semaphore::MAX_PERMITS).await;
    let (two, _) = volume.mount_faulty(4 << 20, Semaphore::MAX_PERMITS).await;
    let mut files = [Vec::new(), Vec::new()];
    let mut full = [false, false];
    let dirs = [one.dir(ROOT, "one").await, two.dir(ROOT, "two").await];
    let mut round = 0;
    while full != [true, true] {
        // One mount may get ENOSPC a round before the other, and then creates another file.
        round += 1;
        for (index, m) in [&one, &two].into_iter().enumerate() {
            let number = files[index].len() as u8;
            let name = format!("f{round}");
            let made = m.fs.create(dirs[index], name.as_bytes(), 0o644, ME).await.unwrap();
            let ino = made.attributes.ino;
            match m.fs.write(ino, 0, Bytes::from(vec![number; MIB])).await {
                Ok(()) => files[index].push(ino),
                Err(error) => {
                    assert_eq!(error.errno(), ENOSPC, "{error}");
                    full[index] = true;
                }
            }
            m.fs.release(ino);
        }
        assert!(files[0].len() + files[1].len() <= 48, "more than the disk holds");
    }
    let accepted = files[0].len() + files[1].len();
    assert!(accepted > 30, "only {accepted} of about 39 MiB were accepted");
    for (m, files) in [(&one, &files[0]), (&two, &files[1])] {
        m.fs.sync().await.unwrap();
        for ino in files {
            m.fs.fsync(*ino).await.unwrap();
        }
    }
    for (m, files) in [(&two, &files[0]), (&one, &files[1])] {
        for (number, ino) in files.iter().enumerate() {
            assert!(m.content(*ino).await == vec![number as u8; MIB], "file {number}");
        }
    }
    one.fs.close().await.unwrap();
    two.fs.close().await.unwrap();
    volume.check().await;
}

#[virtual_time]
#[test]
async fn sync_reports_failed_write_back() {
    let volume = Volume::new().await;
    let (m, disk) = volume.mount_faulty(0, Semaphore::MAX_PERMITS).await;
    let ino = m.file(ROOT, "f", b"first").await;
    disk.rejects_data.store(true, Ordering::SeqCst);
    assert_eq!(errno(m.fs.sync().await), ENOSPC);
    disk.rejects_data.store(false, Ordering::SeqCst);
    m.fs.sync().await.unwrap();
    assert_eq!(errno(m.fs.fsync(ino).await), ENOSPC, "the file also reports its own error");
    m.fs.fsync(ino).await.unwrap();
    m.fs.close().await.unwrap();
    volume.check().await;
}

/// The block servers' disks fill up after a write was accepted. The writer may poll the error
/// repeatedly while the revocation waits.
#[virtual_time]
#[test]
async fn revocation_waits_for_free_space() {
    for polls_errors in [false, true] {
        wait_for_space(polls_errors).await;
    }
}

async fn wait_for_space(polls_errors: bool) {
    let volume = Volume::new().await;
    let (one, disk) = volume.mount_faulty(0, Semaphore::MAX_PERMITS).await;
    let other = volume.mount().await;
    let ino = one.file(ROOT, "f", b"first").await;
    one.fs.fsync(ino).await.unwrap();
    one.fs.write(ino, 0, Bytes::from_static(b"later")).await.unwrap();
    disk.rejects_data.store(true, Ordering::SeqCst);
    let free_space = async {
        sleep(Duration::from_millis(700)).await;
        disk.rejects_data.store(false, Ordering::SeqCst);
    };
    let fs = one.fs.clone();
    let poller = volume.world.spawn("poller", async move {
        let mut errors = 0;
        while polls_errors && errors < 1000 {
            errors += u32::from(fs.take_writeback_error(ino).is_err());
            tokio::task::yield_now().await;
        }
    });
    let (found, ()) = tokio::join!(other.content(ino), free_space);
    poller.abort();
    assert_eq!(found, b"later", "polls errors: {polls_errors}");
    close(volume, one, other).await;
}

/// Deletion must not wait for a checkpoint that itself waits for space.
#[virtual_time]
#[test]
async fn delete_frees_space_before_checkpoint() {
    let volume = Volume::new().await;
    let before = volume.mount().await;
    let dir = before.dir(ROOT, "dir").await;
    before.file(dir, "large", &vec![1; MIB]).await;
    let mut files = Vec::new();
    for number in 0..64 {
        files.push(before.file(ROOT, &format!("f{number}"), b"").await);
    }
    before.fs.close().await.unwrap();

    let (m, disk) = volume.mount_faulty(0, Semaphore::MAX_PERMITS).await;
    disk.full.store(true, Ordering::SeqCst);
    // Change every second inode, so that the checkpoint cannot merge their writes.
    for ino in files.iter().step_by(2) {
        let mode = SetAttributes { mode: Some(0o600), ..SetAttributes::default() };
        m.fs.setattr(*ino, mode).await.unwrap();
    }
    let mut discards_started = disk.discards_started.subscribe();
    m.fs.unlink(dir, b"large").await.unwrap();
    m.fs.rmdir(ROOT, b"dir").await.unwrap();
    let freed = timeout(Duration::from_secs(10), discards_started.changed());
    freed.await.expect("the deleted file was not freed").unwrap();
    disk.full.store(false, Ordering::SeqCst);
    m.fs.close().await.unwrap();
    volume.check().await;
}

/// Empty files take space too, and must not use up the reserve that deletion needs.
#[virtual_time]
#[test]
async fn full_disk_limits_creates() {
    let volume = Volume::new().await;
    let (m, disk) = volume.mount_faulty(0, Semaphore::MAX_PERMITS).await;
    disk.full.store(true, Ordering::SeqCst);
    let mut made = 0;
    let result = loop {
        let name = format!("f{made}");
        match m.fs.create(ROOT, name.as_bytes(), 0o644, ME).await {
            Ok(entry) => m.fs.release(entry.attributes.ino),
            Err(error) => break error,
        }
        made += 1;
        assert!(made <= 1000, "creates are not limited");
    };
    assert_eq!(result.errno(), ENOSPC);
    assert!(made > 900, "only {made} names");
    for number in 0..made {
        m.fs.unlink(ROOT, format!("f{number}").as_bytes()).await.unwrap();
    }
    m.fs.sync().await.unwrap();
    disk.full.store(false, Ordering::SeqCst);
    m.file(ROOT, "after", b"all").await;
    m.fs.close().await.unwrap();
    volume.check().await;
}

#[virtual_time]
#[test]
async fn checkpoint_waits_for_a_flush_without_space() {
    let volume = Volume::new().await;
    let (writer, disk) = volume.mount_faulty(0, Semaphore::MAX_PERMITS).await;
    let reader = volume.mount().await;
    writer.dir(ROOT, "first").await;
    disk.rejects_flushes.store(true, Ordering::SeqCst);
    let make_room = async {
        disk.rejected_flushes.subscribe().wait_for(|count| *count > 0).await.unwrap();
        disk.rejects_flushes.store(false, Ordering::SeqCst);
    };
    // The other mount needs the root's lock, and so a checkpoint.
    tokio::join!(reader.dir(ROOT, "second"), make_room);
    assert_eq!(writer.names(ROOT).await, ["first", "second"]);
}

/// A kernel in which the first pages of a file are dirty.
struct DirtyPages {
    fs: Weak<Fs>,
    ino: InodeNo,
    dirty: AtomicU64,
    refused: AtomicU64,
}

#[async_trait::async_trait]
impl KernelCache for DirtyPages {
    async fn drop_pages(&self, ino: InodeNo, _: CurrentSize<'_>) {
        let Some(fs) = self.fs.upgrade().filter(|_| ino == self.ino) else { return };
        for page in 0..self.dirty.swap(0, Ordering::SeqCst) {
            let written = fs.write_mapped(ino, page * PAGE, vec![1; PAGE as usize].into()).await;
            self.refused.fetch_add(written.is_err().into(), Ordering::SeqCst);
        }
    }

    async fn drop_names(&self, _: InodeNo) {}

    async fn drop_all(&self) {}
}

#[virtual_time]
#[test]
async fn invalidation_asks_for_space_for_few_of_its_mapped_pages() {
    for (pages, uses_loans) in [(1000, false), (10_000, false), (10_000, true)] {
        let volume = Volume::on(MemoryDisk::with_capacity(40 << 20)).await;
        let (m, disk) = volume.mount_faulty(8 << 20, Semaphore::MAX_PERMITS).await;
        let other =
            if uses_loans { volume.mount().await } else { volume.mount_without_loans().await };
        let ino = m.file(ROOT, "sparse", b"").await;
        let size = SetAttributes { size: Some(pages * PAGE), ..SetAttributes::default() };
        m.fs.setattr(ino, size).await.unwrap();
        m.fs.open_mapped(ino).await.unwrap();
        let mut files = 0;
        while fill(&m, files).await.is_ok() {
            files += 1;
        }
        m.fs.sync().await.unwrap();
        let fs = Arc::downgrade(&m.fs);
        let kernel = Arc::new(DirtyPages { fs, ino, dirty: pages.into(), refused: 0.into() });
        m.fs.attach_kernel(kernel.clone());
        // This makes the kernel a holder of the file's pages.
        m.fs.read(ino, 0, PAGE).await.unwrap();
        let before = *disk.space_requests.borrow();
        other.find(ROOT, "sparse").await.unwrap();
        let requests = *disk.space_requests.borrow() - before;
        assert!(kernel.refused.load(Ordering::SeqCst) > pages / 2);
        assert!(requests < 100, "{requests} requests for {pages} pages");
    }
}
