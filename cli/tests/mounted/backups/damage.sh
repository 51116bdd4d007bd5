# shellcheck shell=bash
# The tests of `damage.rs`, as functions of the same names. `helpers.sh` runs before this file.

# Compares a restore with the mount.
restores() {
    $P backup restore repo data --volume copy
    $P mount data mnt2 --volume copy -oro --detach
    diff -r mnt mnt2
    $P umount mnt2
}

head -c 3M /dev/urandom >mnt/file

damaged_superblock_costs_no_file() {
    $P backup create data repo
    pages=$(by_size repo/spares/packs/*/* | tail -n 1)
    alter "$pages" 40
    alter "${pages/spares/}" 40
    restores
    fails 4 'missing or damaged' "$P" backup verify repo
    $P backup mount repo mnt2 --detach
    cmp mnt/file mnt2/file
    $P umount mnt2
}

lost_indexes_leave_a_volume_alone_or_repairable() {
    $P backup create data repo
    restores
    indexes=$(largest repo/spares/packs/*/*)
    rm "$indexes" "${indexes/spares/}"
    fails 4 'left as it is' "$P" backup restore repo data --volume copy --overwrite
    fails 4 'zeros now' "$P" backup restore repo data --volume new --accept-data-loss
    $P fsck data --volume new --repair
    $P fsck data --volume new
}

failed_repair_keeps_its_snapshot_for_the_next() {
    mv repo empty
    mkdir repo
    mount -t tmpfs -o size=7M none repo
    trap 'umount repo' EXIT
    cp -a empty/. repo
    $P backup create data repo
    alter "$(largest repo/packs/*/*)" 1500000
    fails 4 /file "$P" backup verify repo --data
    head -c 3M /dev/urandom >mnt/file
    fails 0 'not repaired' "$P" backup create data repo
    mount -o remount,size=30M repo
    $P backup create data repo
    $P backup verify repo --data
    [ "$($P snapshot ls data --no-space | grep -c backup-)" = 1 ]
}

damage_that_a_restore_meets_is_sent_again() {
    $P backup create data repo
    alter "$(largest repo/packs/*/*)" 1500000
    fails 4 damaged "$P" backup restore repo data --volume copy
    $P backup create data repo
    restores
}

nothing_of_a_short_pack_is_used() {
    $P backup create data repo
    pack=$(largest repo/packs/*/*)
    alter "$pack" 500000
    truncate -s 1M "$pack"
    $P backup create data repo
    restores
    $P backup verify repo --data
}

no_snapshot_can_pass_for_a_restored_backup() {
    name=restore-$($P backup create data repo --json | field id)
    restores
    $P snapshot delete data "$name" --volume copy
    fails 1 reserved "$P" snapshot create data "$name" --volume copy
    fails 1 reserved "$P" snapshot create data "$name".pending --volume copy
    $P snapshot create data "$name"
}

emptied_repository_reaches_health() {
    $P backup create data repo
    rm -r repo/backups repo/packs repo/spares
    fails 4 'lacks the last backup' "$P" backup verify repo --report data
    fails 1 'damaged backups' "$P" health data
    $P backup create data repo
    $P backup verify repo --report data
    $P health data --wait
}

check_that_cannot_write_keeps_its_alarm() {
    $P backup create data repo
    alter "$(largest repo/packs/*/*)" 1500000
    mkdir view
    mount -o bind,ro repo view
    trap 'umount view' EXIT
    fails 4 /file "$P" backup verify view --data --report data
    $P backup create data repo
    fails 4 'create --full' "$P" backup verify view --report data
    $P backup create data repo --full
    restores
}

restore_names_the_lineage_that_it_passes_over() {
    $P volume clone data main files
    full=$($P backup create data repo --volume files --json | field id)
    $P volume delete data files --with-snapshots
    $P volume create data files
    $P mount data mnt2 --volume files --detach
    $P umount mnt2
    $P backup create data repo --volume files
    fails 0 "add --backup $full" "$P" backup restore repo data --volume copy
}
