//! `plumeria registry` on a mounted cluster, and the registration of mounts and workers.

use std::{
    fs,
    io::{BufRead as _, BufReader},
    process::{Command, Stdio},
};

use crate::harness::{Cluster, assert_rejected, describe, eventually, plumeria, program};

/// The nodes that `plumeria status` lists as registered.
fn registered(cluster: &Cluster) -> Vec<String> {
    let status = cluster.status();
    let rows = status["registered"].as_array().unwrap().iter();
    rows.map(|row| row["node"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn create_get_set_list_and_delete() {
    let cluster = Cluster::new();
    cluster.start(&["--coordinators", "3"]);
    let data = cluster.text("data");
    let run = |rest: &[&str]| {
        let arguments = [&["registry", rest[0], &data], &rest[1..]].concat();
        String::from_utf8(cluster.run(&arguments).stdout).unwrap()
    };
    assert_eq!(run(&["create", "/app/config", "one", "--parents"]), "/app/config\n");
    assert_eq!(run(&["get", "/app/config"]), "one\n");
    assert_eq!(run(&["set", "/app/config", "two", "--if-version", "0"]), "version 1\n");
    assert_eq!(run(&["create", "/app/n-", "--sequential"]), "/app/n-0000000000\n");
    let node = cluster.json(&["registry", "get", &data, "/app/config"]).remove(0);
    assert_eq!((&node["data"], &node["version"]), (&"two".into(), &1.into()));
    let nodes = cluster.json(&["registry", "ls", &data, "/app"]).remove(0);
    let names = nodes["nodes"].as_array().unwrap().iter().map(|node| node["path"].clone());
    assert_eq!(names.collect::<Vec<_>>(), ["/app/config", "/app/n-0000000000"]);
    let table = run(&["ls", "/app"]);
    assert!(table.contains("version") && table.contains("/app/config"), "{table}");
    // The nodes are in the Raft log, so they survive a restart.
    cluster.stop();
    cluster.start(&[]);
    assert_eq!(run(&["get", "/app/config"]), "two\n");
    assert_rejected(
        &["registry", "set", &data, "/app/config", "x", "--if-version", "0"],
        1,
        "version 1",
    );
    assert_rejected(&["registry", "delete", &data, "/app"], 1, "has children");
    assert_rejected(&["registry", "create", &data, "/app/config"], 1, "/app/config");
    assert_rejected(&["registry", "create", &data, "/none/below"], 1, "/none");
    assert_rejected(&["registry", "get", &data, "/nothing"], 1, "no registry node /nothing");
    assert_rejected(&["registry", "ls", &data, "/nothing"], 1, "no registry node /nothing");
    assert_rejected(&["registry", "get", &data, "nothing"], 2, "nothing");
    assert_eq!(run(&["delete", "/app/config"]), "");
    assert_rejected(&["registry", "get", &data, "/app/config"], 1, "no registry node /app/config");
}

#[test]
fn watch_prints_changes_in_order() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    let data = cluster.text("data");
    let mut watching = Command::new(program())
        .args(["registry", "watch", &data, "/w", "--count", "3", "--json"])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let lines = BufReader::new(watching.stdout.take().unwrap()).lines();
    let mut lines = lines.map(|line| serde_json::from_str::<serde_json::Value>(&line.unwrap()));
    let first = lines.next().unwrap().unwrap();
    assert_eq!(first["happened"], "watching", "the watch must announce that it is set");
    cluster.run(&["registry", "create", &data, "/w"]);
    cluster.run(&["registry", "set", &data, "/w", "x"]);
    cluster.run(&["registry", "delete", &data, "/w"]);
    let mut events: Vec<String> = Vec::new();
    for change in lines {
        let change = change.unwrap();
        assert_eq!(change["path"], "/w");
        events.push(change["happened"].as_str().unwrap().to_owned());
    }
    assert!(watching.wait().unwrap().success());
    assert_eq!(events, ["created", "set", "deleted"]);
    assert_rejected(&["registry", "watch", &data, "/w", "--timeout", "1s"], 1, "deadline");
}

#[test]
fn clients_are_registered_while_alive() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    let first = registered(&cluster);
    let count_in =
        |group: &str, nodes: &[String]| nodes.iter().filter(|node| node.starts_with(group)).count();
    assert_eq!((count_in("/mounts/", &first), count_in("/workers/", &first)), (1, 2), "{first:?}");
    let pid = cluster.mount_second();
    let both = registered(&cluster);
    assert_eq!(count_in("/mounts/", &both), 2, "{both:?}");
    let table = plumeria(&["status", &cluster.text("data")]);
    assert!(describe(&table).contains(&cluster.text("mnt2")), "{}", describe(&table));
    cluster.crash_second(pid);
    eventually(|| {
        let left = registered(&cluster);
        if left == first { Ok(()) } else { Err(format!("{left:?}")) }
    });
    fs::write(cluster.path("mnt/after"), "still writable").unwrap();
}

#[test]
fn worker_processes_are_registered() {
    let cluster = Cluster::new();
    cluster.start(&["--processes"]);
    let nodes = eventually(|| {
        let nodes = registered(&cluster);
        if nodes.len() == 3 { Ok(nodes) } else { Err(format!("{nodes:?}")) }
    });
    assert!(nodes.iter().any(|node| node.starts_with("/mounts/")), "{nodes:?}");
}
