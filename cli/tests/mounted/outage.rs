//! Mounts wait through outages, and reconnect after a lost session. The cases are in
//! `calls/outage.py`.

mod jobs;

use std::fs;

use crate::{
    harness::{Cluster, Frozen, assert_rejected, eventually, is_running, kill},
    linux_calls::run_case,
    shell::{Background, sh, wait_until},
};

/// A cluster whose second mount has `options`.
fn start(options: &str) -> Cluster {
    let cluster = Cluster::new();
    cluster.start(&["--processes", "--lease", "2s"]);
    cluster.run(&[
        "mount",
        &cluster.text("data"),
        &cluster.text("mnt2"),
        "--detach",
        "-o",
        &format!("noidlesync,{options}"),
    ]);
    cluster
}

fn log(cluster: &Cluster) -> String {
    fs::read_to_string(cluster.path("data/run/mount-mnt2.log")).unwrap()
}

/// Runs a case, and returns the log of the second mount.
fn run(case: &str, options: &str) -> String {
    let cluster = start(options);
    run_on(&cluster, case);
    log(&cluster)
}

fn run_on(cluster: &Cluster, case: &str) {
    let [daemon, coordinator] =
        ["mount-mnt2", "coordinator-1"].map(|it| cluster.pid(it).to_string());
    run_case("outage", case, &[cluster.text("mnt"), cluster.text("mnt2"), daemon, coordinator]);
}

#[test]
fn real_time_outage_loses_nothing() {
    let log = run("an_outage_loses_nothing", "defaults");
    assert!(log.contains("session resumed") && !log.contains("reconnected"), "{log}");
}

#[test]
fn real_time_silent_mount_resumes() {
    let log = run("a_silent_mount_resumes", "hard");
    assert!(log.contains("session resumed") && !log.contains("reconnected"), "{log}");
}

#[test]
fn real_time_silent_mount_forfeits_what_it_has_read() {
    let log = run("a_silent_mount_forfeits_what_it_has_read", "defaults");
    assert!(log.contains("session resumed") && !log.contains("reconnected"), "{log}");
}

#[test]
fn real_time_cached_files_are_not_used_after_the_lease() {
    run("cached_files_are_not_used_after_the_lease", "defaults");
}

#[test]
fn real_time_silent_mount_loses_its_session_with_an_open_file() {
    let log = run("a_silent_mount_loses_an_open_file", "defaults");
    assert!(log.contains("still needed was taken") && !log.contains("session resumed"), "{log}");
}

#[test]
fn real_time_lost_session_fails_only_what_it_lost() {
    let log = run("a_lost_session_fails_only_what_it_lost", "defaults");
    for (path, loss) in [
        ("/changed", "lost unsaved changes"),
        ("/closed", "lost unsaved changes"),
        ("/locked", "lost its advisory locks"),
        ("/deleted", "no longer exists"),
    ] {
        assert!(log.lines().any(|line| line.contains(path) && line.contains(loss)), "{log}");
    }
    assert!(!log.lines().any(|line| line.contains("/clean") && line.contains("ERROR")), "{log}");
}

#[test]
fn real_time_loss_is_kept_until_plumeria_sync_has_reported_it() {
    let cluster = start("defaults");
    let mnt2 = cluster.text("mnt2");
    run_on(&cluster, "lose_a_change");
    // Only the first call can fail. Any `sync(2)` on this machine may have been earlier.
    sh(&cluster, "sync -f mnt2 || sync -f mnt2");
    sh(&cluster, "echo unsaved > mnt2/other");
    let servers = ["block-11", "block-12", "block-13"].map(|it| Frozen::new(cluster.pid(it)));
    assert_rejected(&["sync", &mnt2, "--timeout", "200ms"], 3, "no answer");
    assert_rejected(&["umount", &mnt2, "--timeout", "200ms"], 1, "no answer");
    drop(servers);
    let _holder = Background::holding(&cluster, "mnt2");
    assert_rejected(&["umount", &mnt2], 1, "are lost");
    assert_rejected(&["sync", &mnt2], 1, "are lost");
    cluster.run(&["sync", &mnt2]);
}

#[test]
fn real_time_lost_lock_stops_its_holder() {
    run("a_lost_lock_stops_its_holder", "defaults");
}

#[test]
fn real_time_file_that_lost_data_keeps_its_name() {
    run("a_file_that_lost_data_keeps_its_name", "defaults");
}

#[test]
fn real_time_modified_mappings_are_unreadable_in_an_outage() {
    run("modified_mappings_are_unreadable_in_an_outage", "defaults");
}

#[test]
fn real_time_modified_pages_leave_before_the_lease_ends() {
    let cluster = Cluster::new();
    cluster.start(&["--processes", "--lease", "10s"]);
    cluster.mount_second();
    run_on(&cluster, "modified_pages_leave_before_the_lease_ends");
}

#[test]
fn real_time_waiting_calls_do_not_keep_mapped_pages() {
    run("waiting_calls_do_not_keep_mapped_pages", "defaults");
}

#[test]
fn real_time_lost_stores_do_not_undo_other_writes() {
    let log = run("lost_stores_do_not_undo_other_writes", "defaults");
    assert!(log.contains("lost unsaved changes"), "{log}");
}

#[test]
fn real_time_calls_fail_after_the_limit() {
    run("calls_fail_after_the_limit", "outage_timeout=5s");
}

#[test]
fn real_time_unmount_does_not_wait_for_the_end_of_an_outage() {
    let cluster = start("hard");
    let daemon = cluster.pid("mount-mnt2");
    let _coordinator = Frozen::new(cluster.pid("coordinator-1"));
    eventually(|| {
        let log = log(&cluster);
        log.contains("the lease has ended").then_some(()).ok_or(log)
    });
    cluster.run(&["umount", &cluster.text("mnt2")]);
    assert!(!is_running(daemon));
}

#[test]
fn real_time_killed_daemon_that_cannot_exit_is_replaced() {
    let cluster = start("nofuseblk");
    let daemon = cluster.pid("mount-mnt2");
    sh(&cluster, "head -c 20M /dev/urandom > mnt/file; sync mnt/file; mkfifo go");
    // The second write keeps a page locked, because it changes only a part of it.
    let script = "import os; f = os.open('mnt2/file', os.O_WRONLY); os.pwrite(f, b'a', 9); \
                  open('opened', 'w'); open('go').read(); os.pwrite(f, b'b', 15000000)";
    let mut writer = Background::start(&cluster, &format!("exec python3 -c \"{script}\""));
    wait_until("the first write", || cluster.path("opened").exists());
    let servers = ["block-11", "block-12", "block-13", "coordinator-1"]
        .map(|it| Frozen::new(cluster.pid(it)));
    sh(&cluster, ": > go");
    wait_until("a blocked notification", || {
        sh(&cluster, &format!("ps -Lo state,comm {daemon}")).contains("D fuse-pages")
    });
    sh(&cluster, &format!("kill -STOP {daemon}; kill -KILL $(pgrep -P {daemon})"));
    drop(servers);
    let mount = ["mount", &cluster.text("data"), &cluster.text("mnt2"), "--detach"];
    // A daemon that is only stopped may have unsaved changes.
    assert_rejected(&mount, 2, "already mounted");
    kill(daemon);
    cluster.run(&mount);
    assert!(!writer.succeeds());
    sh(&cluster, "cmp mnt/file mnt2/file");
}
