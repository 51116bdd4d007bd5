# shellcheck shell=bash
# The tests of `losses.rs`, as functions of the same names. `helpers.sh` runs before this file.

mkdir -p expected/{a,b/c}
for number in $(seq 30); do
    head -c 5000 /dev/urandom >expected/a/"$number"
    head -c 5000 /dev/urandom >expected/b/c/"$number"
done
cp -a expected/. mnt

# Usage: only_named LIST DIR   Fails if a file of DIR has other bytes than any in `expected`, and is not in
# the list.
only_named() {
    (cd expected && find . -type f -exec md5sum {} +) | cut -c1-32 >sums
    (cd "$2" && find . -type f -exec md5sum {} +) | { grep -vFf sums || true; } | cut -c36- | sed 's,^/lost+found/,,' | sort >wrong
    [ -s wrong ]
    sed -n 's/^  //p' "$1" | sort | comm -23 wrong - | diff /dev/null -
}

each_lost_object_costs_at_most_the_files_in_it() {
    $P backup create data repo
    ls repo/packs/*/* >first
    head -c 5000 /dev/urandom | tee expected/a/3 >mnt/a/3
    $P backup create data repo
    cp -a repo whole
    lossy=()
    for object in $(cd whole && find . -type f -size +0); do
        rm -r repo
        cp -a whole repo
        rm repo/"$object"
        $P backup mount repo mnt2 --detach 2>/dev/null
        [ "$(cd expected && find . | sort)" = "$(cd mnt2 && find . | sort)" ]
        count=$(cd expected && find . -type f ! -exec cmp -s {} ../mnt2/{} \; -print | wc -l)
        $P umount mnt2
        [ "$count" = 0 ] || lossy+=("$count")
        fails 4 "missing or damaged: ${object#./}" "$P" backup verify repo
    done
    [ "$(printf '%s\n' "${lossy[@]}" | sort -n | xargs)" = '1 59' ]
}

lossy_restore_names_files_without_names_and_keeps_its_list() {
    $P backup create data repo
    ls repo/packs/*/* repo/spares/packs/*/* >first
    echo new | tee expected/b/new >mnt/b/new
    $P backup create data repo
    # The old contents, and both objects with the new entries of the directory.
    rm "$(largest repo/packs/*/*)"
    pages=$(by_size repo/spares/packs/*/* | grep -vFf first | sed -n 1p)
    rm "$pages" "${pages/spares/}"
    fails 4 'backup losses' "$P" backup restore repo data --volume copy --accept-data-loss
    cp said list
    grep '^  #' list
    fails 0 'backup losses' "$P" fsck data --volume copy --repair
    $P mount data mnt2 --volume copy --detach
    only_named list mnt2
    $P umount mnt2
    $P backup losses data --volume copy | grep '^  ' | diff <(grep '^  ' list) -
    $P backup losses data | grep 'no restore with losses'
}

damaged_volume_is_backed_up_without_its_lost_pages() {
    complete=$($P backup create data repo --json | field id)
    {
        head -c 1M /dev/urandom
        echo ROTTEN
        head -c 1M /dev/urandom
    } >mnt/scratch
    touch mnt/labelled
    setfattr -n user.a -v ROTTEN mnt/labelled
    ln -s "$(printf ROTTEN%0900d 1)" mnt/link
    up() { $P dev data mnt --detach --no-dashboard >/dev/null; }
    $P stop data
    up
    $P stop data
    rot data/block-*/extents/*
    up
    echo important | tee expected/thesis >mnt/thesis
    for _ in 1 2; do
        fails 4 '^  /scratch$' "$P" backup create data repo
        [ "$(grep -c '^  ' said)" = 3 ]
    done
    $P backup ls repo | grep 'lacks 12'
    fails 4 '^  /scratch$' "$P" backup verify repo --data
    $P backup prune repo --keep-last 1 --json | field kept | grep "$complete"
    $P backup mount repo mnt2 --detach
    diff -r -x scratch -x labelled -x link expected mnt2
    cmp -n 64K mnt/scratch mnt2/scratch
    fails 1 'Input/output' cat mnt2/scratch
    $P umount mnt2
    fails 4 "backup $complete the last complete" "$P" backup restore repo data --volume copy
    fails 4 '^  /scratch$' "$P" backup restore repo data --volume copy --accept-data-loss
    rm mnt/{scratch,labelled,link}
    $P backup create data repo
    $P backup verify repo --data
}

lossy_restore_lists_at_least_as_many_files_as_are_gone() {
    $P backup create data repo
    # Without the spares, a pack can take names, inodes and bitmaps at once.
    rm -r repo/spares/packs
    mv repo whole
    for pack in $(cd whole && ls packs/*/*); do
        rm -rf repo
        cp -a whole repo
        rm repo/"$pack"
        $P backup restore repo data --volume copy --accept-data-loss >list 2>&1 && continue
        grep -q 'backup losses' list || continue
        $P fsck data --volume copy --repair >/dev/null
        $P mount data mnt2 --volume copy --detach
        (cd expected && find . -type f -exec md5sum {} +) | cut -c1-32 >sums
        whole=$(find mnt2 -type f -exec md5sum {} + | grep -cFf sums || true)
        listed=$(grep -c '^  [/#]' list)
        [ "$listed" -lt 200 ]
        [ "$listed" -ge $((60 - whole)) ] || grep -Fx '  #0.*' list
        checked=yes
        $P umount mnt2
        $P volume delete data copy --with-snapshots
    done
    [ "$checked" = yes ]
}
