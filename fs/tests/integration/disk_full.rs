//! Full disks: told at write, survived, and over as soon as something is deleted.

use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::common::{ME, Mount, ROOT, Volume, close, errno};
use blockstore::{Durability, Fence, Offset, VirtualDisk, memory::MemoryDisk};
use bytes::Bytes;
use fs::{Error, InodeNo, SetAttributes};
use tokio::sync::Semaphore;

const MIB: usize = 1 << 20;
const ENOSPC: i32 = 28;

/// A file of 1 MiB, if there is space for it.
async fn fill(m: &Mount, number: u32) -> Result<InodeNo, Error> {
    let name = format!("f{number}");
    let entry = m.fs.create(ROOT, name.as_bytes(), 0o644, ME).await.unwrap();
    let ino = entry.attributes.ino;
    let written = m.fs.write(ino, 0, Bytes::from(vec![number as u8; MIB])).await;
    m.fs.release(ino);
    written.map(|()| ino)
}

/// Tries until it succeeds; freeing takes a moment.
async fn soon<T, F: Future<Output = Result<T, Error>>>(mut attempt: impl FnMut() -> F) -> T {
    for _ in 0..500 {
        match attempt().await {
            Ok(done) => return done,
            Err(error) => assert_eq!(error.errno(), ENOSPC, "{error}"),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    panic!("there is still no space");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_is_told_at_write_and_never_later_and_deleting_makes_room() {
    let volume = Volume::on(MemoryDisk::with_capacity(40 << 20)).await;
    let (m, _) = volume.mount_odd(8 << 20, Semaphore::MAX_PERMITS).await;
    let mut files = Vec::new();
    let full = loop {
        match fill(&m, files.len() as u32).await {
            Ok(ino) => files.push(ino),
            Err(error) => break error,
        }
        // Some are written back as they come, some wait.
        if files.len().is_multiple_of(3) {
            m.fs.fsync(files[files.len() - 1]).await.unwrap();
        }
        assert!(files.len() < 40, "more than the disk holds");
    };
    assert_eq!(full.errno(), ENOSPC);
    assert!(files.len() > 25, "only {} MiB of 31 were taken", files.len());
    // What was taken is taken for good, also what had not been written back yet.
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
    soon(|| m.fs.write(ino, 0, Bytes::from(vec![7; 10 * MIB]))).await;
    m.fs.fsync(ino).await.unwrap();
    assert!(m.content(ino).await == vec![7; 10 * MIB]);
    m.fs.close().await.unwrap();
    volume.check().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_is_told_at_a_write_into_a_hole_too() {
    let volume = Volume::on(MemoryDisk::with_capacity(40 << 20)).await;
    let (m, _) = volume.mount_odd(8 << 20, Semaphore::MAX_PERMITS).await;
    // Two pages give it a run of many MiB that is nearly all hole.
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_that_others_filled_to_the_last_page_ends_no_mount() {
    let volume = Volume::on(MemoryDisk::with_capacity(16 << 20)).await;
    let m = volume.mount().await;
    let ino = m.file(ROOT, "f", b"before").await;
    m.fs.fsync(ino).await.unwrap();
    // Far behind everything that the file system uses.
    let (stranger, far) = (volume.disk.open(Fence(u64::MAX)), 1 << 62);
    let mut pages = 0;
    let junk = || vec![Bytes::from(vec![1; 4096])];
    while stranger.write(Offset(far + pages * 4096), junk(), Durability::Now).await.is_ok() {
        pages += 1;
    }
    let refused = m.fs.write(ino, 0, Bytes::from(vec![2; 3 * MIB])).await;
    // More than was asked for when there still was space.
    assert_eq!(errno(refused), ENOSPC);
    assert_eq!(m.content(ino).await, b"before");
    // More names than the rest of the log's last page takes.
    for number in 0..200 {
        let name = format!("a long name for a file, number {number}");
        let made = m.fs.create(ROOT, name.as_bytes(), 0o644, ME).await.unwrap();
        m.fs.release(made.attributes.ino);
    }
    assert_eq!(errno(m.fs.fsync(ino).await), ENOSPC);
    assert_eq!(m.names(ROOT).await.len(), 201);
    stranger.discard(Offset(far), pages * 4096).await.unwrap();
    stranger.flush().await.unwrap();
    soon(|| m.fs.fsync(ino)).await;
    m.fs.write(ino, 0, Bytes::from_static(b"behind")).await.unwrap();
    let other = volume.mount().await;
    assert_eq!(other.content(ino).await, b"behind");
    assert_eq!(other.names(ROOT).await.len(), 201);
    other.fs.close().await.unwrap();
    m.fs.close().await.unwrap();
    volume.check().await;
}

/// What one mount would have taken in for both, the disk would have refused when it was written back.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_mounts_that_fill_a_disk_at_one_time_lose_nothing_that_either_took() {
    let volume = Volume::on(MemoryDisk::with_capacity(48 << 20)).await;
    // What is kept of so small a disk is not enough for the logs and the metadata of two.
    let (one, _) = volume.mount_odd(4 << 20, Semaphore::MAX_PERMITS).await;
    let (two, _) = volume.mount_odd(4 << 20, Semaphore::MAX_PERMITS).await;
    let mut files = [Vec::new(), Vec::new()];
    let mut full = [false, false];
    let dirs = [one.dir(ROOT, "one").await, two.dir(ROOT, "two").await];
    let mut round = 0;
    while full != [true, true] {
        // One mount may be refused a round before the other, and then makes another file.
        round += 1;
        for (who, m) in [&one, &two].into_iter().enumerate() {
            let number = files[who].len() as u8;
            let name = format!("f{round}");
            let made = m.fs.create(dirs[who], name.as_bytes(), 0o644, ME).await.unwrap();
            let ino = made.attributes.ino;
            match m.fs.write(ino, 0, Bytes::from(vec![number; MIB])).await {
                Ok(()) => files[who].push(ino),
                Err(error) => {
                    assert_eq!(error.errno(), ENOSPC, "{error}");
                    full[who] = true;
                }
            }
            m.fs.release(ino);
        }
        assert!(files[0].len() + files[1].len() <= 48, "more than the disk holds");
    }
    let taken = files[0].len() + files[1].len();
    assert!(taken > 30, "only {taken} of some 39 MiB were taken");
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sync_of_everything_says_that_a_file_could_not_be_written() {
    let volume = Volume::new().await;
    let (m, disk) = volume.mount_odd(0, Semaphore::MAX_PERMITS).await;
    let ino = m.file(ROOT, "f", b"first").await;
    disk.refuses.store(true, Ordering::SeqCst);
    assert_eq!(errno(m.fs.sync().await), ENOSPC);
    disk.refuses.store(false, Ordering::SeqCst);
    m.fs.sync().await.unwrap();
    assert_eq!(errno(m.fs.fsync(ino).await), ENOSPC, "its own error is told by the file");
    m.fs.fsync(ino).await.unwrap();
    m.fs.close().await.unwrap();
    volume.check().await;
}

/// Somebody else filled the disks of the block servers after the data was taken in; its owner may hear of it meanwhile, over
/// and over.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_finds_no_space_when_another_mount_wants_it_is_written_when_there_is_some() {
    for told in [false, true] {
        wait_for_space(told).await;
    }
}

async fn wait_for_space(told: bool) {
    let volume = Volume::new().await;
    let (one, disk) = volume.mount_odd(0, Semaphore::MAX_PERMITS).await;
    let other = volume.mount().await;
    let ino = one.file(ROOT, "f", b"first").await;
    one.fs.fsync(ino).await.unwrap();
    one.fs.write(ino, 0, Bytes::from_static(b"later")).await.unwrap();
    disk.refuses.store(true, Ordering::SeqCst);
    let room = async {
        tokio::time::sleep(Duration::from_millis(700)).await;
        disk.refuses.store(false, Ordering::SeqCst);
    };
    let fs = one.fs.clone();
    let hears = tokio::spawn(async move {
        let mut errors = 0;
        while told && errors < 1000 {
            errors += u32::from(fs.told(ino).is_err());
            tokio::task::yield_now().await;
        }
    });
    let (found, ()) = tokio::join!(other.content(ino), room);
    hears.abort();
    assert_eq!(found, b"later", "told: {told}");
    close(volume, one, other).await;
}

/// Much metadata waited for space, deleting waited for that metadata, and so nothing made room.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_deleted_makes_room_when_much_metadata_is_not_in_place() {
    let volume = Volume::new().await;
    let before = volume.mount().await;
    let dir = before.dir(ROOT, "dir").await;
    before.file(dir, "large", &vec![1; MIB]).await;
    let mut files = Vec::new();
    for number in 0..64 {
        files.push(before.file(ROOT, &format!("f{number}"), b"").await);
    }
    before.fs.close().await.unwrap();

    let (m, disk) = volume.mount_odd(0, Semaphore::MAX_PERMITS).await;
    disk.full.store(true, Ordering::SeqCst);
    // Every second one, so that no two of them are one write.
    for ino in files.iter().step_by(2) {
        let mode = SetAttributes { mode: Some(0o600), ..SetAttributes::default() };
        m.fs.setattr(*ino, mode).await.unwrap();
    }
    let mut begun = disk.begun.subscribe();
    m.fs.unlink(dir, b"large").await.unwrap();
    m.fs.rmdir(ROOT, b"dir").await.unwrap();
    let freed = tokio::time::timeout(Duration::from_secs(10), begun.changed());
    freed.await.expect("what was deleted is not freed").unwrap();
    disk.full.store(false, Ordering::SeqCst);
    m.fs.close().await.unwrap();
    volume.check().await;
}

/// Empty files take space, too: what is kept back for deleting must not go into them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn on_a_full_disk_a_thousand_names_are_made_and_then_no_more() {
    let volume = Volume::new().await;
    let (m, disk) = volume.mount_odd(0, Semaphore::MAX_PERMITS).await;
    disk.full.store(true, Ordering::SeqCst);
    let mut made = 0;
    let refused = loop {
        let name = format!("f{made}");
        match m.fs.create(ROOT, name.as_bytes(), 0o644, ME).await {
            Ok(entry) => m.fs.release(entry.attributes.ino),
            Err(error) => break error,
        }
        made += 1;
        assert!(made <= 1000, "there is no end");
    };
    assert_eq!(refused.errno(), ENOSPC);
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
