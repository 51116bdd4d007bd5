# shellcheck shell=bash disable=SC2317
# The tests of `backups.rs`, as functions of the same names. `helpers.sh` runs before this file.

damage_is_named_by_path_and_a_wrong_key_is_none() {
    echo 'secret text' >mnt/small
    head -c 3M /dev/urandom >mnt/large
    $P backup create data repo
    $P stop data
    ! grep -rq 'secret text' repo || false
    fails 2 'repository already' "$P" backup init repo
    $P backup init other --key-file other-key
    fails 2 'wrong key' "$P" backup verify repo --key-file other-key
    fails 2 'needs credentials' env -i AWS_ENDPOINT_URL=http://127.0.0.1:1 \
        "$P" backup ls s3://bucket --key-file key

    rm repo/config
    fails 0 'lacks the object config' "$P" backup ls repo
    fails 4 'lacks the object config' "$P" backup prune repo
    fails 2 'wrong key' "$P" backup init repo --key-file other-key
    $P backup init repo
    $P backup verify repo --data --fsck
    fails 2 'no backup of volume typo' "$P" backup prune repo --volume typo

    alter "$(largest repo/packs/*/*)" 2000000
    $P backup verify repo
    fails 4 '^  /large$' "$P" backup verify repo --data
    ! grep -q small said || false
    $P backup mount repo mnt2 --detach
    [ "$(cat mnt2/small)" = 'secret text' ]
    fails 1 'Input/output error' cat mnt2/large
    fails 1 'Read-only' touch mnt2/new
    $P umount mnt2

    fails 4 'accept-data-loss' "$P" backup restore repo data --volume copy
    fails 4 '^  /large$' "$P" backup restore repo data --volume copy --accept-data-loss
    $P dev data mnt --detach --no-dashboard
    $P mount data mnt2 --volume copy --detach
    cmp mnt/small mnt2/small
    cmp -n 1M mnt/large mnt2/large
    fails 1 differ cmp mnt/large mnt2/large
    $P umount mnt2
}

killed_backup_is_continued_and_keeps_a_prune_out() {
    has_checkpoint() { compgen -G 'repo/checkpoints/*' | grep -v 'new$' && is_empty repo/pending; }
    head -c 24M /dev/urandom >mnt/large
    $P backup create data repo --rate 4MiB/s &
    running=$!
    await has_checkpoint
    kill -STOP $running
    fails 1 'in use by a backup' "$P" backup prune repo --keep-last 1 --wait 0s
    $P backup prune repo --keep-last 1 --wait 0s --dry-run
    $P backup ls repo | grep 'an unfinished backup of volume main'
    kill -KILL $running
    wait $running || true
    $P backup prune repo --keep-last 1 --wait 0s
    echo later >mnt/later
    $P backup create data repo --json >made
    [ "$(field resumed <made)" = True ]
    [ "$(field sent_bytes <made)" -lt $((21 << 20)) ]
    [ "$($P snapshot ls data --no-space | grep -c backup-)" = 1 ]
    $P backup mount repo mnt2 --detach
    diff -r mnt mnt2
    $P umount mnt2
}

full_directory_keeps_its_backups_and_can_be_pruned() {
    mkdir small
    mount -t tmpfs -o size=5M tmpfs small
    trap 'umount small' EXIT
    $P backup init small/repo
    for _ in 1 2; do
        head -c 2M /dev/urandom >mnt/file
        $P backup create data small/repo
    done
    cp mnt/file second
    head -c 2M /dev/urandom >mnt/file
    fails 1 'No space left' "$P" backup create data small/repo
    cat /dev/zero >small/rest 2>/dev/null || true
    $P backup verify small/repo --data
    $P backup prune small/repo --keep-last 1 2>said || grep 'old backups are removed' said
    rm small/rest
    $P backup prune small/repo
    $P backup mount small/repo mnt2 --detach
    cmp second mnt2/file
    $P umount mnt2
    $P backup create data small/repo
}

backup_that_never_opens_its_repository_becomes_overdue() {
    is_overdue() { fails 1 "no good backup in $PWD/$1 " "$P" health data; }
    is_current() {
        $P health data >said || true
        ! grep 'no good backup' said
    }
    fails 2 'no backup repository' "$P" backup create data mistyped --max-age 1s
    await is_overdue mistyped
    $P backup init mnt/inside
    fails 2 'inside the volume' "$P" backup create data mnt/inside
    $P backup create data repo --max-age 1h
    is_overdue mistyped
    read -ra remedy < <(grep -o "registry delete.*/main/0" said)
    $P "${remedy[@]}"
    is_current

    # The working backup of the volume does not hide another one.
    $P backup init second --key-file second-key
    fails 2 'wrong key' "$P" backup create data second --max-age 1s
    $P backup create data repo
    await is_overdue second
    $P backup create data second --key-file second-key --max-age 1h
    is_current
}

failed_backup_is_reported_until_one_to_the_same_place_succeeds() {
    failed() { $P health data | sed -n 's,^warning: the backup .*(repository .*/\(.*\))$,\1,p' | sort | xargs; }
    fails 2 'no backup repository' "$P" backup create data first
    $P backup create data repo
    fails 2 'no backup repository' "$P" backup create data second
    [ "$(failed)" = 'first second' ]
    # Otherwise a mistyped command would make the volume's backups look old.
    [ "$(for id in 0 1; do $P registry get data /backups/main/$id; done | grep -c '"since":null')" = 2 ]

    $P backup init second
    $P backup create data second
    [ "$(failed)" = first ]
    $P acknowledge data "backup of main to $PWD/first"
    [ -z "$(failed)" ]

    # The records are bounded, and the newest failure has one.
    for place in a b c d e f; do fails 2 'no backup repository' "$P" backup create data $place; done
    failed | grep -x '\w* \w* \w* \w*' | grep -w f
}

raw_volume_is_restored() {
    copy() { # volume, arguments of nbdcopy
        $P volume export data "$1" --listen unix:nbd >/dev/null 2>&1 &
        local export=$!
        until nbdinfo --size "$uri" >/dev/null 2>&1; do
            kill -0 $export
            sleep 0.05
        done
        nbdcopy "${@:2}"
        kill $export
        wait $export
    }
    uri='nbd+unix:///?socket=nbd' size=$((70 * 1024 * 1024 + 512))
    $P volume create data disk --size $size
    truncate -s $size image
    head -c 5000 /dev/urandom | dd of=image bs=1 seek=$((size - 5000)) status=none
    copy disk --flush image "$uri"
    $P backup create data repo --volume disk
    fails 2 'raw disk' "$P" backup mount repo mnt2
    $P backup create data repo
    fails 2 'choose one' "$P" backup restore repo data --volume copy
    $P backup restore repo data --volume copy --source-volume disk
    copy copy "$uri" restored
    cmp image restored
}
