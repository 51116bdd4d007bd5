//! `plumeria raft` on real coordinators: status, leadership transfer, and membership changes while
//! the cluster is mounted.

use std::{
    fs,
    process::{Command, Stdio},
};

use launcher::Process;
use serde_json::Value;

use crate::harness::{Cluster, describe, eventually, plumeria, program};

fn groups(cluster: &Cluster) -> Value {
    let data = cluster.text("data");
    cluster.json(&["raft", "status", &data])[0]["groups"].clone()
}

fn node(group: &Value, id: u64) -> Value {
    let nodes = group["nodes"].as_array().unwrap();
    nodes.iter().find(|node| node["node"] == id).cloned().unwrap_or_default()
}

fn wait_for_leaders(cluster: &Cluster) -> Value {
    eventually(|| {
        let groups = groups(cluster);
        let has_leaders = groups.as_array().unwrap().iter().all(|group| group["leader"].is_u64());
        if has_leaders { Ok(groups) } else { Err(groups.to_string()) }
    })
}

#[test]
fn status_and_leadership_transfer() {
    let cluster = Cluster::new();
    cluster.start(&["--coordinators", "3"]);
    let data = cluster.text("data");
    let status = wait_for_leaders(&cluster);
    for group in status.as_array().unwrap() {
        assert_eq!(group["voters"], serde_json::json!([1, 2, 3]));
        assert_eq!(group["nodes"].as_array().unwrap().len(), 3);
        let leader = group["leader"].as_u64().unwrap();
        assert_eq!(node(group, leader)["state"], "leader");
    }
    let name = status[0]["group"].as_str().unwrap().to_owned();
    let next = status[0]["leader"].as_u64().unwrap() % 3 + 1;
    cluster.run(&["raft", "transfer", &data, &next.to_string(), "--group", &name]);
    eventually(|| {
        let now = groups(&cluster)[0]["leader"].clone();
        if now == next { Ok(()) } else { Err(format!("{now} leads, not {next}")) }
    });
    fs::write(cluster.path("mnt/after"), "still writable").unwrap();
    let unknown = plumeria(&["raft", "status", &data, "--group", "nobody"]);
    assert_eq!(unknown.status.code(), Some(2), "{}", describe(&unknown));
    let table = cluster.run(&["raft", "status", &data]);
    let table = String::from_utf8_lossy(&table.stdout).into_owned();
    assert!(table.contains("voters 1 2 3") && table.contains("leader"), "{table}");
}

#[test]
fn add_and_remove_a_coordinator() {
    let cluster = Cluster::new();
    cluster.start(&["--processes", "--coordinators", "3"]);
    let data = cluster.text("data");
    wait_for_leaders(&cluster);
    fs::write(cluster.path("mnt/before"), "content").unwrap();
    // As an operator would, copy another coordinator's configuration and change the ID and
    // directory.
    let example = fs::read_to_string(cluster.path("data/run/coordinator-1.toml")).unwrap();
    let mut config: toml::Table = example.parse().unwrap();
    let address = format!("unix:{}", cluster.text("data/run/c4.sock"));
    config.insert("node".into(), 4.into());
    config.insert("dir".into(), cluster.text("fourth").into());
    config.insert("joining".into(), true.into());
    let mut own = toml::Table::new();
    own.insert("node".into(), 4.into());
    own.insert("address".into(), address.clone().into());
    let client = config["client"].as_table_mut().unwrap();
    client["coordinators"].as_array_mut().unwrap().push(own.into());
    let file = cluster.path("fourth.toml");
    fs::write(&file, config.to_string()).unwrap();
    let start = || {
        let mut command = cluster.launcher.command();
        command.args(["coordinator", "--config"]).arg(&file).stdout(Stdio::null());
        Process::spawn(&mut command).unwrap()
    };
    let started = start();
    cluster.run(&["raft", "add", &data, "4", "--address", &address]);
    for group in wait_for_leaders(&cluster).as_array().unwrap() {
        assert_eq!(group["voters"], serde_json::json!([1, 2, 3, 4]), "{group}");
    }
    // Adding is idempotent.
    cluster.run(&["raft", "add", &data, "4", "--address", &address]);
    cluster.run(&["raft", "remove", &data, "1"]);
    for group in wait_for_leaders(&cluster).as_array().unwrap() {
        assert_eq!(group["voters"], serde_json::json!([2, 3, 4]), "{group}");
        assert_ne!(group["leader"], 1, "{group}");
    }
    // The mount knows only coordinators 1 to 3, so one of those must lead while the fourth is down.
    cluster.run(&["raft", "transfer", &data, "2"]);
    // A restart reads the group from its own directory, not from the configuration.
    drop(started);
    let _started = start();
    eventually(|| {
        let groups = groups(&cluster);
        let good = groups.as_array().unwrap().iter().all(|group| {
            let state = node(group, 4)["state"].clone();
            group["voters"] == serde_json::json!([2, 3, 4])
                && (state == "follower" || state == "leader")
        });
        if good { Ok(()) } else { Err(groups.to_string()) }
    });
    assert_eq!(fs::read_to_string(cluster.path("mnt/before")).unwrap(), "content");
    fs::write(cluster.path("mnt/after"), "still writable").unwrap();
}

#[test]
fn change_waits_for_a_busy_leader() {
    let cluster = Cluster::new();
    cluster.start(&["--coordinators", "3"]);
    let (data, nobody) = (cluster.text("data"), format!("unix:{}", cluster.text("nobody.sock")));
    let follower = (wait_for_leaders(&cluster)[0]["leader"].as_u64().unwrap() % 3 + 1).to_string();
    // The leader waits for seconds until it gives up on a coordinator that does not run.
    let add = ["raft", "add", &data, "4", "--address", &nobody, "--group", "locks"];
    let mut add = Process::spawn(Command::new(program()).args(add).stderr(Stdio::null())).unwrap();
    eventually(|| {
        let locks = groups(&cluster)[0].clone();
        let has_begun = locks["learners"][0] == 4 || add.try_wait().unwrap().is_some();
        if has_begun { Ok(()) } else { Err(locks.to_string()) }
    });
    cluster.run(&["raft", "remove", &data, &follower, "--group", "locks", "--timeout", "60s"]);
    eventually(|| {
        let voters = groups(&cluster)[0]["voters"].clone();
        if voters.as_array().map(Vec::len) == Some(2) { Ok(()) } else { Err(voters.to_string()) }
    });
}
