//! Advisory locks through mounts: what one mount keeps to itself is the same to everybody as what the lock service has,
//! and costs no message.

use std::{future::pending, time::Duration};

use bytes::Bytes;
use fs::{Config, InodeNo};
use lockservice::{
    Locks, Mode,
    advisory::{Claim, Claimant, Claimed, Holdings, Patience, Stretch},
};

use crate::common::{Mount, ROOT, Volume, close, two};

fn whole(file: InodeNo, by: u64, mode: Option<Mode>) -> Claim {
    Claim { file: file.0, by: Claimant(by), process: 1, stretch: Stretch::WHOLE, mode }
}

impl Mount {
    async fn claim(&self, claim: Claim, patience: Patience) -> Claimed {
        self.fs.claim_lock(claim, patience, pending()).await.unwrap()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn locks_on_a_file_that_no_other_mount_has_open_cost_no_message() {
    let (volume, a, b) = two().await;
    let ino = a.file(ROOT, "db", b"rows").await;
    a.fs.open(ino, false).await.unwrap();
    let before = a.clerk.messages();
    for _ in 0..100 {
        let taken = a.claim(whole(ino, 1, Some(Mode::Exclusive)), Patience::Try).await;
        assert_eq!(taken, Claimed::Done);
        let busy = a.claim(whole(ino, 2, Some(Mode::Shared)), Patience::Try).await;
        assert!(matches!(busy, Claimed::Busy(_)), "{busy:?}");
        assert_eq!(a.claim(whole(ino, 1, None), Patience::Try).await, Claimed::Done);
    }
    assert_eq!(a.clerk.messages(), before);

    // Also on a file that another mount has made, after a moment in which that one is asked.
    a.fs.release(ino);
    b.fs.open(ino, false).await.unwrap();
    b.fs.write(ino, 0, Bytes::from_static(b"more")).await.unwrap();
    let deadline = volume.world.clock.now() + Duration::from_secs(20);
    loop {
        let before = b.clerk.messages();
        b.claim(whole(ino, 1, Some(Mode::Exclusive)), Patience::Try).await;
        b.claim(whole(ino, 1, None), Patience::Try).await;
        if b.clerk.messages() == before {
            break;
        }
        assert!(volume.world.clock.now() < deadline, "the service is asked for ever");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    b.fs.release(ino);
    close(volume, a, b).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_that_was_kept_to_a_mount_is_waited_for_by_another() {
    let (volume, a, b) = two().await;
    let ino = a.file(ROOT, "f", b"").await;
    a.fs.open(ino, false).await.unwrap();
    a.claim(whole(ino, 1, Some(Mode::Exclusive)), Patience::Try).await;
    b.fs.open(ino, false).await.unwrap();
    let waits = tokio::spawn(async move {
        let claimed = b.claim(whole(ino, 1, Some(Mode::Exclusive)), Patience::Wait).await;
        (b, claimed)
    });
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert!(!waits.is_finished());
    a.claim(whole(ino, 1, None), Patience::Try).await;
    let (b, claimed) = waits.await.unwrap();
    assert_eq!(claimed, Claimed::Done);
    close(volume, a, b).await;
}

/// A turn that no test sees the end of.
const LONG: Duration = Duration::from_secs(3600);

impl Mount {
    /// Locks a file, changes it and unlocks it.
    async fn update(&self, ino: InodeNo) {
        assert_eq!(
            self.claim(whole(ino, 1, Some(Mode::Exclusive)), Patience::Wait).await,
            Claimed::Done
        );
        self.fs.write(ino, 0, Bytes::from_static(b"new")).await.unwrap();
        assert_eq!(self.claim(whole(ino, 1, None), Patience::Try).await, Claimed::Done);
    }
}

/// Two mounts that have two files open. The first mount has unlocked the first file in a turn: the service does not know.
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
    panic!("each round of a tight loop costs messages");
}

#[tokio::test]
async fn a_lock_that_was_given_up_within_a_turn_is_free_for_whoever_tries() {
    for (place, patience) in [(0, Patience::Try), (1, Patience::Try), (1, Patience::Test)] {
        let (_volume, mounts, [ino, _]) = in_turn(LONG).await;
        let other = whole(ino, 2, Some(Mode::Exclusive));
        assert_eq!(mounts[place].claim(other, patience).await, Claimed::Done);
        let again = mounts[0].claim(whole(ino, 1, Some(Mode::Exclusive)), Patience::Try).await;
        assert_eq!(again == Claimed::Done, patience == Patience::Test, "{again:?}");
    }
}

#[tokio::test]
async fn a_lock_that_was_taken_within_a_turn_is_in_the_way_of_others() {
    let (_volume, [a, b], [ino, _]) = in_turn(LONG).await;
    a.claim(whole(ino, 1, Some(Mode::Exclusive)), Patience::Wait).await;
    let shared = whole(ino, 2, Some(Mode::Shared));
    for mount in [&a, &b] {
        assert!(matches!(mount.claim(shared, Patience::Try).await, Claimed::Busy(_)));
    }
    a.claim(whole(ino, 1, None), Patience::Try).await;
    assert_eq!(b.claim(shared, Patience::Try).await, Claimed::Done);
}

#[tokio::test]
async fn who_waits_has_the_lock_after_a_turn_whether_the_loop_goes_on_or_not() {
    for goes_on in [false, true] {
        let (_volume, [a, b], [ino, _]) = in_turn(Duration::from_millis(200)).await;
        let others = async {
            loop {
                a.update(ino).await;
                tokio::task::yield_now().await;
            }
        };
        tokio::select! {
            () = b.update(ino) => {}
            _ = others, if goes_on => {}
            () = tokio::time::sleep(Duration::from_secs(30)) => panic!("the turn has no end"),
        }
    }
}

#[tokio::test]
async fn a_lock_that_was_given_up_within_a_turn_closes_no_circle_of_waiters() {
    let (_volume, [a, b], [first, second]) = in_turn(LONG).await;
    b.claim(whole(second, 1, Some(Mode::Exclusive)), Patience::Try).await;
    let there = async {
        b.update(first).await;
        b.claim(whole(second, 1, None), Patience::Try).await;
    };
    tokio::join!(there, a.update(second));
}

/// Numbers that look random.
struct Dice(u64);

impl Dice {
    fn below(&mut self, end: u64) -> u64 {
        self.0 =
            self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % end
    }
}

/// Processes on three mounts open files, write to them, claim parts of them and close them; what each is told is what
/// one machine would have told it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn processes_of_many_mounts_are_told_what_one_machine_would_tell_them() {
    for seed in 0..20 {
        let mut dice = Dice(seed);
        let volume = Volume::new().await;
        let mounts = [volume.mount().await, volume.mount().await, volume.mount().await];
        let mut files: Vec<(InodeNo, Holdings<(usize, u64)>)> = Vec::new();
        for name in ["one", "two"] {
            files.push((mounts[files.len()].file(ROOT, name, b"").await, Holdings::default()));
        }
        // Who has which file open.
        let mut open = [[[false; 2]; 2]; 3];
        for step in 0..300 {
            let (place, process, which) =
                (dice.below(3) as usize, dice.below(2) as usize, dice.below(2) as usize);
            let (mount, (ino, model)) = (&mounts[place], &mut files[which]);
            let who = (place, process as u64);
            let is_open = &mut open[place][process][which];
            if !*is_open {
                mount.fs.open(*ino, false).await.unwrap();
                *is_open = true;
            }
            match dice.below(10) {
                0 => {
                    mount.fs.give_up_locks(*ino, Claimant(who.1)).await.unwrap();
                    mount.fs.release(*ino);
                    model.set(who, &whole(*ino, who.1, None));
                    *is_open = false;
                }
                1 | 2 => mount.fs.write(*ino, 0, Bytes::from_static(b"new")).await.unwrap(),
                kind => {
                    let first = dice.below(4);
                    let stretch = Stretch::new(first, first + dice.below(4)).unwrap();
                    let mode = [None, Some(Mode::Shared), Some(Mode::Exclusive)];
                    let mode = mode[dice.below(3) as usize];
                    let claim = Claim { stretch, mode, ..whole(*ino, who.1, None) };
                    let patience = if kind == 3 { Patience::Test } else { Patience::Try };
                    let free = model.in_the_way(who, &claim).next().is_none();
                    if free && patience == Patience::Try {
                        model.set(who, &claim);
                    }
                    let told = mount.claim(claim, patience).await;
                    let wrong = format!("seed {seed}, step {step}: {claim:?} of {who:?}: {told:?}");
                    assert_eq!(told == Claimed::Done, free, "{wrong}");
                }
            }
        }
        for mount in mounts {
            mount.fs.close().await.unwrap();
        }
        volume.check().await;
    }
}
