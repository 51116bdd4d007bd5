//! The recovery of a cluster with TLS, as the disaster recovery guide describes it.

use std::fs;

use super::machines::{Machines, write_synced};

/// Mounts through node `name`, checks the files of earlier calls, and adds the file `next`.
fn check_and_write(cluster: &Machines, name: &str, earlier: &[&str], next: &str) {
    let mnt = cluster.text("mnt");
    cluster.run(&["mount", &cluster.text(name), &mnt, "--detach", "--timeout", "2m"]);
    for file in earlier {
        assert_eq!(fs::read_to_string(cluster.path("mnt").join(file)).unwrap(), *file);
    }
    write_synced(&cluster.path("mnt").join(next), next).unwrap();
    cluster.run(&["umount", &mnt]);
}

#[test]
fn cluster_survives_the_loss_of_its_majority_and_then_of_its_ca() {
    let mut cluster = Machines::new();
    cluster.init("a", &["--replicas", "2", "--no-worker"]);
    cluster.start("a");
    for (name, machine, role) in [("b", 2, "block"), ("c", 3, "coordinator")] {
        cluster.join(name, machine, &cluster.token("a", role, 1));
        cluster.start(name);
    }
    let a = cluster.text("a");
    cluster.run(&["volume", "replicas", &a, "2", "--timeout", "2m"]);
    check_and_write(&cluster, "a", &[], "first");

    // Of two coordinators, one is no majority. The block server of `b` keeps running.
    cluster.stop("c");
    cluster.stop("a");
    let report = cluster.one(&["recover", "from-survivor", &a, "--yes", "--timeout", "2m"]);
    assert_eq!(report["files"], serde_json::json!([]));
    cluster.start("a");
    cluster.run(&["node", "remove", &a, "c"]);
    check_and_write(&cluster, "a", &["first"], "second");

    cluster.stop("b");
    cluster.stop("a");
    fs::remove_dir_all(cluster.path("a/coordinator")).unwrap();
    fs::remove_file(cluster.path("a/tls/ca.key")).unwrap();
    let shown = cluster.one(&["cert", "show", &a]);
    let (ca, id) = (cluster.text("ca"), shown["cluster"].as_str().unwrap());
    cluster.run(&["cert", "create-ca", &ca, "--cluster-id", id]);
    for (name, node, grants) in [("a", "1", "coordinator:1,block:101"), ("b", "2", "block:201")] {
        let subject = ["--cluster-id", id, "--node", node, "--grants", grants];
        cluster.run(&[&["cert", "issue", &ca, &cluster.text(name)], &subject[..]].concat());
    }
    cluster.spawn("b");
    let report = cluster.one(&["recover", "from-blocks", &a, "--yes", "--timeout", "2m"]);
    assert_eq!(report["checked_files"], 2, "{report}");
    cluster.start("a");
    cluster.wait_for_states("a", &["up", "up"]);
    let client = cluster.text("client");
    let token = cluster.token("a", "mount", 1);
    let joined = cluster.one(&["join", &client, &token, "--name", "client"]);
    assert_eq!(joined["node"], 4, "the number of the removed node 3 is not reused");
    check_and_write(&cluster, "client", &["first", "second"], "third");
}
