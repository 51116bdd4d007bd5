//! Reads of another mount's fresh changes through loans, in simulated time.

use std::{sync::Arc, time::Duration};

use blockstore::testing::MemoryDisk;
use bytes::Bytes;
use fs::{Config, Error, InodeNo, RenameMode, XattrMode};
use lockservice::{
    Locks, Mode,
    advisory::{ByteRange, LockOutcome, LockOwner, LockRequest, WaitMode},
    relay::MAX_REPLY_LIFETIME,
    testing::LocalLocks,
};
use world::{World, testing::seeded, testing::simulate};

use crate::common::{ME, Mount, ROOT, RecordingKernel, SlowPages, Volume, close};

/// Two mounts whose relay streams are open, and which write nothing in the background.
async fn lender_and_borrower(world: &World) -> (Volume, Mount, Mount) {
    let hour = Duration::from_secs(3600);
    let config = Config {
        log_push_after: hour,
        data_push_after: hour,
        saves_when_idle: false,
        ..Config::default()
    };
    let volume = Volume::in_world(world.clone(), MemoryDisk::new()).await;
    let (a, b) = (volume.mount_with(config.clone()).await, volume.mount_with(config).await);
    world.clock.sleep(Duration::from_millis(50)).await;
    (volume, a, b)
}

/// A kernel cache that makes the handover of a directory take time.
struct SlowKernel(World, Duration);

#[async_trait::async_trait]
impl fs::KernelCache for SlowKernel {
    async fn drop_pages(&self, _: InodeNo, _: fs::CurrentSize<'_>) {}
    async fn drop_names(&self, _: InodeNo) {
        self.0.clock.sleep(self.1).await;
    }
    async fn drop_all(&self) {}
}

fn holds(mount: &Mount, ino: InodeNo) -> bool {
    mount.clerk.held(ino.lock(), Mode::Shared).is_some()
}

#[test]
fn fresh_changes_are_read_without_a_disk_write() {
    simulate(|world| async move {
        let (volume, a, b) = lender_and_borrower(&world).await;
        let dir = a.dir(ROOT, "dir").await;
        a.file(dir, "first", b"takes the segments").await;
        let writes = a.disk.traffic().writes;
        for number in 0..300 {
            let (name, content) = (format!("file-{number}"), format!("content {number}"));
            assert!(b.find(dir, &name).await.is_none());
            let ino = a.file(dir, &name, content.as_bytes()).await;
            a.fs.setxattr(ino, b"user.a", b"b", XattrMode::Create, ME).await.unwrap();
            assert_eq!(b.find(dir, &name).await.unwrap().attributes.size, content.len() as u64);
            assert_eq!(b.content(ino).await, content.as_bytes());
            assert_eq!(b.fs.getxattr(ino, b"user.a").await.unwrap(), "b");
            a.fs.append(ino, Bytes::from_static(b"!")).await.unwrap();
            assert_eq!(b.content(ino).await, format!("{content}!").as_bytes());
        }
        assert_eq!(b.names(dir).await.len(), 301);
        assert_eq!(a.disk.traffic().writes, writes);
        assert!(!holds(&b, dir));
        close(volume, a, b).await;
    });
}

#[test]
fn listing_borrows_many_inodes_at_once() {
    simulate(|world| async move {
        let (volume, a, b) = lender_and_borrower(&world).await;
        let dir = a.dir(ROOT, "dir").await;
        for number in 0..500 {
            a.file(dir, &format!("file-{number}"), b"x").await;
        }
        let (messages, revocations) = (b.clerk.messages(), a.fs.stats().revocations);
        let entries = b.fs.readdir(dir, 2, 1000, true).await.unwrap();
        assert_eq!(
            entries.iter().filter_map(|it| it.entry).map(|it| it.attributes.size).sum::<u64>(),
            500
        );
        assert!(b.clerk.messages() - messages <= 3);
        assert_eq!(a.fs.stats().revocations, revocations);
        close(volume, a, b).await;
    });
}

#[test]
fn scan_by_name_borrows_a_whole_directory() {
    (1..=4).for_each(scan_by_name);
}

fn scan_by_name(seed: u64) {
    simulate(|world| async move {
        let (volume, a, b) = lender_and_borrower(&seeded(world, seed)).await;
        let dir = a.dir(ROOT, "dir").await;
        let names = Vec::from_iter((0..2600).map(|number| format!("file-{number}")));
        for name in &names {
            a.file(dir, name, b"x").await;
        }
        let revocations = a.fs.stats().revocations;
        for name in &names {
            assert!(b.find(dir, name).await.is_some());
        }
        assert_eq!(a.fs.stats().revocations, revocations);
        close(volume, a, b).await;
    });
}

#[test]
fn change_waits_for_the_borrowers_kernel() {
    simulate(|world| async move {
        let (volume, a, b) = lender_and_borrower(&world).await;
        let kernel = Arc::new(RecordingKernel::default());
        b.fs.attach_kernel(Arc::clone(&kernel) as _);
        let ino = a.file(ROOT, "file", b"old").await;
        let entry = b.find(ROOT, "file").await.unwrap();
        assert!(entry.valid_until <= volume.world.clock.now() + MAX_REPLY_LIFETIME);
        a.fs.write(ino, 0, Bytes::from_static(b"new")).await.unwrap();
        assert_eq!(*kernel.0.lock(), [(ino, "pages")]);
        close(volume, a, b).await;
    });
}

#[test]
fn unchanged_file_moves_to_a_shared_lock() {
    simulate(|world| async move {
        let (volume, a, b) = lender_and_borrower(&world).await;
        let ino = a.file(ROOT, "file", b"content").await;
        b.content(ino).await;
        world.clock.sleep(2 * MAX_REPLY_LIFETIME).await;
        assert_eq!(b.content(ino).await, b"content");
        assert!(holds(&b, ino));
        close(volume, a, b).await;
    });
}

#[test]
fn file_opened_under_a_loan_outlives_its_name() {
    simulate(|world| async move {
        let (volume, a, b) = lender_and_borrower(&world).await;
        let ino = a.file(ROOT, "file", b"content").await;
        b.fs.open(ino, false).await.unwrap();
        assert!(!holds(&b, ino));
        a.fs.unlink(ROOT, b"file").await.unwrap();
        world.clock.sleep(Duration::from_secs(5)).await;
        assert_eq!(b.content(ino).await, b"content");
        b.fs.release(ino);
        close(volume, a, b).await;
    });
}

#[test]
fn unlinked_file_is_kept_for_a_silent_borrower() {
    simulate(|world| async move {
        let (volume, a, b) = lender_and_borrower(&world).await;
        let ino = a.file(ROOT, "file", b"content").await;
        b.fs.open(ino, false).await.unwrap();
        assert!(!holds(&b, ino));
        b.clerk.abandon();
        a.fs.unlink(ROOT, b"file").await.unwrap();
        world.clock.sleep(Duration::from_secs(5)).await;
        assert_eq!(a.content(ino).await, b"content");
        volume.locks.kill(b.clerk.session()).await.unwrap();
        world.clock.sleep(Duration::from_secs(60)).await;
        assert_eq!(a.fs.read(ino, 0, 100).await, Err(Error::Stale));
    });
}

#[test]
fn advisory_lock_excludes_a_borrower() {
    simulate(|world| async move {
        let (volume, a, b) = lender_and_borrower(&world).await;
        let ino = a.file(ROOT, "file", b"").await;
        a.fs.open(ino, false).await.unwrap();
        b.fs.open(ino, false).await.unwrap();
        let (by, stretch, mode) = (LockOwner(1), ByteRange::WHOLE, Some(Mode::Exclusive));
        let request = LockRequest { file: ino.0, by, process: 1, stretch, mode };
        for (mount, is_granted) in [(&a, true), (&b, false)] {
            let outcome =
                mount.fs.advisory_lock(request, WaitMode::Try, std::future::pending()).await;
            assert_eq!(outcome.unwrap() == LockOutcome::Done, is_granted);
        }
        close(volume, a, b).await;
    });
}

#[test]
fn fsync_keeps_the_data_of_a_borrowed_file() {
    simulate(|world| async move {
        let (volume, a, b) = lender_and_borrower(&world).await;
        let ino = a.file(ROOT, "file", &[1; 5000]).await;
        a.fs.sync().await.unwrap();
        a.fs.write(ino, 0, Bytes::from_static(&[2; 5000])).await.unwrap();
        assert!(b.content(ino).await == [2; 5000] && !holds(&b, ino));
        b.fs.fsync(ino).await.unwrap();
        volume.locks.kill(a.clerk.session()).await.unwrap();
        assert_eq!(volume.mount().await.content(ino).await, [2; 5000]);
    });
}

#[test]
fn fsync_keeps_a_path_that_the_lender_renamed() {
    simulate(|world| async move {
        let (volume, a, b) = lender_and_borrower(&world).await;
        let dir = a.dir(ROOT, "old").await;
        let inner = a.dir(dir, "inner").await;
        let file = b.file(inner, "file", b"content").await;
        a.fs.rename(ROOT, b"old", ROOT, b"new", RenameMode::Replace).await.unwrap();
        assert!(b.find(ROOT, "new").await.is_some() && !holds(&b, ROOT));
        b.fs.fsync(file).await.unwrap();
        volume.locks.kill(a.clerk.session()).await.unwrap();
        assert_eq!(volume.mount().await.names(ROOT).await, ["new"]);
    });
}

#[test]
fn handle_of_a_lost_file_stays_stale() {
    simulate(|world| async move {
        let (volume, a, b) = lender_and_borrower(&world).await;
        let lost = a.file(ROOT, "lost", b"lost").await;
        b.fs.open(lost, false).await.unwrap();
        volume.locks.kill(a.clerk.session()).await.unwrap();
        world.clock.sleep(Duration::from_secs(2)).await;
        let c = volume.mount().await;
        assert_eq!(c.file(ROOT, "other", b"secret").await, lost);
        assert_eq!(b.fs.read(lost, 0, 100).await, Err(Error::Stale));
        b.fs.release(lost);
        assert_eq!(b.content(lost).await, b"secret");
        close(volume, b, c).await;
    });
}

#[test]
fn mount_without_loans_makes_what_it_reads_durable() {
    simulate(|world| async move {
        let volume = Volume::in_world(world.clone(), MemoryDisk::new()).await;
        let (a, b) = (volume.mount().await, volume.mount_without_loans().await);
        let ino = a.file(ROOT, "file", b"content").await;
        assert_eq!(b.content(ino).await, b"content");
        volume.locks.kill(a.clerk.session()).await.unwrap();
        assert_eq!(volume.mount().await.content(ino).await, b"content");
    });
}

#[test]
fn open_for_writing_moves_the_lock_once() {
    simulate(|world| async move {
        let (volume, a, b) = lender_and_borrower(&world).await;
        let ino = a.file(ROOT, "file", b"content").await;
        let revocations = a.fs.stats().revocations;
        b.fs.getattr(ino).await.unwrap();
        b.fs.check_open_for_write(ino, false).await.unwrap();
        b.fs.write(ino, 0, Bytes::from_static(b"new")).await.unwrap();
        assert_eq!(a.fs.stats().revocations - revocations, 1);
        close(volume, a, b).await;
    });
}

#[test]
fn busy_writers_take_turns() {
    [1, 10].into_iter().for_each(create_in_turns);
}

/// Two mounts fill one directory, on a machine whose every step takes `slowness` times as long.
fn create_in_turns(slowness: u32) {
    simulate(|world| async move {
        const FILES: u64 = 400;
        let (volume, a, b) = lender_and_borrower(&world).await;
        let dir = a.dir(ROOT, "shared").await;
        b.find(ROOT, "shared").await.unwrap();
        for mount in [&a, &b] {
            mount.fs.attach_kernel(Arc::new(SlowKernel(
                world.clone(),
                Duration::from_millis(2) * slowness,
            )));
        }
        let create = async |mount: &Mount, prefix: &str| {
            for number in 0..FILES {
                mount.file(dir, &format!("{prefix}{number}"), b"").await;
                world.clock.sleep(Duration::from_micros(100) * slowness).await;
            }
        };
        tokio::join!(create(&a, "a"), create(&b, "b"));
        let revocations = a.fs.stats().revocations + b.fs.stats().revocations;
        assert!(revocations < FILES / 5, "{revocations} revocations");
        assert_eq!(a.names(dir).await.len() as u64, 2 * FILES);
        close(volume, a, b).await;
    });
}

#[test]
fn fsync_does_not_wait_for_a_former_lender() {
    simulate(|world| async move {
        let (_volume, a, b) = lender_and_borrower(&world).await;
        let own = b.file(ROOT, "own", b"content").await;
        a.file(ROOT, "other", b"").await;
        assert!(b.find(ROOT, "other").await.is_some() && !holds(&b, ROOT));
        world.clock.sleep(Duration::from_secs(5)).await;
        a.clerk.abandon();
        b.fs.fsync(own).await.unwrap();
    });
}

#[test]
fn lender_unmounts_while_a_borrower_has_the_file_open() {
    simulate(|world| async move {
        let (volume, a, b) = lender_and_borrower(&world).await;
        let ino = a.file(ROOT, "file", b"content").await;
        b.fs.open(ino, false).await.unwrap();
        a.fs.close().await.unwrap();
        let c = volume.mount().await;
        c.fs.unlink(ROOT, b"file").await.unwrap();
        world.clock.sleep(Duration::from_secs(5)).await;
        assert_eq!(b.content(ino).await, b"content");
        b.fs.release(ino);
        close(volume, b, c).await;
    });
}

#[test]
fn lender_unmounts_at_any_time_after_a_loan() {
    for millis in (0..2200).step_by(50) {
        simulate(|world| async move {
            let (volume, a, b) = lender_and_borrower(&world).await;
            // The borrower owns the root's segment, so the lender has no open lock for the root.
            b.file(ROOT, "file", b"").await;
            b.fs.attach_kernel(Arc::new(SlowKernel(world.clone(), Duration::from_secs(2))));
            a.dir(ROOT, "dir").await;
            b.find(ROOT, "dir").await.unwrap();
            assert!(a.fs.is_lent(ROOT));
            world.clock.sleep(Duration::from_millis(millis)).await;
            close(volume, a, b).await;
        });
    }
}

#[test]
fn sync_hides_the_names_that_a_dead_lender_lost() {
    simulate(|world| async move {
        let (volume, a, b) = lender_and_borrower(&world).await;
        a.file(ROOT, "lost", b"").await;
        assert!(b.find(ROOT, "lost").await.is_some());
        volume.locks.kill(a.clerk.session()).await.unwrap();
        b.fs.sync_metadata().await.unwrap();
        assert!(b.find(ROOT, "lost").await.is_none());
    });
}

#[test]
fn polling_reader_changes_from_the_lock_to_loans() {
    simulate(|world| async move {
        const RECORDS: u64 = 100;
        let (volume, a, b) = lender_and_borrower(&world).await;
        let ino = a.file(ROOT, "log", b"").await;
        b.fs.attach_kernel(Arc::new(SlowPages(world.clone(), Duration::from_micros(300))));
        b.find(ROOT, "log").await.unwrap();
        b.fs.fsync(ino).await.unwrap();
        let revocations = a.fs.stats().revocations;
        let write = async {
            for _ in 0..RECORDS {
                a.fs.append(ino, Bytes::from_static(b"x")).await.unwrap();
                world.clock.sleep(Duration::from_millis(2)).await;
            }
        };
        let poll = async {
            while b.fs.getattr(ino).await.unwrap().attributes.size < RECORDS {
                world.clock.sleep(Duration::from_micros(100)).await;
            }
        };
        tokio::join!(write, poll);
        let revocations = a.fs.stats().revocations - revocations;
        assert!(revocations < 3, "{revocations} revocations");
        close(volume, a, b).await;
    });
}

/// Cuts one of the two off right after a loan, and lets two leases pass. Returns the other one.
async fn silence_after_a_loan(world: &World, is_lender_silent: bool) -> (Volume, Mount, InodeNo) {
    let mut volume = Volume::in_world(world.clone(), MemoryDisk::new()).await;
    volume.locks = LocalLocks::with_lease(world.clone(), Duration::from_secs(30));
    let (a, b) = (volume.mount().await, volume.mount().await);
    for mount in [&a, &b] {
        mount.fs.set_outage_timeout(Duration::from_secs(900));
        mount.clerk.outlast_outages(Duration::from_secs(900));
    }
    world.clock.sleep(Duration::from_millis(50)).await;
    let own = b.file(ROOT, "own", b"content").await;
    a.dir(ROOT, "other").await;
    assert!(b.find(ROOT, "other").await.is_some() && a.fs.is_lent(ROOT));
    let (silent, active) = if is_lender_silent { (a, b) } else { (b, a) };
    silent.clerk.abandon();
    world.clock.sleep(Duration::from_secs(60)).await;
    let sessions = active.clerk.sessions_without(lockservice::Name(u64::MAX - 1)).await.unwrap();
    assert!(sessions.iter().any(|row| row.is_silent()), "the silent session has ended");
    (volume, active, own)
}

#[test]
fn silent_borrower_keeps_its_session_until_the_lender_unmounts() {
    simulate(|world| async move {
        let (_volume, lender, _) = silence_after_a_loan(&world, false).await;
        let started = world.clock.now();
        lender.fs.close().await.unwrap();
        assert!(world.clock.now().since(started) < Duration::from_secs(5));
    });
}

#[test]
fn silent_lender_keeps_its_session_until_the_borrower_syncs() {
    simulate(|world| async move {
        let (_volume, borrower, own) = silence_after_a_loan(&world, true).await;
        let started = world.clock.now();
        borrower.fs.fsync(own).await.unwrap();
        assert!(world.clock.now().since(started) < Duration::from_secs(2));
    });
}
