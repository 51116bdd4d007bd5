//! Machines that are reinstalled, renamed or copied, and keep their data disks.

use std::fs;

use serde_json::{Value, json};

use super::{
    disk_commands::{await_disks, rejected, run},
    machines::{Machines, write_synced},
};
use crate::harness::eventually;

/// The flags of the machine with the number `machine` and the disk `disk`.
fn place(cluster: &Machines, name: &str, machine: u8, disk: &str) -> String {
    let (host, port) = (cluster.host(machine), cluster.port());
    format!("--name {name} --advertise {host} --port {port} --disk @{disk}")
}

fn reinstall(cluster: &mut Machines, name: &str) {
    cluster.stop(name);
    fs::remove_dir_all(cluster.path(name)).unwrap();
}

/// The random id of a disk's directory is in this file, so the file changes if the disk is formatted.
fn label(cluster: &Machines, disk: &str) -> String {
    fs::read_to_string(cluster.path(disk).join("format")).unwrap()
}

fn domains(cluster: &Machines) -> Vec<Value> {
    let listed = run(cluster, "server ls @a");
    listed["block_servers"].as_array().unwrap().iter().map(|it| it["domain"].clone()).collect()
}

#[test]
fn reinstalled_machines_adopt_their_disks() {
    let mut cluster = Machines::new();
    let (a, b) = (place(&cluster, "a", 1, "disk-a"), place(&cluster, "b", 2, "disk-b"));
    let settings = "--replicas 2 --no-worker";
    let id = run(&cluster, &format!("init @a {a} {settings}"))["cluster"].clone();
    cluster.start("a");
    let token = cluster.token("a", "block", 3);
    run(&cluster, &format!("join @b {token} {b} --domain rack"));
    cluster.start("b");
    run(&cluster, "health @a --wait");
    run(&cluster, "mount @a @mnt --detach");
    write_synced(&cluster.path("mnt/file"), "synced").unwrap();
    run(&cluster, "umount @mnt");
    let labels = [label(&cluster, "disk-a"), label(&cluster, "disk-b")];

    let elsewhere = place(&cluster, "c", 3, "disk-b");
    rejected(&cluster, &format!("join @c {token} {elsewhere}"), 1, "node 2, which is running");
    reinstall(&mut cluster, "b");
    cluster.wait_for_states("a", &["up", "down"]);
    rejected(&cluster, &format!("join @b {token} {b} --disk @new"), 2, "plumeria disk add");
    let joined = run(&cluster, &format!("join @b {token} {b}"));
    assert_eq!((&joined["node"], &joined["adopted"]), (&json!(2), &json!([201])));
    cluster.start("b");
    await_disks(&cluster, "b", &[(201, "up")]);
    assert_eq!(domains(&cluster), ["a", "rack"]);

    // All system disks are lost, and with them the CA and the volume map.
    reinstall(&mut cluster, "b");
    reinstall(&mut cluster, "a");
    rejected(&cluster, &format!("init @a {a}"), 2, "holds the data of block server 101");
    assert_eq!(run(&cluster, &format!("init @a --adopt {a} {settings}"))["cluster"], id);
    cluster.spawn("a");
    let token =
        run(&cluster, "token create @a --roles coordinator,block --uses 2")["token"].clone();
    let token = token.as_str().unwrap();
    let empty = place(&cluster, "d", 4, "new");
    rejected(&cluster, &format!("join @d {token} {empty}"), 1, "recover from-blocks");
    assert_eq!(run(&cluster, &format!("join @b {token} {b}"))["node"], 2);
    cluster.spawn("b");
    cluster.stop("a");
    run(&cluster, "recover from-blocks @a --yes");
    cluster.start("a");
    cluster.wait_for_states("a", &["up", "up"]);
    eventually(|| {
        let found = domains(&cluster);
        (found == ["a", "b"]).then_some(()).ok_or_else(|| format!("{found:?}"))
    });
    run(&cluster, "health @a --wait");
    assert_eq!([label(&cluster, "disk-a"), label(&cluster, "disk-b")], labels);
    run(&cluster, "mount @b @mnt --detach");
    assert_eq!(fs::read_to_string(cluster.path("mnt/file")).unwrap(), "synced");
    run(&cluster, "umount @mnt");
}

#[test]
fn node_changes_its_place_and_its_directory() {
    let mut cluster = Machines::new();
    cluster.init("old", &["--replicas", "1", "--no-worker"]);
    cluster.start("old");
    let (token, host) = (cluster.token("old", "block", 1), cluster.host(7));
    rejected(&cluster, &format!("join @old {token} --domain rack"), 2, "plumeria node set");
    rejected(&cluster, "node set @old --domain rack", 1, "stop that one first");
    cluster.stop("old");

    fs::rename(cluster.path("old"), cluster.path("a")).unwrap();
    run(&cluster, &format!("node set @a --name a --domain rack --advertise {host}"));
    cluster.start("a");
    assert!(!cluster.path("old").exists());
    eventually(|| {
        let node = run(&cluster, "node ls @a")["nodes"][0].clone();
        let found = json!([node["name"], node["host"], node["state"], domains(&cluster)]);
        (found == json!(["a", host, "up", ["rack"]])).then_some(()).ok_or_else(|| found.to_string())
    });

    // Release 0.2.0 wrote absolute paths.
    cluster.stop("a");
    let file = cluster.path("a/client.toml");
    let relative = fs::read_to_string(&file).unwrap();
    let absolute = relative.replace("\"tls\"", &format!("{:?}", cluster.text("old/tls")));
    fs::write(&file, absolute).unwrap();
    rejected(&cluster, "server ls @a", 2, "--relocate");
    assert_eq!(run(&cluster, "node set @a --relocate")["changed"], true);
    assert_eq!(fs::read_to_string(&file).unwrap(), relative);
}
