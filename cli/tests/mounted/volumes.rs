//! Named volumes and clones, with real mounts, workers and crashes.

use std::{fs, process::Command};

use launcher::Process;
use serde_json::json;

use crate::{
    harness::{Cluster, assert_rejected, describe, eventually, program},
    shell::{sh, shell},
    timers::DEADLINE,
};

fn mount(cluster: &Cluster, volume: &str) -> u32 {
    let flags = ["--volume", volume, "--detach"];
    let (data, mountpoint) = (cluster.text("data"), cluster.text("mnt2"));
    let started = cluster.json(&[&["mount", &data, &mountpoint], &flags[..]].concat());
    started[0]["pid"].as_u64().unwrap() as u32
}

#[test]
fn clone_and_source_change_independently() {
    let cluster = Cluster::new();
    cluster.start(&["--lock-shards", "2"]);
    sh(&cluster, "head -c 3M /dev/urandom >old; cp old mnt/file; mkdir mnt/dir; touch mnt/gone");
    sh(&cluster, "$P volume clone data main copy");
    mount(&cluster, "copy");
    sh(
        &cluster,
        r#"
        echo main >mnt/dir/new; echo copy >mnt2/dir/new; rm mnt/gone; test -e mnt2/gone
        printf x | dd of=mnt2/file bs=1 seek=70000 conv=notrunc; sync mnt2/file
        cmp -n 70000 old mnt2/file; cmp -i 70001 old mnt2/file
        flock mnt/file flock --nonblock mnt2/file true
        $P snapshot create mnt2 own; $P quota set mnt2/dir --inodes 5
        test ! -e mnt/.snapshots/own; test "$($P quota ls data --json)" = '{"quotas":[]}'
        $P umount mnt2; $P fsck data --volume copy --data; $P stop data
        "#,
    );
    cluster.start(&[]);
    sh(&cluster, "$P volume clone data copy second --snapshot own");
    let data = cluster.text("data");
    assert_rejected(&["volume", "delete", &data, "copy"], 1, "has snapshots");
    sh(&cluster, "$P volume delete data copy --with-snapshots; cmp old mnt/file; rm mnt/file");
    mount(&cluster, "second");
    let seen = sh(&cluster, "cmp -i 70001 old mnt2/file; cat mnt/dir/new mnt2/dir/new");
    assert_eq!(seen.split_whitespace().collect::<Vec<_>>(), ["main", "copy"]);
    let volumes = &cluster.json(&["volume", "ls", &data])[0]["volumes"];
    assert_eq!((&volumes[1]["name"], &volumes[1]["clone_of"]), (&json!("second"), &json!("copy")));
    assert_eq!(volumes[0]["snapshots"], json!([]), "the temporary snapshot is left");
    assert_rejected(&["volume", "delete", &data, "second"], 1, "unmount it first");
    assert_rejected(&["volume", "delete", &data, "main"], 1, "cannot be deleted");
    assert_rejected(&["volume", "create", &data, "second"], 1, "exists");
    sh(&cluster, "$P fsck mnt; $P fsck mnt2; $P umount mnt2");
}

#[test]
fn killed_mount_is_recovered_on_its_own_volume() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    sh(&cluster, "$P volume create data other");
    let pid = mount(&cluster, "other");
    sh(&cluster, "mkdir mnt2/dir; echo kept >mnt2/dir/file; sync mnt2/dir/file");
    cluster.crash_second(pid);
    // The mount of the main volume can recover sessions, but must leave this one to the coordinator.
    eventually(|| {
        let mounts = cluster.status()["mounts"].to_string();
        if mounts.contains("(volume other)") { Err(mounts) } else { Ok(()) }
    });
    let pid = mount(&cluster, "other");
    assert_eq!(fs::read_to_string(cluster.path("mnt2/dir/file")).unwrap(), "kept\n");
    assert!(!cluster.path("mnt/dir").exists());

    cluster.crash_second(pid);
    eventually(|| {
        let deleted = shell(&cluster, "$P volume delete data other");
        deleted.status.success().then_some(()).ok_or_else(|| describe(&deleted))
    });
    sh(&cluster, "$P volume create data other");
    mount(&cluster, "other");
    assert_eq!(sh(&cluster, "ls -A mnt2").trim(), "");
    assert!(!cluster.status()["health"]["problems"].to_string().contains("is dead"));
    sh(&cluster, "$P umount mnt2");
}

#[test]
fn jobs_run_on_the_volume_of_their_paths() {
    let cluster = Cluster::new();
    cluster.start(&["--processes"]);
    sh(&cluster, "echo main >mnt/in; $P volume clone data main copy");
    mount(&cluster, "copy");
    let count = |arguments: &str, output: &str| {
        sh(&cluster, &format!("$P mr run wordcount {arguments} 2>log >&2; cat {output}/part-*"))
    };
    sh(&cluster, "echo copy >mnt2/in");
    assert_eq!(count("mnt2/in mnt2/a", "mnt2/a").trim(), "copy\t1");
    sh(&cluster, "grep 'runs in this process' log");

    sh(
        &cluster,
        r#"sed -e 's/^node = 21/node = 31\nlisten = "unix:w31"/; s/worker-21/worker-31/' \
            -e '/^\[\[client.workers/,$d; s/^\[client\]/&\nvolume = "copy"/' \
            data/run/worker-21.toml >worker.toml"#,
    );
    let (config, log) = (cluster.text("worker.toml"), cluster.path("worker.log"));
    let mut worker =
        Process::start(Command::new(program()).args(["worker", "--config", &config]), &log)
            .unwrap();
    eventually(|| {
        let registered = cluster.status()["registered"].to_string();
        registered.contains("/workers/31").then_some(()).ok_or(fs::read_to_string(&log).unwrap())
    });
    assert_eq!(count("--cluster data --volume copy /in /b", "mnt2/b").trim(), "copy\t1");
    sh(&cluster, "if grep 'runs in this process' log; then exit 1; fi");
    assert_eq!(count("mnt/in mnt/c", "mnt/c").trim(), "main\t1");
    let stream = "$P mr streaming --cluster data --volume copy -input /in -output /d -mapper cat";
    assert_eq!(sh(&cluster, &format!("{stream} >&2; cat mnt2/d/part-*")).trim(), "copy");
    let mixed = ["mr", "run", "wordcount", &cluster.text("mnt/in"), &cluster.text("mnt2/e")];
    assert_rejected(&mixed, 2, "different clusters or volumes");

    sh(&cluster, "$P umount mnt2; $P volume delete data copy");
    assert_ne!(worker.wait_for_exit(DEADLINE).unwrap().code(), Some(0));
}
