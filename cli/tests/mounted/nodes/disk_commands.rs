//! The commands that change the disks, weights and rates of a serving cluster, and maintenance.

use std::fs;

use serde_json::{Value, json};

use super::machines::{Machines, write_synced};
use crate::{
    harness::{assert_rejected, eventually},
    shell::{sh, wait_until},
};

/// Runs `line`, in which `@NAME` stands for a path in the scratch directory.
pub(super) fn run(cluster: &Machines, line: &str) -> Value {
    let words = words(cluster, &format!("{line} --timeout 2m"));
    cluster.one(&words.iter().map(String::as_str).collect::<Vec<_>>())
}

pub(super) fn rejected(cluster: &Machines, line: &str, code: i32, message: &str) {
    let words = words(cluster, line);
    assert_rejected(&words.iter().map(String::as_str).collect::<Vec<_>>(), code, message);
}

fn words(cluster: &Machines, line: &str) -> Vec<String> {
    let word =
        |word: &str| word.strip_prefix('@').map_or_else(|| word.into(), |it| cluster.text(it));
    line.split(' ').map(word).collect()
}

/// Waits until `disk ls` on `node` shows these servers and states.
pub(super) fn await_disks(cluster: &Machines, node: &str, expected: &[(u64, &str)]) {
    eventually(|| {
        let listed = run(cluster, &format!("disk ls @{node}"));
        let disks = listed["disks"].as_array().unwrap().iter();
        let found = disks.map(|it| (it["server"].as_u64().unwrap(), it["state"].as_str().unwrap()));
        found.eq(expected.iter().copied()).then_some(()).ok_or_else(|| listed.to_string())
    });
}

#[test]
fn disks_change_and_machines_are_maintained_while_the_cluster_serves() {
    let mut cluster = Machines::new();
    cluster.init("a", &["--replicas", "2", "--no-worker"]);
    cluster.start("a");
    cluster.join("b", 2, &cluster.token("a", "block,worker", 1));
    cluster.start("b");
    run(&cluster, "health @a --wait");
    run(&cluster, "mount @a @mnt --detach");
    write_synced(&cluster.path("mnt/file"), "synced").unwrap();

    // `b` has no role but `block` and `worker`, and needs no token.
    rejected(&cluster, "disk remove @b 201", 1, "servers that are up number 1");
    rejected(&cluster, "disk add @b @a/block", 2, "does not belong to this node");
    assert_eq!(run(&cluster, "disk replace @b @b/block --with @second")["node"], 202);
    assert_eq!(run(&cluster, "disk add @b @second")["changed"], false);
    await_disks(&cluster, "b", &[(202, "up")]);
    assert!(!cluster.path("b/block-201.toml").exists());
    rejected(&cluster, "disk add @b @b/block", 2, "which was removed");

    // The disk is exchanged under its running server.
    fs::rename(cluster.path("second"), cluster.path("failed")).unwrap();
    fs::create_dir(cluster.path("second")).unwrap();
    rejected(&cluster, "disk add @b @second", 2, "disk replace 202");
    assert_eq!(run(&cluster, "disk replace @b @second")["node"], 202);

    // The supervisor forgets a disk that is removed on another machine.
    assert_eq!(run(&cluster, "disk add @b @third")["server"], 203);
    await_disks(&cluster, "b", &[(202, "up"), (203, "up")]);
    rejected(&cluster, "disk remove @b 101", 1, "may not act as block server 101");
    run(&cluster, "disk remove @a 203");
    await_disks(&cluster, "b", &[(202, "up")]);

    assert_eq!(run(&cluster, "server set @a 202 --weight 7")["weight"], 7);
    assert!(run(&cluster, "server set @a 202 --weight auto")["weight"].as_u64() > Some(7));
    assert_eq!(run(&cluster, "server reweight @a")["changed"], false);
    let rates = run(&cluster, "server rates @a --repair 50MB/s --scrub unlimited");
    assert_eq!(rates, json!({"repair_bytes_per_second": 50_000_000, "scrub_bytes_per_second": 0}));
    rejected(&cluster, "server rates @b --repair default", 1, "denied");

    rejected(&cluster, "node maintain @a a", 1, "no majority");
    assert_eq!(run(&cluster, "node maintain @a b")["state"], "maintenance");
    await_disks(&cluster, "b", &[(202, "maintenance")]);
    cluster.wait_for_states("a", &["up", "maintenance"]);
    cluster.stop("b");
    write_synced(&cluster.path("mnt/later"), "later").unwrap();
    cluster.start("b");
    assert_eq!(run(&cluster, "status @a")["workers"], json!([]));
    run(&cluster, "node resume @a b");
    cluster.wait_for_states("a", &["up", "up"]);
    run(&cluster, "umount @mnt");

    // All data must now come from the disk that was backfilled.
    run(&cluster, "volume replicas @a 1");
    run(&cluster, "disk remove @a @a/block");
    run(&cluster, "mount @a @mnt --detach");
    for (file, text) in [("mnt/file", "synced"), ("mnt/later", "later")] {
        assert_eq!(fs::read_to_string(cluster.path(file)).unwrap(), text);
    }
    run(&cluster, "umount @mnt");
}

#[test]
fn node_finds_disks_that_it_forgot_or_that_traded_places() {
    let mut cluster = Machines::new();
    cluster.init("a", &["--replicas", "1", "--no-worker"]);
    cluster.start("a");
    let (token, host, port) = (cluster.token("a", "block", 1), cluster.host(2), cluster.port());
    run(
        &cluster,
        &format!("join @b {token} --name b --advertise {host} --port {port} --disk @first"),
    );
    cluster.start("b");
    sh(&cluster, "cp -a b copy");
    run(&cluster, "disk add @b @second");
    run(&cluster, "health @a --wait");

    cluster.stop("b");
    sh(&cluster, "rm -r b; mv copy b");
    cluster.start("b");
    wait_until("the disk to be listed", || {
        run(&cluster, "disk ls @b")["not_configured"] == json!([202])
    });
    eventually(|| {
        let health = sh(&cluster, "$P health a || true");
        let is_right = health.contains("disk add PATH") && !health.contains("server remove");
        is_right.then_some(()).ok_or(health)
    });
    assert_eq!(run(&cluster, "disk add @b @second")["server"], 202);

    cluster.stop("b");
    sh(&cluster, "mv first spare; mv second first; mv spare second");
    cluster.start("b");
    await_disks(&cluster, "b", &[(201, "up"), (202, "up")]);
    assert_eq!(run(&cluster, "disk ls @b")["disks"][0]["path"], cluster.text("second"));
    run(&cluster, "health @a --wait");
}
