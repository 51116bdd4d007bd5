//! No command forgets, inherits or worsens the damage of a repository.

use super::{check, started};

/// Defines `largest`, which prints the largest pack, `alter FILE OFFSET`, and `restores ARGS...`, which
/// compares a restore with the mount.
const HELPERS: &str = r#"
largest() { ls -S repo/packs/*/* | sed -n 1p; }
alter() { printf damage | dd of=$1 bs=1 seek=$2 conv=notrunc status=none; }
restores() {
    $P backup restore repo data --volume copy "$@"
    $P mount data mnt2 --volume copy -oro --detach; diff -r mnt mnt2; $P umount mnt2
}
set -E; trap 'echo "failed: $BASH_COMMAND" >&2' ERR
head -c 3M /dev/urandom >mnt/file
"#;

fn run(script: &str) {
    check(&started(), &format!("{HELPERS}{script}"));
}

#[test]
fn damaged_superblock_costs_no_file() {
    run(r"$P backup create data repo
        pages=$(ls -Sr repo/spares/packs/*/* | sed -n 1p); alter $pages 40; alter ${pages/spares/} 40; restores
        fails 4 'missing or damaged' $P backup verify repo
        $P backup mount repo mnt2 --detach; cmp mnt/file mnt2/file; $P umount mnt2");
}

#[test]
fn lost_indexes_leave_a_volume_alone_or_repairable() {
    run(r"$P backup create data repo; restores
        indexes=$(ls -S repo/spares/packs/*/* | sed -n 1p); rm $indexes ${indexes/spares/}
        fails 4 'left as it is' $P backup restore repo data --volume copy --overwrite
        fails 4 'zeros now' $P backup restore repo data --volume new --accept-data-loss
        $P fsck data --volume new --repair; $P fsck data --volume new");
}

#[test]
fn failed_repair_keeps_its_snapshot_for_the_next() {
    run(r"mv repo empty; mkdir repo; mount -t tmpfs -o size=7M none repo; trap 'umount repo' EXIT
        cp -a empty/. repo; $P backup create data repo; alter $(largest) 1500000
        fails 4 /file $P backup verify repo --data
        head -c 3M /dev/urandom >mnt/file
        fails 0 'not repaired' $P backup create data repo
        mount -o remount,size=30M repo; $P backup create data repo; $P backup verify repo --data
        [ $($P snapshot ls data --no-space | grep -c backup-) = 1 ]");
}

#[test]
fn damage_that_a_restore_meets_is_sent_again() {
    run(r"$P backup create data repo; alter $(largest) 1500000
        fails 4 damaged $P backup restore repo data --volume copy
        $P backup create data repo; restores");
}

#[test]
fn nothing_of_a_short_pack_is_used() {
    run(r"$P backup create data repo; pack=$(largest); alter $pack 500000; truncate -s 1M $pack
        $P backup create data repo; restores; $P backup verify repo --data");
}

#[test]
fn no_snapshot_can_pass_for_a_restored_backup() {
    run(r"name=restore-$($P backup create data repo --json | field id); restores
        $P snapshot delete data $name --volume copy
        fails 1 reserved $P snapshot create data $name --volume copy
        fails 1 reserved $P snapshot create data $name.pending --volume copy
        $P snapshot create data $name");
}

#[test]
fn emptied_repository_reaches_health() {
    run(r"$P backup create data repo; rm -r repo/backups repo/packs repo/spares
        fails 4 'lacks the last backup' $P backup verify repo --report data
        fails 1 'damaged backups' $P health data
        $P backup create data repo; $P backup verify repo --report data; $P health data --wait");
}

#[test]
fn check_that_cannot_write_keeps_its_alarm() {
    run(r"$P backup create data repo; alter $(largest) 1500000
        mkdir view; mount -o bind,ro repo view; trap 'umount view' EXIT
        fails 4 /file $P backup verify view --data --report data; $P backup create data repo
        fails 4 'create --full' $P backup verify view --report data
        $P backup create data repo --full; restores");
}

#[test]
fn restore_names_the_lineage_that_it_passes_over() {
    run(
        r#"$P volume clone data main files; full=$($P backup create data repo --volume files --json | field id)
        $P volume delete data files --with-snapshots; $P volume create data files
        $P mount data mnt2 --volume files --detach; $P umount mnt2; $P backup create data repo --volume files
        fails 0 "add --backup $full" $P backup restore repo data --volume copy"#,
    );
}
