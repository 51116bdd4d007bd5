//! The cluster frees the deleted and truncated files that their mounts have left behind.

use std::{
    fs::{self, File},
    io::Read as _,
};

use crate::{
    harness::{Cluster, eventually},
    shell::sh,
};

fn fsck(cluster: &Cluster, volume: &str) -> serde_json::Value {
    cluster.json(&["fsck", &cluster.text("data"), "--volume", volume]).remove(0)
}

fn mount(cluster: &Cluster, flags: &[&str]) -> u32 {
    let (data, mountpoint) = (cluster.text("data"), cluster.text("mnt2"));
    let started = cluster.json(&[&["mount", &data, &mountpoint, "--detach"], flags].concat());
    started[0]["pid"].as_u64().unwrap() as u32
}

/// Waits for the sweeper's log line. Polling with `fsck` would itself request a sweep.
fn assert_swept(cluster: &Cluster, volume: &str) {
    eventually(|| {
        let log = sh(cluster, "cat data/run/*.log");
        let is_freed = |line: &str| line.contains("freed deleted files") && line.contains(volume);
        log.lines().any(is_freed).then_some(()).ok_or_else(|| format!("{volume} is not swept"))
    });
    assert_eq!(fsck(cluster, volume)["orphans"], 0);
}

#[test]
fn orphans_are_freed_whichever_mounts_remain() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    sh(&cluster, "mkdir mnt/team mnt3; $P quota set mnt/team --bytes 10MiB");
    sh(&cluster, "$P volume create data other; $P mount data mnt3 --volume other --detach");

    // `main` keeps an idle mount, and `copy` inherits the orphan and is never mounted.
    let pid = mount(&cluster, &[]);
    sh(&cluster, "head -c 8M /dev/zero >mnt2/team/scratch");
    let scratch = File::open(cluster.path("mnt2/team/scratch")).unwrap();
    sh(&cluster, "rm mnt2/team/scratch; $P sync mnt2");
    let report = fsck(&cluster, "main");
    assert_eq!((&report["orphans"], &report["abandoned_orphans"]), (&1.into(), &0.into()));
    sh(&cluster, "$P volume clone data main copy");
    cluster.crash_second(pid);
    drop(scratch);
    assert_swept(&cluster, "copy");
    assert_swept(&cluster, "main");
    fs::write(cluster.path("mnt/team/new"), vec![0; 8 << 20]).unwrap();

    // `other` keeps only a read-only mount, which closes the file after the deleter has gone.
    sh(&cluster, "echo data >mnt3/file");
    mount(&cluster, &["--volume", "other", "-o", "ro"]);
    let mut file = File::open(cluster.path("mnt2/file")).unwrap();
    sh(&cluster, "rm mnt3/file; $P umount mnt3");
    let mut content = String::new();
    file.read_to_string(&mut content).unwrap();
    assert_eq!(content, "data\n");
    drop(file);
    assert_swept(&cluster, "other");
    sh(&cluster, "$P umount mnt2");
}

#[test]
fn truncation_of_a_killed_mount_is_finished_without_another_mount() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    sh(&cluster, "$P volume create data other");
    let pid = mount(&cluster, &["--volume", "other"]);
    sh(&cluster, "head -c 1M /dev/zero >mnt2/file; $P sync mnt2");
    // The new data stays in the cache, and keeps the old extent in use. Only the truncation is synced.
    sh(&cluster, "head -c 1M /dev/zero >mnt2/file; mkdir mnt2/dir; sync mnt2");
    cluster.crash_second(pid);
    eventually(|| {
        let report = fsck(&cluster, "other");
        let is_freed = report["bytes"] == 0 && report["runs"] == 1;
        is_freed.then_some(()).ok_or_else(|| report.to_string())
    });
}
