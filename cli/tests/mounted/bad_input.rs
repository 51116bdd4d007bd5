//! Bad input produces a clear message and the right exit code, and damages nothing.

use std::fs;

use crate::harness::{Cluster, assert_rejected, describe, plumeria};

#[test]
fn unknown_arguments_are_usage_errors() {
    assert_rejected(&["dev", "--no-such-flag"], 2, "--no-such-flag");
    assert_rejected(&["no-such-command"], 2, "no-such-command");
    assert_rejected(&["status", "--timeout", "soon", "x"], 2, "soon");
}

#[test]
fn help_succeeds() {
    for command in [&["--help"][..], &["dev", "--help"], &["mr", "run", "wordcount", "--help"]] {
        let output = plumeria(command);
        assert!(output.status.success() && output.stdout.len() > 200, "{}", describe(&output));
    }
}

#[test]
fn foreign_directory_is_not_touched() {
    let cluster = Cluster::new();
    fs::create_dir(cluster.path("data")).unwrap();
    fs::write(cluster.path("data/precious"), "keep").unwrap();
    assert_rejected(&["dev", &cluster.text("data"), &cluster.text("mnt")], 2, "neither empty");
    assert_eq!(fs::read_dir(cluster.path("data")).unwrap().count(), 1);
}

#[test]
fn unknown_format_version_is_rejected() {
    let cluster = Cluster::new();
    fs::create_dir(cluster.path("data")).unwrap();
    let layout = "format = 99\nfrom = \"the future\"\n";
    fs::write(cluster.path("data/plumeria.toml"), layout).unwrap();
    assert_rejected(&["dev", &cluster.text("data"), &cluster.text("mnt")], 2, "format version 99");
    assert_eq!(fs::read_to_string(cluster.path("data/plumeria.toml")).unwrap(), layout);
}

#[test]
fn missing_paths_are_named_in_errors() {
    let cluster = Cluster::new();
    let missing = cluster.text("nowhere");
    assert_rejected(&["dev", &cluster.text("data"), &missing], 2, &missing);
    assert_rejected(&["mount", &missing, &cluster.text("mnt")], 2, &missing);
    assert_rejected(&["status", &missing], 2, &missing);
    assert_rejected(&["stop", &missing], 2, &missing);
    assert_rejected(&["umount", &cluster.text("mnt")], 2, "not a Plumeria mount point");
}

#[test]
fn invalid_dev_settings_are_rejected() {
    let cluster = Cluster::new();
    let (data, mnt) = (cluster.text("data"), cluster.text("mnt"));
    assert_rejected(&["dev", &data, &mnt, "--coordinators", "2"], 2, "--coordinators");
    assert_rejected(&["dev", &data, &mnt, "--replicas", "4"], 2, "--replicas");
    assert_rejected(&["dev", &data, &mnt, "--lease", "1s"], 2, "--lease");
}

#[test]
fn unknown_config_keys_are_rejected() {
    let cluster = Cluster::new();
    let file = cluster.text("block.toml");
    fs::write(&file, "nod = 3\n").unwrap();
    assert_rejected(&["block", "--config", &file], 2, &file);
    assert_rejected(&["coordinator", "--config", &cluster.text("missing.toml")], 2, "missing.toml");
}

#[test]
fn errors_are_json_on_request() {
    let output = plumeria(&["status", "--json", "/no/such/cluster"]);
    let error: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(error["exit_code"], 2);
    assert!(error["error"].as_str().unwrap().contains("/no/such/cluster"));
}

#[test]
fn busy_mount_point_or_dir_is_rejected() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    fs::write(cluster.path("mnt/file"), "content").unwrap();
    assert_rejected(&["dev", &cluster.text("other"), &cluster.text("mnt")], 2, "already mounted");
    assert_rejected(&["mount", &cluster.text("data"), &cluster.text("mnt")], 2, "already mounted");
    assert_rejected(
        &["dev", &cluster.text("data"), &cluster.text("mnt2")],
        1,
        "in use by another process",
    );
    assert_eq!(fs::read_to_string(cluster.path("mnt/file")).unwrap(), "content");
}

#[test]
fn disk_of_another_cluster_is_rejected() {
    let cluster = Cluster::new();
    let (mine, other) = (cluster.text("data"), cluster.text("other"));
    cluster.start(&[]);
    cluster.stop();
    cluster.run(&["dev", &other, &cluster.text("mnt"), "--detach"]);
    cluster.run(&["stop", &other]);
    fs::rename(cluster.path("data/block-12"), cluster.path("kept")).unwrap();
    fs::rename(cluster.path("other/block-12"), cluster.path("data/block-12")).unwrap();
    assert_rejected(&["dev", &mine, &cluster.text("mnt")], 1, "belongs to cluster");
    fs::rename(cluster.path("data/block-12"), cluster.path("other/block-12")).unwrap();
    fs::rename(cluster.path("kept"), cluster.path("data/block-12")).unwrap();
    cluster.start(&[]);
}

#[test]
fn busy_or_exposed_address_is_rejected() {
    let cluster = Cluster::new();
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let config = |address: &str| {
        let file = cluster.path("coordinator.toml");
        let text = format!(
            "node = 1\ndir = \"{}\"\nreplicas = 1\nservers = [11]\n[client]\n\
             cluster = \"00000000000000000000000000000001\"\nlease = \"4s\"\n\
             coordinators = [{{ node = 1, address = \"{address}\" }}]\n",
            cluster.text("coordinator")
        );
        fs::write(&file, text).unwrap();
        file.display().to_string()
    };
    let address = taken.local_addr().unwrap().to_string();
    assert_rejected(&["coordinator", "--config", &config(&address)], 1, &address);
    assert_rejected(&["coordinator", "--config", &config("192.0.2.1:7000")], 2, "insecure");
}
