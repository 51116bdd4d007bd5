//! What the loss of an object or of a block costs, and that every affected file is named.

use super::{check, started};

/// Defines `only_named LIST DIR`, which fails if a file of `DIR` has other bytes than any in `expected`
/// and is not in the list.
const HELPERS: &str = r#"
set -E; trap 'echo "failed: $BASH_COMMAND" >&2' ERR
mkdir -p expected/{a,b/c}
for number in $(seq 30); do head -c 5000 /dev/urandom >expected/a/$number; head -c 5000 /dev/urandom >expected/b/c/$number; done
cp -a expected/. mnt
only_named() {
    (cd expected; find . -type f -exec md5sum {} +) | cut -c1-32 >sums
    (cd $2; find . -type f -exec md5sum {} +) | { grep -vFf sums || true; } | cut -c36- | sed 's,^/lost+found/,,' | sort >wrong
    [ -s wrong ]; sed -n 's/^  //p' $1 | sort | comm -23 wrong - | diff /dev/null -
}
"#;

fn run(script: &str) {
    check(&started(), &format!("{HELPERS}{script}"));
}

#[test]
fn each_lost_object_costs_at_most_the_files_in_it() {
    run(r#"$P backup create data repo; ls repo/packs/*/* >first
        head -c 5000 /dev/urandom | tee expected/a/3 >mnt/a/3; $P backup create data repo
        cp -a repo whole; lossy=
        for object in $(cd whole; find . -type f -size +0); do
            rm -r repo; cp -a whole repo; rm repo/$object
            $P backup mount repo mnt2 --detach 2>/dev/null
            [ "$(cd expected; find . | sort)" = "$(cd mnt2; find . | sort)" ]
            count=$(cd expected; find . -type f ! -exec cmp -s {} ../mnt2/{} \; -print | wc -l); $P umount mnt2
            [ $count = 0 ] || lossy="$lossy $count"
            fails 4 "missing or damaged: ${object#./}" $P backup verify repo
        done
        [ "$(printf '%s\n' $lossy | sort -n | xargs)" = '1 59' ]"#);
}

#[test]
fn lossy_restore_names_files_without_names_and_keeps_its_list() {
    run(r#"$P backup create data repo; ls repo/packs/*/* repo/spares/packs/*/* >first
        echo new | tee expected/b/new >mnt/b/new; $P backup create data repo
        # The old contents, and both objects with the new entries of the directory.
        rm $(ls -S repo/packs/*/* | sed -n 1p)
        pages=$(ls -S repo/spares/packs/*/* | grep -vFf first | sed -n 1p); rm $pages ${pages/spares/}
        fails 4 'backup losses' $P backup restore repo data --volume copy --accept-data-loss; cp said list
        grep '^  #' list
        fails 0 'backup losses' $P fsck data --volume copy --repair
        $P mount data mnt2 --volume copy --detach; only_named list mnt2; $P umount mnt2
        $P backup losses data --volume copy | grep '^  ' | diff <(grep '^  ' list) -
        $P backup losses data | grep 'no restore with losses'"#);
}

#[test]
fn damaged_volume_is_backed_up_without_its_lost_pages() {
    run(r#"complete=$($P backup create data repo --json | field id)
        { head -c 1M /dev/urandom; echo ROTTEN; head -c 1M /dev/urandom; } >mnt/scratch
        up() { $P dev data mnt --detach --no-dashboard >/dev/null; }
        $P stop data; up; $P stop data; rot data/block-*/extents/*; up
        echo important | tee expected/thesis >mnt/thesis
        for _ in 1 2; do fails 4 '^  /scratch$' $P backup create data repo; [ $(grep -c '^  ' said) = 1 ]; done
        $P backup ls repo | grep 'lacks 4'
        fails 4 '^  /scratch$' $P backup verify repo --data
        $P backup prune repo --keep-last 1 --json | field kept | grep $complete
        $P backup mount repo mnt2 --detach; diff -r -x scratch expected mnt2
        cmp -n 64K mnt/scratch mnt2/scratch; fails 1 'Input/output' cat mnt2/scratch; $P umount mnt2
        fails 4 "backup $complete the last complete" $P backup restore repo data --volume copy
        fails 4 '^  /scratch$' $P backup restore repo data --volume copy --accept-data-loss
        rm mnt/scratch; $P backup create data repo; $P backup verify repo --data"#);
}
