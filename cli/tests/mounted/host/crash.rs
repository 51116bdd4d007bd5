//! A new mount after a crash of the daemon. The lease outlasts every test.

use std::{
    fs, io,
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

use crate::{
    harness::{Cluster, is_mounted, is_running, kernel_is_at_least, kill},
    shell::{Background, sh, shell, wait_until},
    timers::ENDLESS_LEASE,
};

fn cluster() -> Cluster {
    let cluster = Cluster::new();
    cluster.start(&["--lease", ENDLESS_LEASE]);
    sh(&cluster, "mkdir mnt/dir; touch mnt2/bare");
    cluster
}

fn mount(cluster: &Cluster, options: &str) {
    sh(cluster, &format!("$P mount data mnt2 --detach -o nonempty,{options}"));
}

fn write_synced(cluster: &Cluster, text: &str) {
    sh(cluster, &format!("echo {text} | dd of=mnt2/file conv=fsync status=none"));
}

fn crash(cluster: &Cluster) {
    let daemon = cluster.pid("mount-mnt2");
    kill(daemon);
    wait_until("the daemon to exit", || !is_running(daemon));
}

/// Runs `work`, and returns whether the directory under `mnt2` was visible at any moment.
fn shows_bare_directory(cluster: &Cluster, work: impl FnOnce()) -> bool {
    struct SetOnDrop<'a>(&'a AtomicBool);
    impl Drop for SetOnDrop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let (bare, is_over) = (cluster.path("mnt2/bare"), AtomicBool::new(false));
    thread::scope(|scope| {
        let watcher = scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                if bare.exists() {
                    return true;
                }
                thread::yield_now();
            }
            false
        });
        let end = SetOnDrop(&is_over);
        work();
        drop(end);
        watcher.join().unwrap()
    })
}

#[test]
fn new_mount_does_not_wait_for_the_lease() {
    let cluster = cluster();
    for options in ["fuseblk", "nofuseblk", "subdir=/dir"] {
        mount(&cluster, options);
        write_synced(&cluster, options);
        let was_bare = shows_bare_directory(&cluster, || {
            crash(&cluster);
            mount(&cluster, options);
            assert_eq!(sh(&cluster, "timeout $DEADLINE cat mnt2/file"), options);
        });
        assert!(!was_bare || !kernel_is_at_least(6, 5), "{options}");
        sh(&cluster, "$P umount mnt2");
        assert!(!is_mounted(&cluster.path("mnt2")), "{options}");
    }
}

#[test]
fn session_of_a_killed_successor_ends_too() {
    let cluster = cluster();
    for step in ["new-received-go", "new-transferred"] {
        let signal = format!("PLUMERIA_TEST_SIGNAL=KILL:{step}");
        sh(&cluster, &format!("{signal} $P mount data mnt2 --detach -o nonempty"));
        write_synced(&cluster, step);
        // A busy machine may exceed the limit on the pause.
        wait_until("a switch", || {
            sh(&cluster, "$P reload mnt2 2>&1 || true").contains("after the switch")
        });
        mount(&cluster, "defaults");
        assert_eq!(sh(&cluster, "timeout $DEADLINE cat mnt2/file"), step);
        wait_until("the dead sessions to end", || {
            sh(&cluster, "$P sessions data --json").matches(r#""kind":"mount""#).count() == 2
        });
        sh(&cluster, "$P umount mnt2");
    }
}

#[test]
fn open_file_of_the_dead_mount_keeps_its_session() {
    let cluster = cluster();
    for (text, removal) in [("replaced", "true"), ("forced", "umount -fl mnt2")] {
        mount(&cluster, "defaults");
        write_synced(&cluster, text);
        let holder = Background::holding(&cluster, "mnt2/file");
        crash(&cluster);
        sh(&cluster, removal);
        mount(&cluster, "defaults");
        // The kernel could still serve the old contents to the holder.
        let writer = shell(&cluster, "timeout 1 sh -c 'echo new > mnt2/file'");
        assert_eq!(writer.status.code(), Some(124), "{text}");
        drop(holder);
        assert_eq!(sh(&cluster, "timeout $DEADLINE cat mnt2/file"), text);
        sh(&cluster, "$P umount mnt2");
    }
}

#[test]
fn placeholder_covers_the_directory_between_mounts() {
    let cluster = cluster();
    sh(&cluster, "$P placeholder mnt2; $P placeholder mnt2");
    let was_bare = shows_bare_directory(&cluster, || {
        mount(&cluster, "defaults");
        write_synced(&cluster, "synced");
        crash(&cluster);
        mount(&cluster, "defaults");
        sh(&cluster, "$P placeholder mnt2; $P placeholder --remove mnt2");
        assert_eq!(sh(&cluster, "timeout $DEADLINE cat mnt2/file"), "synced");
        sh(&cluster, "$P umount mnt2");
        let error = fs::write(cluster.path("mnt2/stray"), "").unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::NotConnected);
    });
    assert!(!was_bare);
    assert_eq!(sh(&cluster, "$P placeholder --remove mnt2; ls mnt2"), "bare");
}
