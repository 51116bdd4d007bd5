//! The `backup` commands on a directory. `scripts/scenarios/backups` covers S3 and random trees.

mod damage;
mod disasters;
mod losses;
mod memory;

use std::{fs, path::Path};

use crate::{harness::Cluster, shell::sh};

fn check(cluster: &Cluster, script: &str) {
    sh(cluster, &format!("{}{script}", include_str!("backups/helpers.sh")));
}

fn started() -> Cluster {
    let cluster = Cluster::new();
    cluster.start(&["--no-dashboard"]);
    check(
        &cluster,
        "$P backup init repo | grep 'Nothing can be restored'; [ $(stat -c %a key) = 600 ]",
    );
    cluster
}

/// Runs a function of `backups/directory.sh`.
fn run(case: &str) {
    check(&started(), &format!("{}{case}", include_str!("backups/directory.sh")));
}

#[test]
fn damage_is_named_by_path_and_a_wrong_key_is_none() {
    run("damage_is_named_by_path_and_a_wrong_key_is_none");
}

#[test]
fn killed_backup_is_continued_and_keeps_a_prune_out() {
    run("killed_backup_is_continued_and_keeps_a_prune_out");
}

#[test]
fn full_directory_keeps_its_backups_and_can_be_pruned() {
    run("full_directory_keeps_its_backups_and_can_be_pruned");
}

#[test]
fn backup_that_never_opens_its_repository_becomes_overdue() {
    run("backup_that_never_opens_its_repository_becomes_overdue");
}

#[test]
fn failed_backup_is_reported_until_one_to_the_same_place_succeeds() {
    run("failed_backup_is_reported_until_one_to_the_same_place_succeeds");
}

#[test]
fn raw_volume_is_restored() {
    run("raw_volume_is_restored");
}

/// Compares the backups of a released repository with their trees. The returned cluster has the
/// newest in the volume `files`.
///
/// The archives are made by `scripts/released-data/backup`, and are never regenerated.
fn restore_released_repository(archive: &str) -> Cluster {
    let cluster = Cluster::new();
    let archive = Path::new("tests/released").join(archive);
    fs::copy(archive, cluster.path("archive.tar.xz")).unwrap();
    check(
        &cluster,
        r#"tar -xf archive.tar.xz; $P backup verify repo --data --fsck
        for expected in trees/*.tar; do
            id=$(basename $expected .tar)
            $P backup mount repo mnt2 --backup $id --detach
            tar -C mnt2 --acls --xattrs -df $expected
            [ $(find mnt2 | wc -l) = $(tar -tf $expected | wc -l) ]; $P umount mnt2
        done"#,
    );
    cluster.start(&["--no-dashboard"]);
    check(
        &cluster,
        r#"$P backup restore repo data --volume disk
        $P backup restore repo data --volume files --source-volume main
        $P mount data mnt2 --volume files --detach
        tar -C mnt2 --acls --xattrs -df trees/$(cat newest).tar
        [ $(python3 -c 'import os; print(os.getxattr("mnt2/limited/file", "user.note").decode())') = kept ]
        fails 1 'quota' dd if=/dev/zero of=mnt2/limited/more bs=1M count=4 conv=fsync
        $P umount mnt2"#,
    );
    cluster
}

/// Mounts each backup of a released repository from the spares alone.
const COMPARE_SPARES: &str = r"
    rm -r repo/backups $(cd repo/spares; ls packs/*/* | sed 's,^,repo/,')
    for expected in trees/*.tar; do
        $P backup mount repo mnt2 --backup $(basename $expected .tar) --detach
        tar -C mnt2 --acls --xattrs -df $expected; $P umount mnt2
    done";

#[test]
fn repository_of_version_2_is_read_extended_and_pruned() {
    let cluster = restore_released_repository("backup-2.tar.xz");
    check(
        &cluster,
        "cp -a repo new; $P backup create data new --volume files
        $P backup prune new --keep-last 1; $P backup verify new --data --fsck",
    );
    check(&cluster, COMPARE_SPARES);
}

#[test]
fn repository_of_version_1_is_read_extended_and_upgraded() {
    let cluster = restore_released_repository("backup-1.tar.xz");
    check(
        &cluster,
        r#"fails 0 'backup upgrade repo' $P backup create data repo --volume files
        cp -a repo old; $P backup prune old --keep-last 1; $P backup verify old --data --fsck
        grep -x 'version 1' old/config; [ ! -e old/spares ]

        $P backup upgrade repo; grep -x 'version 2' repo/config
        $P backup upgrade repo | grep 'needs no upgrade'
        [ $($P backup create data repo --volume files --json | field needs_upgrade) = False ]
        $P backup prune repo; $P backup verify repo --data --fsck"#,
    );
    check(&cluster, COMPARE_SPARES);
}
