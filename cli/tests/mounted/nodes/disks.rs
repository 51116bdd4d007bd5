//! Machines that start without their disks, and the replacement of lost ones.

use std::fs;

use serde_json::Value;

use super::machines::{Machines, write_synced};
use crate::harness::{assert_rejected, eventually, plumeria};

/// Waits until the problems that `health` reports on node `b` satisfy `select`.
fn await_health<T>(cluster: &Machines, select: impl Fn(&[Value]) -> Option<T>) -> T {
    eventually(|| {
        let output = plumeria(&["health", &cluster.text("b"), "--json"]);
        let health: Value = serde_json::from_slice(&output.stdout).unwrap();
        let problems = health["problems"].as_array();
        problems.and_then(|all| select(all)).ok_or_else(|| health.to_string())
    })
}

fn await_healthy(cluster: &Machines) {
    await_health(cluster, |problems| problems.is_empty().then_some(()));
}

/// Returns the arguments of the command in the remedy for the missing disk.
fn await_remedy(cluster: &Machines, summary: &str) -> Vec<String> {
    await_health(cluster, |problems| {
        let mut missing = problems.iter().filter(|problem| problem["code"] == "disk_missing");
        let problem = missing.find(|it| it["summary"].as_str().unwrap().contains(summary))?;
        let command = problem["remedy"].as_str()?.split('`').nth(1)?;
        Some(command.split(' ').skip(1).map(str::to_owned).collect())
    })
}

fn rename(cluster: &Machines, from: &str, to: &str) {
    fs::rename(cluster.path(from), cluster.path(to)).unwrap();
}

#[test]
fn servers_wait_for_their_disks_until_they_appear_or_are_replaced() {
    let mut cluster = Machines::new();
    cluster.init("a", &["--no-worker"]);
    cluster.start("a");
    let token = cluster.token("a", "coordinator,block", 2);
    for (name, machine) in [("b", 2), ("c", 3)] {
        cluster.join(name, machine, &token);
        cluster.start(name);
    }
    await_healthy(&cluster);
    let (a, mnt) = (cluster.text("a"), cluster.text("mnt"));
    let mount = ["mount", &a, &mnt, "--detach", "--timeout", "2m"];
    cluster.run(&mount);
    write_synced(&cluster.path("mnt/file"), "synced").unwrap();
    cluster.run(&["umount", &mnt]);
    assert_rejected(&["disk", "replace", &a, "301"], 1, "is running on its disk");
    assert_rejected(&["disk", "replace", &a, &mnt], 2, "not the directory of a server");

    // The first start after an upgrade has no records, and finds both mount points empty.
    cluster.stop("c");
    for (role, id) in [("block", 301), ("coordinator", 3)] {
        let _ = fs::remove_file(cluster.path(&format!("c/{role}-{id}.formatted")));
        rename(&cluster, &format!("c/{role}"), role);
        fs::create_dir(cluster.path(&format!("c/{role}"))).unwrap();
    }
    cluster.start("c");
    await_remedy(&cluster, "c/block is empty");
    // A rename fails if its target is not empty.
    rename(&cluster, "block", "c/block");
    rename(&cluster, "coordinator", "c/coordinator");
    await_healthy(&cluster);
    assert!(cluster.path("c/block-301.formatted").exists());

    // The first machine has only itself as a seed, and loses both directories and their records.
    cluster.stop("a");
    for server in ["block-101", "coordinator-1"] {
        fs::remove_file(cluster.path(&format!("a/{server}.formatted"))).unwrap();
    }
    rename(&cluster, "a/block", "block");
    rename(&cluster, "a/coordinator", "coordinator");
    cluster.start("a");
    let remedy = await_remedy(&cluster, "a/block does not exist");
    assert!(!cluster.path("a/block").exists() && !cluster.path("a/coordinator").exists());
    for remedy in [remedy, await_remedy(&cluster, "coordinator 1 waits for its disk")] {
        cluster.run(&remedy.iter().map(String::as_str).collect::<Vec<_>>());
    }
    await_healthy(&cluster);
    cluster.wait_for_states("a", &["up", "up", "up"]);

    // The rebuilt coordinator is needed for a majority.
    cluster.stop("b");
    cluster.run(&mount);
    assert_eq!(fs::read_to_string(cluster.path("mnt/file")).unwrap(), "synced");
    cluster.run(&["umount", &mnt]);
}
