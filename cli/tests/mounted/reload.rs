//! Replacing the daemon of a mount. Most cases are in `calls/reload.py`.

use crate::{
    harness::{Cluster, describe, program},
    linux_calls::script,
    shell::{in_namespace, sh},
};

fn started(flags: &[&str]) -> Cluster {
    let cluster = Cluster::new();
    cluster.start(flags);
    cluster
}

fn run_case(cluster: &Cluster, case: &str) {
    let mut command = script("reload");
    command.arg(case).env("P", program()).current_dir(cluster.launcher.root());
    // A daemon that outlives a failed case would keep a pipe open.
    let log = std::fs::File::create(cluster.path("case.log")).unwrap();
    let output = command.stdout(log.try_clone().unwrap()).stderr(log).output().unwrap();
    let log = std::fs::read_to_string(cluster.path("case.log")).unwrap();
    assert!(output.status.success(), "{case}: {}{log}", describe(&output));
}

/// Runs a case on two mounts, and checks the volume.
fn run_on_two_mounts(flags: &[&str], case: &str) -> Cluster {
    let cluster = started(flags);
    cluster.mount_second();
    run_case(&cluster, case);
    sh(&cluster, "$P umount mnt2");
    cluster
}

#[test]
fn programs_continue_with_several_lock_shards() {
    let cluster = run_on_two_mounts(&["--lock-shards", "3"], "reload_of_the_second_mount");
    sh(&cluster, "$P stop data; $P dev data mnt --detach; $P fsck data");
}

#[test]
fn programs_continue_after_a_take_over() {
    run_on_two_mounts(&[], "take_over_of_the_second_mount");
}

#[test]
fn dev_keeps_its_mount_and_its_workers() {
    let cluster = run_on_two_mounts(&[], "reload_of_the_first_mount");
    sh(
        &cluster,
        r"echo word word > mnt/in; $P mr run wordcount mnt/in mnt/out; grep -r $'word\t2' mnt/out
        echo unsynced > mnt/last; $P stop data; if mountpoint -q mnt; then exit 1; fi
        $P dev data mnt --detach; grep unsynced mnt/last",
    );
}

#[test]
fn dev_with_processes_ends_with_its_reloaded_mount() {
    let cluster = started(&["--processes"]);
    sh(
        &cluster,
        "echo kept > mnt/file; exec 3< mnt/file; $P reload mnt; $P reload mnt; grep kept <&3; exec 3<&-
        dev=$(cat data/run/dev.pid); $P umount mnt; timeout $DEADLINE tail --pid $dev -s 0.1 -f /dev/null",
    );
}

#[test]
fn snapshot_mount_keeps_its_snapshot() {
    run_case(&started(&[]), "snapshot_mount");
}

#[test]
fn read_replica_keeps_deleted_files_and_follows() {
    run_case(&started(&[]), "read_replica");
}

#[test]
fn foreground_process_stays_in_control() {
    run_case(&started(&[]), "foreground_process_stays_in_control");
}

#[test]
fn systemd_learns_the_main_process() {
    run_case(&started(&[]), "systemd_learns_the_main_process");
}

#[test]
fn failure_before_the_switch_changes_nothing() {
    run_case(&started(&[]), "failure_before_the_switch_changes_nothing");
}

#[test]
fn remounted_flags_stay() {
    sh(
        &started(&[]),
        "$P mount data mnt2 --detach -o ro; $P reload mnt2; if touch mnt2/file; then exit 1; fi
        $P mount data mnt2 -o remount,rw; echo one > mnt2/file; $P reload mnt2
        echo two >> mnt2/file; test $(wc -l < mnt/file) = 2",
    );
}

/// The program and the new daemon each have their own mount and PID namespaces, as containers do.
#[test]
fn namespace_bind_mounts_continue_after_a_take_over_from_a_container() {
    let cluster = started(&[]);
    let script = r#"
        $P mount data mnt2 --detach; mkdir mnt2/volume bound; mkfifo resume
        trap 'kill $(jobs -p) || true; $P umount --force mnt2 || true' EXIT
        unshare -mpf --kill-child bash -ec 'mount --bind mnt2/volume bound; exec 4<> resume
            cd bound; exec 3> log; echo before >&3; read <&4; echo after >&3; touch new' &
        program=$!
        await grep -qs before mnt/volume/log
        old=$(cat data/run/mount-mnt2.pid)
        unshare -mpf --mount-proc --kill-child $P mount data mnt2 --take-over &
        timeout $DEADLINE tail --pid $old -s 0.05 -f /dev/null
        $P reload mnt2
        echo > resume; wait $program
        test "$(echo $(cat mnt/volume/log) $(ls mnt2/volume))" = "before after log new"
    "#;
    sh(&cluster, in_namespace(&cluster, script));
}

#[test]
fn namespace_ordinary_user_reloads() {
    let cluster = Cluster::new();
    let script = r#"
        mkdir dev; mount -t tmpfs none dev; mknod -m 666 dev/fuse c 10 229
        mount --bind dev/fuse /dev/fuse; touch plumeria; mount --bind $P plumeria
        chown 65534 . mnt mnt2; chmod 755 .
        as() { setpriv --reuid=$1 --regid=$1 --clear-groups "${@:2}"; }
        as 65534 ./plumeria dev data mnt --detach
        trap 'as 65534 ./plumeria umount mnt2 || true; $P stop --force data' EXIT
        as 65534 ./plumeria mount data mnt2 --detach
        as 65534 bash -ec 'exec 3> mnt2/file; flock 3; echo one >&3
            ./plumeria reload mnt2; ./plumeria reload mnt; ./plumeria mount data mnt2 --take-over --detach 3>&-
            echo two >&3; if flock -n mnt/file true; then exit 1; fi'
        $P reload mnt2
        fails_with 'only the user who has mounted it' as 65533 ./plumeria reload mnt2
        test $(as 65534 cat mnt/file | wc -l) = 2
    "#;
    sh(&cluster, in_namespace(&cluster, script));
}
