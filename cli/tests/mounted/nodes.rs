//! Clusters made by `init`, `join` and `run`: their growth, certificates and revocations.

mod addresses;
mod administration;
mod adoption;
mod backup_role;
mod certificates;
mod departures;
mod disaster;
mod disk_commands;
mod disks;
mod fast;
mod machines;
mod migration;
mod notifications;
mod privacy;
pub(crate) mod remedies;
mod rust_example;
mod users;

use std::{
    fs,
    io::Write as _,
    os::unix::fs::PermissionsExt as _,
    process::{Command, Stdio},
    time::{Duration, SystemTime},
};

use serde_json::Value;

use self::machines::{Machines, write_synced};
use crate::harness::{assert_rejected, describe, eventually, is_running, kill, plumeria, program};

#[test]
fn setup_checks_its_surroundings_and_can_be_repeated() {
    let cluster = Machines::new();
    let (dir, disk, host) = (cluster.text("a"), cluster.text("disk"), cluster.host(1));
    let port = cluster.port();
    let init = ["init", &dir, "--advertise", &host, "--port", &port, "--disk", &disk];
    fs::create_dir(&disk).unwrap();
    fs::write(cluster.path("disk/old"), "").unwrap();
    assert_rejected(&init, 2, "is not empty");
    fs::remove_file(cluster.path("disk/old")).unwrap();
    let taken = std::net::TcpListener::bind(format!("{host}:{port}")).unwrap();
    assert_rejected(&init, 1, "another process listens there");
    drop(taken);
    assert_rejected(&["run", &dir], 2, "not a complete node directory");
    assert_rejected(&["init", &cluster.text(""), "--advertise", &host], 2, "neither empty");
    assert_rejected(&["init", &dir, "--advertise", "0.0.0.0"], 2, "--advertise");
    assert_rejected(&["join", &cluster.text("b"), "plm1-AAAA"], 2, "incomplete");

    let first = cluster.one(&init);
    let again = cluster.one(&init);
    assert_eq!((&first["changed"], &again["changed"]), (&true.into(), &false.into()));
    assert_eq!(first["cluster"], again["cluster"]);
    assert_eq!(first["next"], format!("plumeria run {dir}"));
    assert_rejected(&[&init[..], &["--replicas", "2"]].concat(), 2, "another --replicas");
    for secret in ["a/tls", "a/tls/node.key", "a/tls/ca.key"] {
        let mode = fs::metadata(cluster.path(secret)).unwrap().permissions().mode();
        assert_eq!(mode & 0o077, 0, "{secret}");
    }
}

#[test]
fn cluster_grows_and_removes_and_revokes_machines() {
    let mut cluster = Machines::new();
    cluster.init("a", &["--replicas", "2", "--no-worker"]);
    cluster.start("a");
    let (a, b) = (cluster.text("a"), cluster.text("b"));
    let token = cluster.token("a", "coordinator,block", 2);
    assert_eq!(cluster.join("b", 2, &token)["node"], 2);
    // A crash before the last write, or a lost reply, does not use up the token.
    fs::remove_file(cluster.path("b/node.toml")).unwrap();
    assert_eq!(cluster.join("b", 2, &token)["node"], 2);
    assert_eq!(cluster.join("b", 2, &token)["changed"], false);
    cluster.start("b");
    cluster.wait_for_states("b", &["up", "up"]);
    assert_rejected(&["node", "remove", &b, "a"], 1, "join another machine first");
    assert_rejected(&["node", "revoke", &b, "a"], 1, "no majority");
    assert_rejected(&["node", "remove", &b, "b"], 2, "is this machine");
    cluster.join("c", 3, &token);
    cluster.start("c");
    assert_rejected(
        &["join", &cluster.text("d"), &token, "--advertise", &cluster.host(4)],
        1,
        "used up",
    );

    join_from_standard_input(&cluster, "client", &cluster.token("a", "mount", 1));
    let client = cluster.text("client");
    assert_rejected(&["token", "create", &client, "--roles", "admin"], 1, "denied");
    assert_rejected(&["run", &client], 2, "no server role");
    cluster.run(&["mount", &client, &cluster.text("mnt"), "--detach"]);
    write_synced(&cluster.path("mnt/kept"), "kept").unwrap();
    assert_rejected(&["node", "remove", &b, "client"], 1, "unmount first");

    let block = cluster.child("c", "block");
    kill(block);
    // The map lists the killed server as up until its exit is reported, so wait for the restart first.
    eventually(|| {
        let log = fs::read_to_string(cluster.path("c.log")).unwrap();
        (log.matches("block server started").count() == 2).then_some(()).ok_or(log)
    });
    assert!(!is_running(block));
    cluster.wait_for_states("b", &["up", "up", "up", "up"]);

    cluster.run(&["node", "remove", &b, "a", "--timeout", "2m"]);
    assert_eq!(cluster.wait_for_exit("a"), Some(2));
    assert_rejected(&["run", &a], 2, "revoked or removed");
    write_synced(&cluster.path("mnt/later"), "later").unwrap();

    cluster.run(&["node", "revoke", &b, "client"]);
    // The volume has no other client, so a coordinator recovers the revoked mount.
    eventually(|| {
        let mounts = cluster.one(&["status", &b])["mounts"].to_string();
        if mounts == "[]" { Ok(()) } else { Err(mounts) }
    });
    cluster.run(&["mount", &b, &cluster.text("mnt2"), "--detach", "--timeout", "2m"]);
    assert_eq!(fs::read_to_string(cluster.path("mnt2/kept")).unwrap(), "kept");
    assert_eq!(fs::read_to_string(cluster.path("mnt2/later")).unwrap(), "later");
    eventually(|| match write_synced(&cluster.path("mnt/revoked"), "x") {
        Ok(()) => Err("the revoked mount still writes".to_owned()),
        Err(_) => Ok(()),
    });
    cluster.wait_for_states("b", &["up", "up", "revoked"]);
    cluster.run(&["umount", &cluster.text("mnt2")]);
    cluster.stop("b");
}

#[test]
fn dead_machine_is_removed_unless_it_has_the_only_copy() {
    let mut cluster = Machines::new();
    cluster.init("a", &["--replicas", "1", "--no-worker"]);
    cluster.start("a");
    cluster.join("b", 2, &cluster.token("a", "block", 1));
    cluster.start("b");
    let a = cluster.text("a");
    let wait_for_groups = |cluster: &Machines, is_enough: fn(u64) -> bool| {
        eventually(|| {
            let servers = cluster.one(&["server", "ls", &a]);
            let rows = servers["block_servers"].as_array().unwrap();
            let settled = |row: &Value| row["state"] == "up" && row["missing_groups"] == 0;
            let done = rows.iter().all(settled) && is_enough(rows[1]["groups"].as_u64().unwrap());
            done.then_some(()).ok_or_else(|| servers.to_string())
        });
    };
    wait_for_groups(&cluster, |groups| groups > 0);
    cluster.stop("b");
    cluster.wait_for_states("a", &["up", "down"]);
    assert_rejected(&["node", "remove", &a, "b"], 1, "only current copy");
    assert_rejected(&["node", "revoke", &a, "b"], 1, "only current copy");

    cluster.start("b");
    cluster.run(&["volume", "replicas", &a, "2", "--timeout", "2m"]);
    cluster.stop("b");
    cluster.wait_for_states("a", &["up", "down"]);
    cluster.run(&["node", "remove", &a, "b"]);
    cluster.run(&["node", "remove", &a, "2"]);
    cluster.wait_for_states("a", &["up"]);
    assert_eq!(cluster.one(&["server", "ls", &a])["block_servers"].as_array().unwrap().len(), 1);
}

#[test]
fn real_time_certificates_renew_and_an_expired_cluster_comes_back() {
    let mut cluster = Machines::new();
    let own_ca =
        cluster.one(&["cert", "create-ca", &cluster.text("ca"), "--cluster-id", &"1".repeat(32)]);
    let (certificate, key) = (cluster.text("ca/ca.pem"), cluster.text("ca/ca.key"));
    let flags = ["--cert-lifetime", "10s", "--ca-cert", &certificate, "--ca-key", &key];
    cluster.init("a", &[&flags[..], &["--replicas", "1", "--no-worker"]].concat());
    cluster.start("a");
    cluster.join("b", 2, &cluster.token("a", "block", 1));
    cluster.start("b");
    join_from_standard_input(&cluster, "client", &cluster.token("a", "mount", 1));
    let (client, mnt) = (cluster.text("client"), cluster.text("mnt"));
    let show = |cluster: &Machines, name: &str| cluster.one(&["cert", "show", &cluster.text(name)]);
    assert_eq!(show(&cluster, "client")["ca"], own_ca["ca"]);
    cluster.run(&["mount", &client, &mnt, "--detach"]);
    let first = show(&cluster, "client")["expires_at"].clone();
    eventually(|| {
        let renewed = show(&cluster, "client")["expires_at"] != first;
        renewed.then_some(()).ok_or_else(|| "the mount has not renewed its certificate".to_owned())
    });
    write_synced(&cluster.path("mnt/kept"), "kept").unwrap();
    cluster.run(&["umount", &mnt]);
    cluster.stop("b");
    cluster.stop("a");

    for name in ["a", "b", "client"] {
        let expiry = humantime::parse_rfc3339(show(&cluster, name)["expires_at"].as_str().unwrap());
        let left = expiry.unwrap().duration_since(SystemTime::now() - Duration::from_secs(1));
        std::thread::sleep(left.unwrap_or_default());
    }
    let offline = plumeria(&["cert", "show", &client]);
    assert!(describe(&offline).contains("(expired)"), "{}", describe(&offline));
    cluster.spawn("b");
    cluster.start("a");
    cluster.run(&["mount", &client, &mnt, "--detach", "--timeout", "2m"]);
    assert_eq!(fs::read_to_string(cluster.path("mnt/kept")).unwrap(), "kept");
    cluster.wait_for_states("a", &["up", "up", "up"]);
    cluster.run(&["umount", &mnt]);
}

fn join_from_standard_input(cluster: &Machines, name: &str, token: &str) {
    let mut join = Command::new(program());
    join.args(["join", &cluster.text(name), "-", "--name", name]);
    let mut join = join.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    writeln!(join.stdin.take().unwrap(), "{token}").unwrap();
    let output = join.wait_with_output().unwrap();
    assert!(output.status.success(), "{}", describe(&output));
}

#[test]
fn read_only_node_follows_a_volume() {
    let mut cluster = Machines::new();
    cluster.init("a", &["--replicas", "1", "--no-worker"]);
    cluster.start("a");
    join_from_standard_input(&cluster, "reader", &cluster.token("a", "mount-ro", 1));
    let follow =
        ["mount", &cluster.text("reader"), &cluster.text("mnt2"), "-o", "follow=3s", "--detach"];
    assert_rejected(&follow, 1, "no file system yet");
    cluster.run(&["mount", &cluster.text("a"), &cluster.text("mnt"), "--detach"]);
    cluster.run(&follow);
    fs::write(cluster.path("mnt/file"), "text").unwrap();
    let read = || fs::read_to_string(cluster.path("mnt2/file")).unwrap_or_default();
    eventually(|| (read() == "text").then_some(()).ok_or_else(String::new));
}
