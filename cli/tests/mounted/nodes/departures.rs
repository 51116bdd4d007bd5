//! The removal of machines that cannot be drained.

use super::machines::Machines;
use crate::harness::{Frozen, assert_rejected};

/// Starts `a`, and the block servers `b` and `c`.
fn three_machines() -> Machines {
    let mut cluster = Machines::new();
    cluster.init("a", &["--replicas", "2", "--no-worker"]);
    cluster.start("a");
    let token = cluster.token("a", "block", 2);
    for (name, machine) in [("b", 2), ("c", 3)] {
        cluster.join(name, machine, &token);
        cluster.start(name);
    }
    cluster.run(&["health", &cluster.text("a"), "--wait", "--timeout", "2m"]);
    cluster
}

#[test]
fn maintenance_prevents_a_drain_and_ends_with_its_machine() {
    let mut cluster = three_machines();
    let a = cluster.text("a");
    cluster.run(&["node", "maintain", &a, "b", "--timeout", "2m"]);
    assert_rejected(&["node", "remove", &a, "b"], 1, "its copies cannot be moved");
    cluster.stop("b");
    cluster.run(&["node", "remove", &a, "b", "--timeout", "2m"]);
    cluster.run(&["health", &a, "--wait", "--timeout", "100s"]);
}

#[test]
fn machine_that_has_died_with_a_lease_is_removed() {
    let cluster = three_machines();
    let a = cluster.text("a");
    let _dead = Frozen::new(cluster.child("b", "block"));
    cluster.run(&["node", "remove", &a, "b", "--timeout", "100s"]);
    assert_eq!(cluster.one(&["server", "ls", &a])["block_servers"].as_array().unwrap().len(), 2);
}
