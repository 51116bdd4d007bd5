//! Advisory locks across mounts. Locks that a mount handles locally must behave like those in the
//! lock service, and must cost no messages.

use std::{
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use blockstore::testing::MemoryDisk;
use bytes::Bytes;
use fs::{Config, InodeNo};
use lockservice::{
    Locks, Mode,
    advisory::{ByteRange, FileLocks, LockOutcome, LockOwner, LockRequest, WaitMode},
};
use world::{
    testing::simulate,
    testing::{sleep, virtual_time},
};

use crate::common::{Mount, ROOT, Rng, SlowPages, Volume, close, two};

fn whole_file(file: InodeNo, by: u64, mode: Option<Mode>) -> LockRequest {
    LockRequest { file: file.0, by: LockOwner(by), process: 1, stretch: ByteRange::WHOLE, mode }
}

impl Mount {
    async fn lock(&self, request: LockRequest, wait_mode: WaitMode) -> LockOutcome {
        self.fs.advisory_lock(request, wait_mode, pending()).await.unwrap()
    }
}

#[virtual_time]
#[test]
async fn unshared_file_locks_send_no_messages() {
    let (volume, a, b) = two().await;
    let ino = a.file(ROOT, "db", b"rows").await;
    a.fs.open(ino, false).await.unwrap();
    let before = a.clerk.messages();
    for _ in 0..100 {
        let acquired = a.lock(whole_file(ino, 1, Some(Mode::Exclusive)), WaitMode::Try).await;
        assert_eq!(acquired, LockOutcome::Done);
        let busy = a.lock(whole_file(ino, 2, Some(Mode::Shared)), WaitMode::Try).await;
        assert!(matches!(busy, LockOutcome::Busy(_)), "{busy:?}");
        assert_eq!(a.lock(whole_file(ino, 1, None), WaitMode::Try).await, LockOutcome::Done);
    }
    assert_eq!(a.clerk.messages(), before);

    // The same holds for a file that another mount created, once that mount has released its open
    // lock.
    a.fs.release(ino);
    b.fs.open(ino, false).await.unwrap();
    b.fs.write(ino, 0, Bytes::from_static(b"more")).await.unwrap();
    let deadline = volume.world.clock.now() + Duration::from_secs(20);
    loop {
        let before = b.clerk.messages();
        b.lock(whole_file(ino, 1, Some(Mode::Exclusive)), WaitMode::Try).await;
        b.lock(whole_file(ino, 1, None), WaitMode::Try).await;
        if b.clerk.messages() == before {
            break;
        }
        assert!(
            volume.world.clock.now() < deadline,
            "every lock request still goes to the service"
        );
        sleep(Duration::from_millis(20)).await;
    }
    b.fs.release(ino);
    close(volume, a, b).await;
}

#[virtual_time]
#[test]
async fn local_lock_blocks_another_mount() {
    let (volume, a, b) = two().await;
    let ino = a.file(ROOT, "f", b"").await;
    a.fs.open(ino, false).await.unwrap();
    a.lock(whole_file(ino, 1, Some(Mode::Exclusive)), WaitMode::Try).await;
    b.fs.open(ino, false).await.unwrap();
    let waiter = tokio::spawn(async move {
        let outcome = b.lock(whole_file(ino, 1, Some(Mode::Exclusive)), WaitMode::Wait).await;
        (b, outcome)
    });
    sleep(Duration::from_millis(50)).await;
    assert!(!waiter.is_finished());
    a.lock(whole_file(ino, 1, None), WaitMode::Try).await;
    let (b, outcome) = waiter.await.unwrap();
    assert_eq!(outcome, LockOutcome::Done);
    close(volume, a, b).await;
}

/// A lock turn that outlasts every test.
const LONG: Duration = Duration::from_secs(3600);

impl Mount {
    /// Locks a file, writes to it and unlocks it.
    async fn update(&self, ino: InodeNo) {
        assert_eq!(
            self.lock(whole_file(ino, 1, Some(Mode::Exclusive)), WaitMode::Wait).await,
            LockOutcome::Done
        );
        self.fs.write(ino, 0, Bytes::from_static(b"new")).await.unwrap();
        assert_eq!(self.lock(whole_file(ino, 1, None), WaitMode::Try).await, LockOutcome::Done);
    }
}

/// Two mounts with two open files. The first mount has unlocked the first file within its lock
/// turn, so the lock service still lists the lock as held.
async fn in_turn(lock_turn: Duration) -> (Volume, [Mount; 2], [InodeNo; 2]) {
    let volume = Volume::new().await;
    let a = volume.mount_with(Config { lock_turn, ..Config::default() }).await;
    let b = volume.mount().await;
    let files = [a.file(ROOT, "f", b"").await, a.file(ROOT, "g", b"").await];
    for ino in files {
        a.fs.open(ino, false).await.unwrap();
        b.fs.open(ino, false).await.unwrap();
    }
    for _ in 0..100 {
        let before = a.clerk.messages();
        a.update(files[0]).await;
        if a.clerk.messages() == before {
            return (volume, [a, b], files);
        }
    }
    panic!("every iteration of a tight lock loop sends messages");
}

#[virtual_time]
#[test]
async fn lock_released_in_turn_can_be_taken() {
    for (mount_index, wait_mode) in [(0, WaitMode::Try), (1, WaitMode::Try), (1, WaitMode::Test)] {
        let (_volume, mounts, [ino, _]) = in_turn(LONG).await;
        let other = whole_file(ino, 2, Some(Mode::Exclusive));
        assert_eq!(mounts[mount_index].lock(other, wait_mode).await, LockOutcome::Done);
        let again = mounts[0].lock(whole_file(ino, 1, Some(Mode::Exclusive)), WaitMode::Try).await;
        assert_eq!(again == LockOutcome::Done, wait_mode == WaitMode::Test, "{again:?}");
    }
}

#[virtual_time]
#[test]
async fn lock_taken_in_turn_blocks_others() {
    let (_volume, [a, b], [ino, _]) = in_turn(LONG).await;
    a.lock(whole_file(ino, 1, Some(Mode::Exclusive)), WaitMode::Wait).await;
    let shared = whole_file(ino, 2, Some(Mode::Shared));
    for mount in [&a, &b] {
        assert!(matches!(mount.lock(shared, WaitMode::Try).await, LockOutcome::Busy(_)));
    }
    a.lock(whole_file(ino, 1, None), WaitMode::Try).await;
    assert_eq!(b.lock(shared, WaitMode::Try).await, LockOutcome::Done);
}

#[virtual_time]
#[test]
async fn waiter_gets_the_lock_after_a_turn() {
    for keeps_looping in [false, true] {
        let (_volume, [a, b], [ino, _]) = in_turn(Duration::from_millis(200)).await;
        let update_loop = async {
            loop {
                a.update(ino).await;
                tokio::task::yield_now().await;
            }
        };
        tokio::select! {
            () = b.update(ino) => {}
            _ = update_loop, if keeps_looping => {}
            () = sleep(Duration::from_secs(30)) => panic!("the turn never ended"),
        }
    }
}

/// Two mounts update a file under a lock, on a machine that is `slowness` times as slow as one that needs
/// 2 ms to move the file.
fn update_in_turns(slowness: u32, lock_name: &'static str) {
    simulate(|world| async move {
        let volume = Volume::in_world(world.clone(), MemoryDisk::new()).await;
        let mounts = [volume.mount().await, volume.mount().await];
        let counter = mounts[0].file(ROOT, "counter", b"").await;
        mounts[0].file(ROOT, "lock", b"").await;
        // Nothing is left to lend, so both mounts share the lock file's inode.
        world.clock.sleep(Duration::from_secs(60)).await;
        let locked = mounts[0].find(ROOT, lock_name).await.unwrap().attributes.ino;
        for mount in &mounts {
            for name in ["counter", "lock"] {
                mount
                    .fs
                    .open(mount.find(ROOT, name).await.unwrap().attributes.ino, false)
                    .await
                    .unwrap();
            }
            let pages = SlowPages(world.clone(), Duration::from_millis(2) * slowness);
            mount.fs.attach_kernel(Arc::new(pages));
        }
        let count = async |mount: &Mount| {
            for _ in 0..500 {
                let lock = whole_file(locked, 1, Some(Mode::Exclusive));
                assert_eq!(mount.lock(lock, WaitMode::Wait).await, LockOutcome::Done);
                mount.fs.append(counter, Bytes::from_static(b"+")).await.unwrap();
                mount.lock(whole_file(locked, 1, None), WaitMode::Try).await;
                world.clock.sleep(Duration::from_micros(100) * slowness).await;
            }
        };
        tokio::join!(count(&mounts[0]), count(&mounts[1]));
        let moves: u64 = mounts.iter().map(|mount| mount.fs.stats().revocations).sum();
        assert!(
            moves <= 100,
            "{moves} moves for 1000 updates under {lock_name}, at a slowness of {slowness}"
        );
        assert_eq!(mounts[0].content(counter).await.len(), 1000);
    });
}

/// Locks and unlocks `ino` without writing it, until that takes no message.
async fn loop_until_in_turn(mount: &Mount, ino: InodeNo) {
    for _ in 0..100 {
        let before = mount.clerk.messages();
        mount.lock(whole_file(ino, 1, Some(Mode::Exclusive)), WaitMode::Wait).await;
        mount.lock(whole_file(ino, 1, None), WaitMode::Try).await;
        if mount.clerk.messages() == before {
            return;
        }
    }
    panic!("every iteration of a tight lock loop sends messages");
}

/// A lock that is taken from a silent mount, or left with one, can cost it its session.
#[test]
fn turn_on_a_lock_file_shows_its_unlock_and_neither_takes_nor_leaves_locks() {
    for wait_mode in [WaitMode::Try, WaitMode::Test] {
        simulate(|world| async move {
            let volume = Volume::in_world(world.clone(), MemoryDisk::new()).await;
            let config = Config { lock_turn: Duration::from_secs(1), ..Config::default() };
            let (looper, other) = (volume.mount_with(config).await, volume.mount().await);
            let reader = volume.mount().await;
            let ino = looper.file(ROOT, "lock", b"").await;
            world.clock.sleep(Duration::from_secs(60)).await;
            let mounts = [&looper, &other, &reader];
            for mount in mounts {
                mount.find(ROOT, "lock").await.unwrap();
                mount.fs.open(ino, false).await.unwrap();
            }
            let held = || {
                mounts.map(|mount| {
                    Vec::from_iter(mount.clerk.all_held().iter().map(|it| (it.span, it.mode)))
                })
            };
            let before = held();
            loop_until_in_turn(&looper, ino).await;
            assert_eq!(held()[1..], before[1..]);
            world.clock.sleep(Duration::from_secs(5)).await;
            assert_eq!(held(), before, "after the loop");

            loop_until_in_turn(&looper, ino).await;
            let request = whole_file(ino, 2, Some(Mode::Exclusive));
            assert_eq!(other.lock(request, wait_mode).await, LockOutcome::Done);
            world.clock.sleep(Duration::from_millis(100)).await;
            assert_eq!(held(), before, "after {wait_mode:?}");
        });
    }
}

#[test]
fn lock_is_free_after_loops_that_were_polled() {
    simulate(|world| async move {
        let volume = Volume::in_world(world.clone(), MemoryDisk::new()).await;
        let mounts = [volume.mount().await, volume.mount().await, volume.mount().await];
        let ino = mounts[0].file(ROOT, "lock", b"").await;
        for mount in &mounts {
            mount.find(ROOT, "lock").await.unwrap();
            mount.fs.open(ino, false).await.unwrap();
        }
        let is_locked = AtomicBool::new(false);
        let pause = async |micros| world.clock.sleep(Duration::from_micros(micros)).await;
        let run = async |mount: &Mount, by, wait_mode, count, micros| {
            for _ in 0..count {
                let request = whole_file(ino, by, Some(Mode::Exclusive));
                if mount.lock(request, wait_mode).await == LockOutcome::Done {
                    assert!(!is_locked.swap(true, Relaxed));
                    pause(100).await;
                    is_locked.store(false, Relaxed);
                    mount.lock(whole_file(ino, by, None), WaitMode::Try).await;
                }
                pause(micros).await;
            }
        };
        for round in 0..300 {
            tokio::join!(
                run(&mounts[0], 1, WaitMode::Wait, 3 + round % 50, 10),
                run(&mounts[1], 1, WaitMode::Wait, round % 7 * 10, 10),
                run(&mounts[round as usize % 3], 2, WaitMode::Try, round % 4, round * 7),
            );
            let request = whole_file(ino, 3, Some(Mode::Exclusive));
            let outcome = mounts[round as usize / 3 % 3].lock(request, WaitMode::Test).await;
            assert_eq!(outcome, LockOutcome::Done, "round {round}");
            pause(round % 5 * 100_000).await;
        }
    });
}

#[test]
fn turns_depend_neither_on_the_speed_of_the_machine_nor_on_the_locked_file() {
    for lock_name in ["counter", "lock"] {
        [1, 3, 10].into_iter().for_each(|slowness| update_in_turns(slowness, lock_name));
    }
}

#[virtual_time]
#[test]
async fn lock_released_in_turn_cannot_deadlock() {
    let (_volume, [a, b], [first, second]) = in_turn(LONG).await;
    b.lock(whole_file(second, 1, Some(Mode::Exclusive)), WaitMode::Try).await;
    let on_b = async {
        b.update(first).await;
        b.lock(whole_file(second, 1, None), WaitMode::Try).await;
    };
    tokio::join!(on_b, a.update(second));
}

/// Processes on three mounts open, write, lock and close files at random. Every result must match a
/// single-machine model.
#[virtual_time]
#[test]
async fn random_locks_match_a_local_model() {
    for seed in 0..20 {
        let mut rng = Rng::new(seed);
        let volume = Volume::new().await;
        let mounts = [volume.mount().await, volume.mount().await, volume.mount().await];
        let mut files: Vec<(InodeNo, FileLocks<(usize, u64)>)> = Vec::new();
        for name in ["one", "two"] {
            files.push((mounts[files.len()].file(ROOT, name, b"").await, FileLocks::default()));
        }
        // Indexed by mount, process and file.
        let mut open = [[[false; 2]; 2]; 3];
        for step in 0..300 {
            let (mount_index, process, file_index) =
                (rng.below(3) as usize, rng.below(2) as usize, rng.below(2) as usize);
            let (mount, (ino, model)) = (&mounts[mount_index], &mut files[file_index]);
            let owner = (mount_index, process as u64);
            let is_open = &mut open[mount_index][process][file_index];
            if !*is_open {
                mount.fs.open(*ino, false).await.unwrap();
                *is_open = true;
            }
            match rng.below(10) {
                0 => {
                    mount.fs.release_advisory_locks(*ino, LockOwner(owner.1)).await.unwrap();
                    mount.fs.release(*ino);
                    model.set(owner, &whole_file(*ino, owner.1, None));
                    *is_open = false;
                }
                1 | 2 => mount.fs.write(*ino, 0, Bytes::from_static(b"new")).await.unwrap(),
                kind => {
                    let first = rng.below(4);
                    let stretch = ByteRange::new(first, first + rng.below(4)).unwrap();
                    let mode = [None, Some(Mode::Shared), Some(Mode::Exclusive)];
                    let mode = mode[rng.below(3) as usize];
                    let request = LockRequest { stretch, mode, ..whole_file(*ino, owner.1, None) };
                    let wait_mode = if kind == 3 { WaitMode::Test } else { WaitMode::Try };
                    let free = model.conflicts(owner, &request).next().is_none();
                    if free && wait_mode == WaitMode::Try {
                        model.set(owner, &request);
                    }
                    let outcome = mount.lock(request, wait_mode).await;
                    let context =
                        format!("seed {seed}, step {step}: {request:?} of {owner:?}: {outcome:?}");
                    assert_eq!(outcome == LockOutcome::Done, free, "{context}");
                }
            }
        }
        for mount in mounts {
            mount.fs.close().await.unwrap();
        }
        volume.check().await;
    }
}
