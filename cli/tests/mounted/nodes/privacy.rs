//! What a second user of a secured cluster can learn. The tests need root.

use std::fs;

use super::machines::Machines;
use crate::shell::sh;

/// Runs a function of `privacy/cases.sh` on a machine that has all roles.
fn run(case: &str) {
    let mut cluster = Machines::new();
    cluster.init("a", &["--replicas", "1"]);
    sh(&cluster, "chmod 755 .; sed -i 's/^slots = .*/slots = 2/' a/worker*.toml");
    cluster.start("a");
    fs::write(cluster.path("web.py"), include_str!("privacy/web.py")).unwrap();
    fs::write(cluster.path("cases.sh"), include_str!("privacy/cases.sh")).unwrap();
    sh(&cluster, &format!("set -E; host={}; . ./cases.sh; {case}", cluster.host(9)));
}

#[test]
fn second_user_finds_no_marker() {
    run("second_user_finds_no_marker");
}

#[test]
fn nothing_runs_setuid_unless_the_mount_allows_it() {
    run("nothing_runs_setuid_unless_the_mount_allows_it");
}

#[test]
fn right_ends_with_its_volume() {
    run("right_ends_with_its_volume");
}

#[test]
fn open_history_is_closed_when_a_worker_starts() {
    run("open_history_is_closed_when_a_worker_starts");
}
