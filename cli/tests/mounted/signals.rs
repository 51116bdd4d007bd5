//! Signals end blocked calls. The cases are in `calls/signals.py`.

use std::process::{Command, Stdio};

use crate::{
    harness::{Cluster, eventually, is_mounted, program},
    linux_calls::{cases, run_case},
    timers::ENDLESS_LEASE,
};

/// Runs a case that freezes the second mount. Its lease outlasts the case's timeouts, so a call
/// that ends was ended by its signal.
fn with_a_frozen_mount(case: &str) {
    let cluster = Cluster::new();
    cluster.start(&["--lease", ENDLESS_LEASE]);
    let daemon = cluster.mount_second().to_string();
    run_case("signals", case, &[cluster.text("mnt"), cluster.text("mnt2"), daemon]);
}

#[test]
fn killed_call_has_no_later_effect() {
    with_a_frozen_mount("a_killed_call_ends_and_has_no_later_effect");
}

#[test]
fn handled_signal_does_not_fail_a_call() {
    with_a_frozen_mount("a_handled_signal_does_not_fail_a_file_call");
}

cases!("signals": a_lock_wait_restarts_in_every_thread);

#[test]
fn signal_crosses_pid_namespaces() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    let mounts = [cluster.text("mnt"), cluster.text("mnt2")];
    let mut daemon = Command::new("unshare")
        .args(["--pid", "--fork"])
        .arg(program())
        .args(["mount", &cluster.text("data"), &mounts[1]])
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    eventually(|| {
        is_mounted(&cluster.path("mnt2")).then_some(()).ok_or_else(|| "not mounted".to_owned())
    });
    run_case("signals", "a_lock_wait_without_restart_fails_with_eintr", &mounts);
    assert!(Command::new("umount").arg(&mounts[1]).status().unwrap().success());
    assert!(daemon.wait().unwrap().success());
}
