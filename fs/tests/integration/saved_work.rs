//! What becomes of files that a program has closed and not synced.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use fs::{Config, InodeNo, Keeper, RenameMode, SetAttributes, UnsavedFile, layout::geometry};
use lockservice::{Locks as _, Mode};
use parking_lot::Mutex;
use world::testing::virtual_time;

use crate::common::{ME, Mount, ROOT, Rng, Volume};

const SECOND: Duration = Duration::from_secs(1);

fn content(number: usize, size: usize) -> Vec<u8> {
    (0..size).map(|at| (at / 1000 + number) as u8 | 1).collect()
}

async fn write_files(mount: &Mount, dir: InodeNo, sizes: &[usize]) {
    for (number, size) in sizes.iter().enumerate() {
        mount.file(dir, &number.to_string(), &content(number, *size)).await;
    }
}

async fn assert_files(mount: &Mount, dir: InodeNo, sizes: &[usize]) {
    for (number, size) in sizes.iter().enumerate() {
        let file = mount.find(dir, &number.to_string()).await.expect("the file exists");
        let read = mount.content(file.attributes.ino).await;
        assert!(read == content(number, *size), "file {number}: {} of {size} bytes", read.len());
    }
}

/// Kills `mount` and cuts the power. Returns a new mount.
async fn crash(volume: &Volume, mount: &Mount) -> Mount {
    mount.clerk.abandon();
    volume.disk.crash(1);
    let next = volume.mount().await;
    volume.locks.kill(mount.clerk.session()).await.unwrap();
    next
}

#[virtual_time]
#[test]
async fn idle_mount_has_saved_its_files_within_two_seconds() {
    let sets = [vec![100], vec![100_000, 3 << 20, 0, 1], vec![5000; 300]];
    for (sizes, phase) in sets.iter().flat_map(|it| [1, 499, 999].map(|phase| (it, phase))) {
        let volume = Volume::new().await;
        let mount = volume.mount().await;
        let clock = &volume.world.clock;
        clock.sleep(Duration::from_millis(phase)).await;
        write_files(&mount, ROOT, sizes).await;
        clock.sleep(3 * SECOND / 2).await;
        assert_files(&crash(&volume, &mount).await, ROOT, sizes).await;
    }
}

#[virtual_time]
#[test]
async fn small_save_takes_one_write_and_a_busy_mount_none() {
    let volume = Volume::new().await;
    let mount = volume.mount().await;
    let clock = &volume.world.clock;
    mount.fs.fsync(mount.file(ROOT, "first", b"text").await).await.unwrap();
    let before = mount.disk.traffic();
    for number in 0..4 {
        mount.file(ROOT, &number.to_string(), &[1; 100_000]).await;
        clock.sleep(SECOND / 2).await;
    }
    assert_eq!(mount.disk.traffic().writes, before.writes);
    clock.sleep(SECOND).await;
    let after = mount.disk.traffic();
    assert_eq!((after.writes - before.writes, after.flushes - before.flushes), (1, 0));
}

#[virtual_time]
#[test]
async fn small_files_do_not_wait_for_a_large_one() {
    let volume = Volume::new().await;
    let (mount, disk) = volume.mount_faulty_with(Config::default()).await;
    mount.fs.fsync(mount.file(ROOT, "first", b"text").await).await.unwrap();
    let stall = disk.chains.write().await;
    mount.file(ROOT, "large", &vec![1; 3 << 20]).await;
    volume.world.clock.sleep(2 * SECOND).await;
    assert!(*disk.stalled_requests.borrow() > 0);
    write_files(&mount, ROOT, &[5000]).await;
    volume.world.clock.sleep(3 * SECOND / 2).await;
    assert_files(&crash(&volume, &mount).await, ROOT, &[5000]).await;
    drop(stall);
}

#[virtual_time]
#[test]
async fn idle_mount_holds_no_lock_that_a_snapshot_needs() {
    let volume = Volume::new().await;
    let mount = volume.mount().await;
    let clock = &volume.world.clock;
    let locks = [geometry::LOCK_BARRIER, geometry::LOCK_BEFORE_BARRIER, geometry::LOCK_UNCHANGED];
    let held = || locks.map(|name| mount.clerk.held(name, Mode::Shared).is_some());
    for name in ["one", "two"] {
        mount.file(ROOT, name, b"text").await;
        clock.sleep(9 * SECOND).await;
        assert_eq!(held(), [true; 3]);
        clock.sleep(3 * SECOND).await;
        assert_eq!((held(), mount.fs.stats().dirty_metadata), ([false; 3], 0));
    }
}

#[virtual_time]
#[test]
async fn renamed_directory_has_its_closed_files() {
    for seed in 0..24 {
        let volume = Volume::new().await;
        let mut rng = Rng::new(seed);
        let mount = volume.mount().await;
        let other = volume.mount().await;
        let count = if seed == 0 { 8000 } else { [1, 5, 300][rng.below(3) as usize] };
        let largest = if count > 5 { 9000 } else { 5 << 20 };
        let sizes = Vec::from_iter((0..count).map(|_| 1 + rng.below(largest) as usize));
        let attempt = mount.dir(ROOT, "attempt").await;
        let spare = mount.dir(ROOT, "spare").await;
        let part = mount.dir(attempt, "part").await;
        write_files(&mount, part, &sizes).await;
        // A reader keeps one of the files open.
        let first = mount.find(part, "0").await.unwrap().attributes.ino;
        mount.fs.open(first, false).await.unwrap();
        if seed % 2 == 0 {
            mount.fs.sync_metadata().await.unwrap();
        }
        let (from, to, mode): (&[u8], &[u8], _) = match rng.below(2) {
            0 => (b"attempt", b"task", RenameMode::Replace),
            _ => (b"spare", b"attempt", RenameMode::Exchange),
        };
        mount.fs.rename(ROOT, from, ROOT, to, mode).await.unwrap();
        match rng.below(2) {
            0 => mount.fs.fsyncdir(ROOT).await.unwrap(),
            _ => other
                .fs
                .rename(attempt, b"part", spare, b"part", RenameMode::Replace)
                .await
                .unwrap(),
        }
        other.fs.close().await.unwrap();
        let next = crash(&volume, &mount).await;
        assert_files(&next, part, &sizes).await;
        next.fs.close().await.unwrap();
        volume.check().await;
    }
}

#[virtual_time]
#[test]
async fn renamed_directory_does_not_wait_for_a_file_that_is_being_written() {
    let volume = Volume::new().await;
    let mount = volume.mount().await;
    let open = mount.file(ROOT, "open", b"").await;
    mount.fs.open(open, false).await.unwrap();
    mount.fs.write(open, 0, vec![1; 1 << 20].into()).await.unwrap();
    mount.dir(ROOT, "old").await;
    mount.fs.rename(ROOT, b"old", ROOT, b"new", RenameMode::Replace).await.unwrap();
    mount.fs.fsyncdir(ROOT).await.unwrap();
    assert!(mount.fs.stats().dirty_bytes >= 1 << 20);
}

/// A mount gets the locks of others' files with a long removal, and with a segment of inodes.
#[virtual_time]
#[test]
async fn idle_mount_has_no_exclusive_lock_of_a_file_that_it_has_not_changed() {
    for removes in [true, false] {
        let volume = Volume::new().await;
        let creator = volume.mount().await;
        let mine = creator.dir(ROOT, "mine").await;
        let theirs = creator.dir(ROOT, "theirs").await;
        let mut files = vec![ROOT, theirs];
        for number in 0..2000 {
            creator.file(mine, &number.to_string(), b"").await;
            if number % 20 == 0 {
                files.push(creator.file(theirs, &number.to_string(), b"").await);
            }
        }
        let mount = volume.mount().await;
        mount.fs.set_outage_timeout(900 * SECOND);
        if removes {
            for number in 0..2000 {
                mount.fs.unlink(mine, number.to_string().as_bytes()).await.unwrap();
            }
        } else {
            creator.fs.close().await.unwrap();
            mount.file(mine, "new", b"text").await;
        }
        let is_exclusive = |ino: &&InodeNo| mount.clerk.held(ino.lock(), Mode::Exclusive).is_some();
        assert!(files.iter().filter(is_exclusive).count() > 10);
        volume.world.clock.sleep(5 * SECOND / 2).await;
        assert_eq!(files.iter().filter(is_exclusive).count(), 0, "removes: {removes}");
    }
}

#[virtual_time]
#[test]
async fn changed_directory_is_given_back_unless_it_is_in_use() {
    let volume = Volume::new().await;
    let creator = volume.mount().await;
    let mount = volume.mount().await;
    let dir = creator.dir(ROOT, "dir").await;
    mount.fs.set_outage_timeout(900 * SECOND);
    let mut are_exclusive = Vec::new();
    for (number, pause) in [3, 3, 3, 12, 12].into_iter().enumerate() {
        mount.file(dir, &number.to_string(), b"text").await;
        volume.world.clock.sleep(pause * SECOND).await;
        are_exclusive.push(mount.clerk.held(dir.lock(), Mode::Exclusive).is_some());
    }
    assert_eq!(are_exclusive, [false, true, true, false, false]);
}

#[derive(Default)]
struct Copies(Mutex<Vec<UnsavedFile>>);

impl Keeper for Copies {
    fn keep(&self, file: UnsavedFile) {
        self.0.lock().push(file);
    }

    fn keep_late_pages(&self, pages: UnsavedFile) {
        self.keep(pages);
    }
}

impl Copies {
    fn of(mount: &Mount) -> Arc<Self> {
        let copies = Arc::new(Self::default());
        mount.fs.attach_keeper(copies.clone());
        copies
    }

    /// Applies the copy of `ino`, if there is one, to what the volume has of that file.
    fn restore(&self, ino: InodeNo, mut bytes: Vec<u8>) -> Vec<u8> {
        for copy in self.0.lock().iter().filter(|copy| copy.ino == ino) {
            if copy.is_whole {
                bytes.clear();
            }
            bytes.truncate(copy.least_size as usize);
            bytes.resize(copy.size as usize, 0);
            copy.ranges().iter().for_each(|it| bytes[it.start as usize..it.end as usize].fill(0));
            for (at, piece) in &copy.pieces {
                bytes[*at as usize..][..piece.len()].copy_from_slice(piece);
            }
        }
        bytes
    }
}

/// The cache is smaller than the file, and drops pages that are written back and not committed.
#[virtual_time]
#[test]
async fn volume_and_kept_copy_together_have_every_write() {
    let mut kinds = [0; 2];
    for seed in 0..60 {
        let volume = Volume::new().await;
        let mut rng = Rng::new(seed);
        let mount = volume.mount_with(Config { cache_bytes: 1 << 20, ..Config::default() }).await;
        let copies = Copies::of(&mount);
        let ino = mount.file(ROOT, "file", b"").await;
        mount.fs.fsync(ino).await.unwrap();
        let mut expected = Vec::new();
        let limit = [50_000, 3 << 20][seed as usize % 2];
        for step in 0..=rng.below(40) as usize {
            let at = rng.below(limit) as usize;
            match rng.below(12) {
                0 => mount.fs.fsync(ino).await.unwrap(),
                1 => mount.fs.write_back(ino).await.unwrap(),
                2 => {
                    let size = SetAttributes { size: Some(at as u64), ..SetAttributes::default() };
                    mount.fs.setattr(ino, size).await.unwrap();
                    expected.resize(at, 0);
                }
                _ => {}
            }
            let at = at + rng.below(limit / 10) as usize;
            let bytes = content(step, 1 + rng.below(limit / 10) as usize);
            mount.fs.write(ino, at as u64, bytes.clone().into()).await.unwrap();
            expected.resize(expected.len().max(at + bytes.len()), 0);
            expected[at..][..bytes.len()].copy_from_slice(&bytes);
        }
        mount.fs.give_up("the test");
        let next = crash(&volume, &mount).await;
        assert!(copies.restore(ino, next.content(ino).await) == expected, "seed {seed}");
        for copy in copies.0.lock().iter() {
            // A large file can displace its directory.
            let name = copy.name.is_some() || limit < 1 << 20;
            assert_eq!((copy.uid, &copy.name), (ME.uid, &name.then(|| (ROOT, b"file".to_vec()))));
            kinds[usize::from(copy.is_whole)] += 1;
        }
    }
    assert!(kinds.iter().all(|count| *count > 10), "{kinds:?}");
}

#[virtual_time]
#[test]
async fn unmount_waits_up_to_the_limit_for_outages_and_then_keeps_the_files() {
    for outage in [800, 1000] {
        let volume = Volume::new().await;
        let (mount, disk) = volume.mount_faulty_with(Config::default()).await;
        mount.fs.set_outage_timeout(900 * SECOND);
        let copies = Copies::of(&mount);
        let stall = disk.chains.write().await;
        let ino = mount.file(ROOT, "0", &content(0, 1 << 20)).await;
        let end_outage = async {
            volume.world.clock.sleep(outage * SECOND).await;
            drop(stall);
        };
        let (closed, ()) = tokio::join!(mount.fs.close(), end_outage);
        assert_eq!((closed.is_ok(), copies.0.lock().is_empty()), (outage < 900, outage < 900));
        match closed {
            Ok(()) => assert_files(&volume.mount().await, ROOT, &[1 << 20]).await,
            Err(_) => assert!(copies.restore(ino, Vec::new()) == content(0, 1 << 20)),
        }
    }
}

#[virtual_time]
#[test]
async fn file_that_a_full_volume_refuses_is_kept_when_its_lock_moves() {
    let volume = Volume::new().await;
    let (mount, disk) = volume.mount_faulty(0, 1 << 20).await;
    let copies = Copies::of(&mount);
    disk.rejects_data.store(true, Ordering::SeqCst);
    let ino = mount.file(ROOT, "file", &content(0, 1 << 20)).await;
    mount.fs.release_locks(&[ino]).await.unwrap();
    assert!(copies.restore(ino, Vec::new()) == content(0, 1 << 20));
}
