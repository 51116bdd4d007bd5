//! What unmounting and syncing guarantee, and what happens when a daemon is signalled, frozen or
//! dead.

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path};

use crate::{
    harness::{Cluster, Frozen, assert_rejected, describe, is_mounted, is_running, kill, plumeria},
    sessions::crash,
    shell::{Background, in_namespace, sh, shell, wait_until},
};

/// Writes a file that is too large for the journal and stays in the daemon's cache.
fn write_unsynced(path: &Path) {
    fs::write(path, content()).unwrap();
}

fn content() -> Vec<u8> {
    (0..500_000_u32).flat_map(u32::to_le_bytes).collect()
}

fn assert_intact(path: &Path) {
    let read = fs::read(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    assert!(read == content(), "{} has {} bytes or wrong ones", path.display(), read.len());
}

#[test]
fn namespace_umount_8_waits_for_write_back_with_loop_device() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    write_unsynced(&cluster.path("source"));
    // In a namespace of its own, no other test's namespace can hold a copy of the mount.
    let script = "$P mount data mnt2 --detach > /dev/null; cp source mnt2/file
        sequence=/sys/dev/block/$(mountpoint -d mnt2)/diskseq; echo $sequence $(cat $sequence)
        daemon=$(cat data/run/mount-mnt2.pid); umount mnt2; kill -KILL $daemon || true";
    let printed = sh(&cluster, in_namespace(&cluster, script));
    assert_intact(&cluster.path("mnt/file"));
    // The disk sequence number changes when a loop device is detached, and is never reused.
    let (file, attached) = printed.split_once(' ').expect("the mount has a block device");
    let sequence = || fs::read_to_string(file).unwrap_or_default();
    wait_until("the loop device to clear", || sequence().trim() != attached);
}

/// Whether the running kernel is recent enough to send SYNCFS to a `fuseblk` daemon.
fn kernel_forwards_sync() -> bool {
    crate::harness::kernel_is_at_least(6, 18)
}

#[test]
fn synced_data_survives_a_kill_with_loop_device() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    sh(&cluster, "mkdir mnt3 mnt/a mnt/b; $P mount data mnt3 --detach -o nofuseblk");
    let daemons = [cluster.mount_second(), cluster.pid("mount-mnt3")];
    write_unsynced(&cluster.path("mnt2/a/file"));
    write_unsynced(&cluster.path("mnt3/b/file"));
    sh(&cluster, if kernel_forwards_sync() { "sync -f mnt2/a/file" } else { "$P sync mnt2" });
    let report = cluster.json(&["sync", &cluster.text("mnt3/b/file")]);
    let frozen = Frozen::new(daemons[1]);
    cluster.crash_second(daemons[0]);
    crash(cluster.path("data"), daemons[1], &cluster.text("mnt3"));
    drop(frozen);
    assert_eq!(report, [serde_json::json!({"synced": [cluster.path("mnt3")]})]);
    assert_intact(&cluster.path("mnt/a/file"));
    assert_intact(&cluster.path("mnt/b/file"));

    assert_rejected(&["sync", &cluster.text("mnt3")], 1, "died");
    assert_rejected(&["sync", &cluster.text("data")], 2, "not inside a Plumeria mount");
    assert_rejected(&["sync", &cluster.text("mnt/missing")], 2, "missing");
}

#[test]
fn namespace_without_loop_device_uses_fuse() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    let script = "mount --bind /dev/null /dev/loop-control; $P mount data mnt2 --detach -q; \
        echo kept > mnt2/file; findmnt -no FSTYPE mnt2; $P umount mnt2 > /dev/null";
    assert_eq!(sh(&cluster, in_namespace(&cluster, script)), "fuse.plumeria");
    assert_eq!(fs::read_to_string(cluster.path("mnt/file")).unwrap(), "kept\n");
    let log = fs::read_to_string(cluster.path("data/run/mount-mnt2.log")).unwrap();
    assert!(log.contains("will not wait for write-back"), "{log}");
}

#[test]
fn real_time_umount_waits_for_a_short_use() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    for option in ["rw", "nofuseblk"] {
        sh(&cluster, &format!("$P mount data mnt2 --detach -o {option}"));
        let holder = Background::holding(&cluster, "mnt2");
        assert_rejected(&["umount", &cluster.text("mnt2")], 1, "is in use");
        drop(holder);
        sh(&cluster, "{ sleep 0.3 & } 3<mnt2; $P umount mnt2");
        assert!(!is_mounted(&cluster.path("mnt2")));
    }
}

#[test]
fn umount_of_a_dead_daemon_reports_lost_changes() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    let daemon = cluster.mount_second();
    let holder = Background::holding(&cluster, "mnt2");
    kill(daemon);
    assert_rejected(&["umount", &cluster.text("mnt2")], 1, "again; also, the daemon has died");
    drop(holder);
    assert_rejected(&["umount", &cluster.text("mnt2")], 1, "unmounted, but the daemon has died");
    assert!(!is_mounted(&cluster.path("mnt2")));
}

/// Runs `script` between the sync of `plumeria umount mnt2` and its unmount. Returns the command's output.
fn umount_around(cluster: &Cluster, script: &str) -> String {
    // The command starts its own program again for the system call, and finds a script there.
    let stand_in = format!("#!/bin/bash -e\n{script}\nexec $P \"$@\"\n");
    fs::write(cluster.path("stand-in"), stand_in).unwrap();
    let run = "cp $P copy; chmod +x stand-in; exec 3<copy; mv stand-in copy
        /proc/self/fd/3 umount mnt2 --json 2>&1 || echo exit code $?";
    sh(cluster, run)
}

/// Checks a late write that is saved, and two that are lost. `mount` must mount `mnt2`.
fn assert_late_writes_are_reported(mount: &str, clean_up: &str) {
    let cluster = Cluster::new();
    cluster.start(&["--processes"]);
    sh(&cluster, &format!("mkdir mnt/a mnt/b mnt/c; {mount}"));
    let saved = umount_around(&cluster, "echo late > mnt2/a/file");
    assert!(saved.contains(r#""written_back":true"#), "{saved}");
    assert!(saved.contains(r#""confirmed":true"#), "{saved}");
    sh(&cluster, clean_up);
    assert_eq!(sh(&cluster, "cat mnt/a/file"), "late");

    let kill_daemon = "echo late > mnt2/b/file; kill -KILL $(cat data/run/mount-mnt2.pid)";
    let servers = "$(cat data/run/block-*.pid data/run/coordinator-*.pid)";
    let freeze =
        format!("exec 4> mnt2/c/file; echo 1 >&4; kill -STOP {servers}; echo 2 >&4; exec 4>&-");
    for fault in [kill_daemon, &freeze] {
        sh(&cluster, mount);
        let failed = umount_around(&cluster, fault);
        sh(&cluster, &format!("kill -CONT {servers}; {clean_up}"));
        assert!(failed.contains("may be lost") && failed.ends_with("exit code 1"), "{failed}");
    }
}

#[test]
fn real_time_umount_reports_the_fate_of_a_late_write() {
    assert_late_writes_are_reported("$P mount data mnt2 --detach -o soft", "true");
}

#[test]
fn real_time_late_write_is_reported_beside_a_bind_mount() {
    assert_late_writes_are_reported(
        "$P mount data mnt2 --detach -o soft; mkdir -p bound; mount --bind mnt2 bound",
        "kill -KILL $(cat data/run/mount-mnt2.pid) || true; $P umount --force bound
        rm -f data/run/mount-mnt2.pid",
    );
}

#[test]
fn umount_says_what_it_cannot_confirm() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    let remove_socket = "IFS=: read major minor <<<$(mountpoint -d mnt2)
        rm /run/plumeria-mounts/$((major << 20 | minor)).sock";
    for (option, confirmed) in [("rw", false), ("ro", true)] {
        sh(&cluster, &format!("$P mount data mnt2 --detach -o {option}; {remove_socket}"));
        let report = cluster.json(&["umount", &cluster.text("mnt2")]).remove(0);
        assert_eq!(report["written_back"], true);
        assert_eq!(report["confirmed"], confirmed);
    }

    sh(&cluster, "$P mount data mnt2 --detach");
    let reloaded = umount_around(&cluster, "$P reload mnt2; echo late > mnt2/file");
    assert!(reloaded.contains("has not confirmed"), "{reloaded}");
    assert!(reloaded.contains(r#""written_back":false"#), "{reloaded}");
}

#[test]
fn umount_confirms_a_mount_that_another_process_removes() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    cluster.mount_second();
    let report = umount_around(&cluster, "echo late > mnt2/file; umount mnt2; exit 1");
    assert!(report.contains(r#""confirmed":true"#) && !report.contains("warning"), "{report}");
    assert_eq!(sh(&cluster, "cat mnt/file"), "late");
}

#[test]
fn concurrent_mounts_start_with_loop_devices() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    let script = "for i in $(seq 10); do mkdir m$i; $P mount data m$i --detach -q & done; wait; \
        for i in $(seq 10); do findmnt -no FSTYPE,SOURCE m$i; done | sort | uniq -c";
    let expected = format!("10 fuseblk.fuse.plumeria {}", cluster.text("data/run/client.toml"));
    assert_eq!(sh(&cluster, script), expected);
    sh(&cluster, "echo shared > m1/file; cmp m1/file m10/file; umount m[0-9]*");
}

#[test]
fn sighup_shuts_down_unless_ignored() {
    let cluster = Cluster::new();
    let mut dev = Background::start(&cluster, "exec env --default-signal=HUP $P dev data mnt");
    wait_until("the mount", || is_mounted(&cluster.path("mnt")));
    let mut immune = Background::start(&cluster, "exec nohup $P mount data mnt2");
    wait_until("the second mount", || is_mounted(&cluster.path("mnt2")));
    let ignored =
        sh(&cluster, &format!("awk '/^SigIgn/ {{print $2}}' /proc/{}/status", immune.pid()));
    assert_eq!(u64::from_str_radix(&ignored, 16).unwrap() & 1, 1, "SIGHUP is no longer ignored");
    sh(&cluster, &format!("kill -HUP {0}; echo alive > mnt2/other; kill -TERM {0}", immune.pid()));
    assert!(immune.succeeds());

    write_unsynced(&cluster.path("mnt/file"));
    sh(&cluster, &format!("kill -HUP {}", dev.pid()));
    assert!(dev.succeeds() && !is_mounted(&cluster.path("mnt")));
    cluster.start(&[]);
    assert_intact(&cluster.path("mnt/file"));
}

#[test]
fn daemon_unmounts_only_its_own_mount() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    sh(&cluster, "touch mnt/held");
    for ending in ["last file closed", "terminated"] {
        sh(&cluster, "rm -f data/run/mount-mnt2*.pid");
        let old = cluster.mount_second();
        write_unsynced(&cluster.path("mnt2").join(ending));
        let holder = Background::holding(&cluster, "mnt2/held");
        sh(&cluster, "umount -l mnt2; $P mount data mnt2 --detach");
        let target = if ending == "terminated" { old } else { holder.pid() };
        sh(&cluster, &format!("kill -TERM {target}"));
        wait_until("the old daemon to end", || !is_running(old));
        assert!(is_mounted(&cluster.path("mnt2")), "{ending}: the new mount is gone");
        assert_intact(&cluster.path("mnt2").join(ending));
        cluster.run(&["umount", &cluster.text("mnt2")]);
    }

    sh(&cluster, "rm -f data/run/mount-mnt2*.pid");
    let covered = cluster.mount_second();
    sh(&cluster, &format!("mount -t tmpfs none mnt2; touch mnt2/on-top; kill -TERM {covered}"));
    wait_until("the covered daemon to end", || !is_running(covered));
    sh(&cluster, "test -f mnt2/on-top; umount mnt2");
}

#[test]
fn new_mount_replaces_a_dead_one() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    sh(&cluster, "mount -t tmpfs none mnt2; touch mnt2/underneath");
    kill(cluster.mount_second());
    sh(&cluster, "$P mount data mnt2 --detach; test $(findmnt -n mnt2 | wc -l) = 2");
    sh(&cluster, "echo new > mnt2/file; $P umount --force mnt2; test -f mnt2/underneath");

    kill(cluster.pid("dev"));
    wait_until("dev to end", || !is_running(cluster.pid("dev")));
    cluster.start(&[]);
    assert_eq!(sh(&cluster, "cat mnt/file"), "new");
}

#[test]
fn namespace_copy_is_reported_by_umount() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    let daemon = cluster.mount_second();
    let script = in_namespace(&cluster, "touch ready; exec sleep 600");
    let _namespace = Background::start(&cluster, script);
    wait_until("the namespace", || cluster.path("ready").exists());
    write_unsynced(&cluster.path("mnt2/file"));
    let report = cluster.json(&["umount", &cluster.text("mnt2")]).remove(0);
    assert_eq!((&report["still_in_use"], &report["written_back"]), (&true.into(), &true.into()));
    assert!(!is_mounted(&cluster.path("mnt2")));
    cluster.crash_second(daemon);
    assert_intact(&cluster.path("mnt/file"));
}

#[test]
fn frozen_daemon_blocks_nothing_forever() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    let mnt2 = cluster.text("mnt2");
    let frozen = Frozen::new(cluster.mount_second());
    assert_rejected(&["sync", &mnt2, "--timeout", "200ms"], 3, "no answer");
    assert_rejected(&["umount", &mnt2, "--timeout", "200ms"], 1, "still mounted");
    assert_rejected(&["umount", "--force", &mnt2], 1, "has not confirmed its changes");
    assert!(!is_mounted(&cluster.path("mnt2")));
    drop(frozen);
}

/// `umount(8)` has no timeout of its own.
#[test]
fn real_time_watchdog_ends_the_wait_of_umount_8() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    let daemon = cluster.mount_second();
    wait_until("the watchdog", || {
        shell(&cluster, &format!("pgrep -P {daemon} -f watchdog")).status.success()
    });
    sh(&cluster, "ls mnt2");
    let _frozen = Frozen::new(daemon);
    assert!(Background::start(&cluster, "exec umount -c $PWD/mnt2").succeeds());
}

#[test]
fn umount_fails_if_write_back_fails() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    cluster.mount_second();
    write_unsynced(&cluster.path("mnt2/file"));
    let servers = Frozen::new(cluster.pid("dev"));
    let output = plumeria(&["umount", &cluster.text("mnt2"), "--timeout", "500ms"]);
    assert_eq!(output.status.code(), Some(1), "{}", describe(&output));
    assert!(is_mounted(&cluster.path("mnt2")));
    drop(servers);
    cluster.run(&["umount", &cluster.text("mnt2")]);
    assert_intact(&cluster.path("mnt/file"));
}

#[test]
fn namespace_last_daemon_exits_on_kill() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    let daemon = Background::start(&cluster, in_namespace(&cluster, "exec $P mount data mnt2"));
    let pid = daemon.pid();
    let find_watchdog = || shell(&cluster, &format!("pgrep -P {pid} -f watchdog"));
    wait_until("the watchdog", || find_watchdog().status.success());
    // Stopped, the daemon cannot replace its watchdog, the only other process of the namespace.
    let _frozen = Frozen::new(pid);
    let watchdog = String::from_utf8(find_watchdog().stdout).unwrap().trim().parse().unwrap();
    kill(watchdog);
    wait_until("the watchdog to end", || !is_running(watchdog));
    kill(pid);
    let threads = || fs::read_dir(format!("/proc/{pid}/task")).map_or(0, Iterator::count);
    wait_until("the daemon to exit", || !is_running(pid) && threads() <= 1);
}

#[test]
fn data_directory_is_private() {
    let cluster = Cluster::new();
    fs::set_permissions(cluster.launcher.root(), fs::Permissions::from_mode(0o755)).unwrap();
    let other = "setpriv --reuid=65534 --regid=65534 --clear-groups";
    // The second start finds the directory as an earlier release left it.
    for prepare in ["true", "$P stop data; chmod 755 data"] {
        sh(
            &cluster,
            &format!("{prepare}; umask 022; $P dev data mnt --detach; echo public > mnt/file"),
        );
        assert!(!shell(&cluster, &format!("{other} ls data")).status.success());
        assert_eq!(sh(&cluster, &format!("{other} cat mnt/file")), "public");
    }
}
