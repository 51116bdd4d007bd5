//! The replacement of the CA.

use std::fs;

use serde_json::{Value, json};

use super::machines::{Machines, write_synced};
use crate::harness::{assert_rejected, eventually};

fn show(cluster: &Machines, name: &str) -> Value {
    cluster.one(&["cert", "show", &cluster.text(name)])
}

#[test]
fn ca_is_replaced_while_the_cluster_serves() {
    let mut cluster = Machines::new();
    cluster.init("a", &["--replicas", "1", "--no-worker"]);
    cluster.start("a");
    let token = cluster.token("a", "coordinator", 2);
    for (name, machine) in [("b", 2), ("c", 3)] {
        cluster.join(name, machine, &token);
        cluster.start(name);
    }
    let token = cluster.token("a", "mount", 2);
    let [a, client, idle] = ["a", "client", "idle"].map(|name| cluster.text(name));
    for (name, dir) in [("client", &client), ("idle", &idle)] {
        cluster.run(&["join", dir, &token, "--name", name]);
    }
    cluster.run(&["mount", &client, &cluster.text("mnt"), "--detach"]);
    write_synced(&cluster.path("mnt/before"), "before").unwrap();
    let old = show(&cluster, "a")["ca"].clone();

    // A coordinator that is off gets the key later, and keeps the old CA trusted until then.
    cluster.stop("c");
    let started = cluster.one(&["cert", "replace-ca", &a]);
    assert_eq!((&started["finished"], &started["waiting"]), (&json!(false), &json!([3, 5])));
    assert_ne!(started["ca"], old);
    write_synced(&cluster.path("mnt/during"), "during").unwrap();
    assert_rejected(&["cert", "replace-ca", &a, "--finish", "--timeout", "1s"], 1, "node 3 (c)");
    cluster.start("c");
    let finished = cluster.one(&["cert", "replace-ca", &a, "--finish"]);
    assert_eq!((&finished["finished"], &finished["ca"]), (&json!(true), &started["ca"]));

    assert_eq!(show(&cluster, "idle")["ca"], old);
    cluster.run(&["cert", "renew", &idle]);
    let read = |name: &str| fs::read_to_string(cluster.path(name)).unwrap();
    for name in ["a", "b", "c", "client", "idle"] {
        assert_eq!(show(&cluster, name)["ca"], started["ca"], "{name}");
        eventually(|| {
            let trusted = read(&format!("{name}/tls/ca.pem"));
            (trusted.matches("BEGIN").count() == 1).then_some(()).ok_or(trusted)
        });
    }
    assert!(
        read("c/tls/ca.key") == read("a/tls/ca.key")
            && read("a/tls/ca.key") != read("a/tls/ca.key.old")
    );
    write_synced(&cluster.path("mnt/after"), "after").unwrap();
    cluster.run(&["mount", &idle, &cluster.text("mnt2"), "--detach"]);
    for name in ["before", "during", "after"] {
        assert_eq!(read(&format!("mnt2/{name}")), name);
    }
}
