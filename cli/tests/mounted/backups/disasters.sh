# shellcheck shell=bash
# The tests of `disasters.rs`, as functions of the same names. `helpers.sh` runs before this file.

clean_up() {
    $P umount mnt2 --force || true
    $P stop standby --force || true
}
trap 'clean_up 2>/dev/null' EXIT
mkdir other view

# Usage: up DIR MOUNTPOINT
up() { $P dev "$1" "$2" --detach --no-dashboard >/dev/null; }

# Usage: holds CLUSTER VOLUME DIR
holds() {
    $P mount "$1" view --volume "$2" -oro --detach >/dev/null
    local code=0
    diff -r "$3" view || code=$?
    $P umount view
    return $code
}

# Usage: backup ARGS...   Prints the ID.
backup() { $P backup create --json "$@" | field id; }

drill_of_damage_failover_and_the_way_back() {
    mkdir expected
    {
        head -c 1M /dev/urandom
        echo ROTTEN
        head -c 1M /dev/urandom
    } >expected/large
    echo monday >expected/ledger
    cp expected/* mnt
    $P backup create data repo
    up standby other
    $P stop standby
    $P backup restore repo standby --volume main
    up standby other
    $P backup restore repo standby --volume files --source-volume main --max-age 1h

    # The repository is damaged. The next backup repairs it.
    alter "$(largest repo/packs/*/*)" 1000000
    fails 4 '^  /large$' "$P" backup verify repo --data --report data
    fails 1 'damaged backups: 1' "$P" health data
    echo tuesday | tee expected/ledger >mnt/ledger
    $P backup create data repo | grep 'replaced damaged data'
    $P backup verify repo --data --report data
    $P health data --wait

    # All copies of a block rot at both sites.
    $P stop data
    $P stop standby
    up data mnt
    up standby other
    $P stop data
    $P stop standby
    rot {data,standby}/block-*/extents/*
    up data mnt
    fails 1 'Input/output error' cat mnt/large
    $P backup init second
    fails 4 '^  /large$' "$P" backup create data second
    [ "$($P backup create data repo --json | field incremental)" = True ]
    $P stop data
    $P backup restore repo data --volume main --overwrite
    up data mnt
    diff -r expected mnt
    $P backup restore repo standby --volume main
    up standby other
    $P backup restore repo standby --volume files
    holds standby files expected

    # The standby's own backup of unchanged files does not hide a later one of the primary.
    echo wednesday | tee expected/ledger >mnt/ledger
    $P backup create data repo
    echo lost >mnt/late
    $P stop data
    $P backup create standby repo
    $P stop standby

    # Failover.
    $P backup restore repo standby --volume main
    up standby other
    diff -r expected other
    echo thursday | tee expected/ledger >other/ledger
    thursday=$(backup standby repo)

    # The old primary boots, and its timer backs up the stale files.
    up data mnt
    stale=$(backup data repo)
    $P stop data
    $P backup prune repo --keep-last 1 --json | field kept | grep "$thursday" | grep "$stale"
    fails 1 'in use at the same time' "$P" backup restore repo standby --volume files --source-volume main
    fails 1 'in use at the same time' "$P" backup restore repo data --volume main --overwrite

    # The way back.
    saved=$($P backup restore repo data --volume main --overwrite --backup "$thursday" --json | field previous_content)
    echo friday | tee expected/ledger >other/ledger
    $P backup create standby repo
    $P backup restore repo data --volume main
    up data mnt
    diff -r expected mnt
    grep lost mnt/.snapshots/"$saved"/late
    echo saturday | tee expected/ledger >mnt/ledger
    $P backup create data repo
    # An archive of the abandoned files is no ancestor of the new ones.
    archived=$(backup data repo --snapshot "$saved")
    $P backup prune repo --keep-last 1 --json | field kept | grep "$archived"
    $P backup restore repo standby --volume files --source-volume main
    holds standby files expected
    $P stop standby
    $P backup restore repo standby --volume main --overwrite
    up standby other
    diff -r expected other
    $P fsck standby --data
}

standby_refuses_older_unrelated_and_diverged_backups() {
    follow() { $P backup restore repo data --volume copy --source-volume main; }
    echo monday >mnt/ledger
    monday=$(backup data repo)
    $P stop data
    cp -a --sparse=always data image
    up data mnt
    # The lineage continues without the snapshot of the last backup.
    follow
    $P snapshot delete data "$($P backup ls repo --json | grep -o 'backup-[^"]*')"
    echo tuesday >mnt/ledger
    tuesday=$(backup data repo)
    follow
    holds data copy mnt
    fails 1 'is older than' "$P" backup restore repo data --volume copy --backup "$monday"

    $P volume create data empty
    $P mount data mnt2 --volume empty --detach
    $P umount mnt2
    empty=$(backup data repo --volume empty)
    fails 1 'not known to be related' "$P" backup restore repo data --volume copy --source-volume empty
    $P backup restore repo data --volume copy --source-volume empty --overwrite 2>warned | grep "restore-$tuesday keeps"
    grep 'not known to be related' warned

    up standby other
    $P backup restore repo standby --volume copy --source-volume main
    $P stop data
    rm -r data
    mv image data
    up data mnt
    echo other >mnt/ledger
    other=$(backup data repo)
    fails 1 'has diverged from' "$P" backup restore repo standby --volume copy --source-volume main
    $P backup prune repo --keep-last 1 --json | field kept | grep "$tuesday" | grep "$other" | grep "$empty"
    $P backup restore repo standby --volume copy --backup "$other" --overwrite | grep "restore-$tuesday keeps"
    echo later >mnt/ledger
    $P backup create data repo
    $P backup restore repo standby --volume copy --source-volume main
    holds standby copy mnt
    [ "$($P snapshot ls standby --volume copy --no-space | grep -c ' *restore-')" = 2 ]
}

lossy_restore_keeps_the_good_copy_and_is_not_relied_on() {
    head -c 3M /dev/urandom >mnt/file
    cp mnt/file first
    old=$(backup data repo)
    $P backup restore repo data --volume copy --max-age 1h
    head -c 3M /dev/urandom | dd of=mnt/file conv=notrunc status=none
    ls repo/packs/*/* >before
    $P backup create data repo
    pack=$(by_size repo/packs/*/* | grep -vFf before | sed -n 1p)
    mv "$pack" away
    fails 4 'left as it is' "$P" backup restore repo data --volume copy
    fails 1 'last restore of the standby' "$P" health data
    fails 4 "restore-$old keeps" "$P" backup restore repo data --volume copy --accept-data-loss
    $P mount data view --volume copy --snapshot restore-"$old" --detach
    cmp first view/file
    $P umount view

    mv away "$pack"
    $P backup restore repo data --volume copy --accept-data-loss
    holds data copy mnt
    [ "$($P snapshot ls data --volume copy --no-space | grep -c restore-)" = 1 ]
    $P health data --wait

    mv repo moved
    fails 2 'no backup repository' "$P" backup verify repo --report data
    fails 1 'backup verify. of' "$P" health data
}

restore_without_news_disturbs_no_client() {
    echo one >mnt/file
    $P backup create data repo
    $P backup restore repo data --volume copy
    $P mount data mnt2 --volume copy --detach
    cat mnt2/file
    [ "$($P backup restore repo data --volume copy --json | field written_bytes)" = 0 ]
    echo two >mnt2/file
    fails 1 'in use\|changed' "$P" backup restore repo data --volume copy
    $P umount mnt2
}

step_back_to_an_old_backup_is_neither_pruned_nor_hidden() {
    echo good >mnt/file
    good=$(backup data repo)
    echo ruined >mnt/file
    $P backup create data repo
    # In another cluster, whose volume could also be a standby that lags.
    up standby other
    $P stop standby
    $P backup restore repo standby --volume main --backup "$good"
    up standby other
    again=$(backup standby repo)
    fails 1 "$again .*choose one" "$P" backup restore repo data --volume copy

    $P stop data
    $P backup restore repo data --volume main --backup "$good" --overwrite
    up data mnt
    again=$(backup data repo)
    $P backup prune repo --keep-last 1 --json | field kept | grep "$again"
    $P backup restore repo data --volume copy
    holds data copy other
}

restore_outlasts_a_killed_export_and_fails_a_reading_one() {
    $P volume create data disk --size 1MiB
    $P backup create data repo --volume disk
    serve() {
        $P volume export data disk --listen unix:"$1" "${@:2}" >/dev/null 2>&1 &
        until nbdinfo --size "nbd+unix:///?socket=$1" 2>/dev/null; do
            kill -0 $!
            sleep 0.05
        done
    }
    serve writer
    kill -KILL $!
    wait $! || true
    serve reader --read-only
    reader=$!
    nbdcopy 'nbd+unix:///?socket=reader' copy && $P backup restore repo data --volume disk --overwrite &&
        fails 1 'Input/output' nbdcopy 'nbd+unix:///?socket=reader' copy && code=0 || code=1
    kill $reader
    exit "$code"
}

reading_export_outlasts_a_snapshot_but_no_revert() {
    $P volume create data disk --size 1MiB
    $P snapshot create data one --volume disk
    for name in two three; do
        $P volume export data disk --listen unix:reader --read-only >/dev/null 2>&1 &
        reader=$!
        trap 'kill $reader' ERR
        until nbdinfo --size "nbd+unix:///?socket=reader" 2>/dev/null; do
            kill -0 $reader
            sleep 0.05
        done
        $P snapshot create data $name --volume disk
        nbdcopy 'nbd+unix:///?socket=reader' copy
        $P snapshot revert data one --volume disk
        fails 1 'Input/output' nbdcopy 'nbd+unix:///?socket=reader' copy
        kill $reader
        wait $reader
    done
}

restore_that_fails_early_or_halfway_reaches_health() {
    failed() { $P health data --json | grep -c backup_upkeep_failed || true; }
    echo one >mnt/file
    $P backup create data repo
    $P backup restore repo data --volume copy
    head -c 1M /dev/urandom >mnt/file
    $P backup create data repo
    cp -a repo good
    newest=$(find repo/packs -size +900k -exec ls -t {} + | sed -n 1p)
    alter "$newest" 500000
    fails 4 . "$P" backup restore repo data --volume copy
    test "$(failed)" = 1
    cp -a good/. repo
    rm -f repo/damaged/*
    $P backup restore repo data --volume copy
    test "$(failed)" = 0
    mv repo away
    fails 2 . "$P" backup restore repo/ data --volume copy
    test "$(failed)" = 1
}
