//! Disks whose index and journals are on an SSD.

use std::{fs, os::unix::fs::FileExt as _};

use rustix::fs::{FallocateFlags, XattrFlags, fsetxattr};

use super::machines::{Machines, write_synced};
use crate::{
    full_disk::SmallDisk,
    harness::assert_rejected,
    shell::{sh, wait_until},
};

const PRELUDE: &str = r#"healthy() { $P health a --wait --timeout 2m > /dev/null; }
says() { { $P "$1" ${3:-} a || true; } 2>&1 | grep -F -- "$2" > /dev/null; }
"#;

#[test]
fn halves_move_and_a_lost_ssd_costs_only_its_servers_copies() {
    let mut cluster = Machines::new();
    let [a, mnt, ssd, d1, d2, d3] =
        ["a", "mnt", "ssd", "d1", "d2", "d3"].map(|it| cluster.text(it));
    for (parent, problem) in [(&d1, "inside the disk"), (&ssd, "does not exist")] {
        assert_rejected(&["init", &a, "--disk", &d1, "--fast", &format!("{parent}/x")], 2, problem);
    }
    cluster.init("a", &["--no-worker", "--disk", &d1, "--disk", &d2, "--fast", &ssd]);
    cluster.start("a");
    cluster.run(&["disk", "add", &a, &d3, "--timeout", "2m"]);
    let run = |cluster: &Machines, script: &str| sh(cluster, &format!("{PRELUDE}{script}"));
    run(&cluster, "for n in 2 3; do $P server set a 10$n --domain rack$n; done; healthy");
    // The three servers have one machine, and two of them one SSD.
    run(&cluster, "await says health 'at least 2 copies'; says disk ssd/block-102 ls");
    cluster.run(&["mount", &a, &mnt, "--detach", "--timeout", "2m"]);
    write_synced(&cluster.path("mnt/file"), "synced").unwrap();

    run(
        &cluster,
        "$P disk set a d3 --fast other --timeout 2m; test -d other/block-103/index -a ! -e d3/index; healthy",
    );
    run(
        &cluster,
        "$P disk set a 103 --no-fast --timeout 2m; test -d d3/index -a ! -e other/block-103; healthy",
    );
    cluster.run(&["umount", &mnt]);

    cluster.stop("a");
    run(&cluster, "test -s ssd/block-101/extents.metadata/33554432");
    fs::rename(&ssd, cluster.path("lost")).unwrap();
    fs::create_dir(&ssd).unwrap();
    cluster.start("a");
    run(
        &cluster,
        "await says health 'ssd/block-102 is missing'; says disk 'block-101 is missing' ls; test -d d1/extents",
    );
    assert_rejected(&["disk", "set", &a, "101", "--fast", &ssd], 1, "block-101 is missing");
    run(
        &cluster,
        "$P disk replace a ssd --timeout 2m; healthy; test -d ssd/block-101/index -a -d ssd/block-102/index",
    );
    run(&cluster, "$P server scrub a --timeout 2m");
    cluster.run(&["mount", &a, &mnt, "--detach", "--timeout", "2m"]);
    assert_eq!(fs::read_to_string(cluster.path("mnt/file")).unwrap(), "synced");
    cluster.run(&["umount", &mnt]);
}

#[test]
fn no_command_puts_a_servers_directory_inside_anothers() {
    let mut cluster = Machines::new();
    let [a, b, ssd, d1, d2] = ["a", "b", "ssd", "d1", "d2"].map(|it| cluster.text(it));
    let half = format!("{ssd}/block-101");
    assert_rejected(&["init", &a, "--disk", &half, "--fast", &ssd], 2, "fast halves");
    fs::remove_dir_all(&ssd).unwrap();
    for own in ["a/coordinator", "a/worker/disk"].map(|it| cluster.text(it)) {
        assert_rejected(&["init", &a, "--disk", &own], 2, "coordinator or worker");
        assert_rejected(&["init", &a, "--disk", &d1, "--fast", &own], 2, "coordinator or worker");
    }
    cluster.init("a", &["--no-worker", "--replicas", "1", "--disk", &d1, "--fast", &ssd]);
    cluster.start("a");
    let [mnt, on_mount] = ["mnt", "mnt/disk"].map(|it| cluster.text(it));
    cluster.run(&["mount", &a, &mnt, "--detach", "--timeout", "2m"]);
    assert_rejected(&["disk", "add", &a, &on_mount], 2, "a Plumeria mount");
    assert_rejected(&["disk", "set", &a, "101", "--fast", &on_mount], 2, "a Plumeria mount");
    cluster.run(&["umount", &mnt]);
    sh(&cluster, &format!("{PRELUDE}healthy; ln -s ssd/block-101 link; mkdir ssd/block-101/own"));
    assert_rejected(&["disk", "set", &a, "101", "--fast", &half], 2, &format!("pass {ssd}"));
    for taken in ["ssd/block-101/own", "link/new", "d1/extents/new", "a/coordinator/new"] {
        let inside = cluster.text(taken);
        for command in [
            &["disk", "set", &a, "101", "--fast", &inside][..],
            &["disk", "add", &a, &inside],
            &["disk", "add", &a, &d2, "--fast", &inside],
            &["init", &inside, "--disk", &d2],
            &["init", &b, "--disk", &inside],
            &["init", &b, "--disk", &d2, "--fast", &inside],
            &["dev", &inside, &cluster.text("mnt"), "--detach"],
        ] {
            assert_rejected(command, 2, "is inside");
        }
    }
    sh(
        &cluster,
        &format!("{PRELUDE}is_empty link/own; test -d link/index -a ! -e link/new; healthy"),
    );
}

#[test]
fn as_root_fast_half_in_memory_is_refused_for_a_persistent_disk() {
    let mut cluster = Machines::new();
    let _memory = SmallDisk::mount(cluster.path("memory"), "2g");
    // The scratch directory may itself be in memory.
    let persistent = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let [d1, d2] = ["d1", "d2"].map(|it| persistent.path().join(it).display().to_string());
    let [a, fast] = ["a", "memory/fast"].map(|it| cluster.text(it));
    assert_rejected(&["init", &a, "--disk", &d1, "--fast", &fast], 2, "in memory");
    cluster.init("a", &["--no-worker", "--replicas", "1", "--disk", &d1]);
    cluster.start("a");
    assert_rejected(&["disk", "add", &a, &d2, "--fast", &fast], 2, "in memory");
    assert_rejected(&["disk", "set", &a, "101", "--fast", &fast], 2, "in memory");
    // A hand-written setting moves nothing there.
    let edit = format!("sed -i '1i fast = \"{fast}\"' a/block-101.toml; mkdir -p {fast}");
    let check = "await says doctor 'is in memory'; is_empty memory/fast; healthy";
    sh(&cluster, &format!("{PRELUDE}healthy; {edit}; {check}"));
    cluster.stop("a");
}

/// The SSD fills up with the server's own metadata, and then with another program's file.
#[test]
fn as_root_accepted_writes_are_synced_and_deleted_beside_a_full_ssd() {
    const MIB: u64 = 1 << 20;
    let mut cluster = Machines::new();
    let _disks =
        [("d1", "2g"), ("ssd", "600m")].map(|it| SmallDisk::mount(cluster.path(it.0), it.1));
    let [a, mnt, ssd, d1] = ["a", "mnt", "ssd", "d1"].map(|it| cluster.text(it));
    cluster.init("a", &["--no-worker", "--replicas", "1", "--disk", &d1, "--fast", &ssd]);
    cluster.start("a");
    cluster.run(&["mount", &a, &mnt, "--detach", "--timeout", "2m"]);
    let leave_free = |mib: u64| {
        let stat = rustix::fs::statvfs(&ssd).unwrap();
        let other = fs::File::create(cluster.path(&format!("ssd/other-{mib}"))).unwrap();
        let excess = stat.f_bavail * stat.f_frsize - mib * MIB;
        rustix::fs::fallocate(&other, FallocateFlags::empty(), 0, excess).unwrap();
    };
    leave_free(240);
    for number in 0..1000 {
        let file = fs::File::create(cluster.path(&format!("mnt/{number}"))).unwrap();
        fsetxattr(&file, "user.large", &vec![1; 60_000], XattrFlags::empty()).unwrap();
    }
    cluster.run(&["sync", &mnt]);
    let database = fs::File::create(cluster.path("mnt/database")).unwrap();
    for number in 0..400 {
        database.write_all_at(&vec![2; 1 << 16], (number * 7 % 200) << 16).unwrap();
        database.sync_all().unwrap();
    }

    database.write_all_at(&vec![3; 4 << 20], 100 * MIB).unwrap();
    leave_free(120);
    let is_full = || rustix::fs::statvfs(&mnt).unwrap().f_bavail == 0;
    wait_until("the volume is full", is_full);
    database.sync_all().unwrap();
    drop(database);
    sh(&cluster, "rm mnt/*; $P sync mnt; $P umount mnt");
    cluster.stop("a");
}
