//! The local copies of files that a mount could not write to the volume.

use crate::{
    harness::Cluster,
    shell::{in_namespace, sh},
};

/// `lose` ends the session of `mnt2`, which must have changed `dir`.
const HELPERS: &str = r#"
as() { setpriv --reuid=$1 --regid=$1 --clear-groups "${@:2}"; }
shows() { local said; said=$("${@:2}" 2>&1 || true); grep -q -- "$1" <<<"$said"; }
hides() { ! shows "$@"; }
lose() {
    local daemon=$(cat data/run/mount-mnt2.pid)
    await pgrep -P $daemon > /dev/null
    kill -STOP $daemon; kill -KILL $(pgrep -P $daemon); touch mnt/dir/other; kill -CONT $daemon
}
chmod 755 .; head -c 3000000 /dev/urandom > source; mkdir -m 777 mnt/dir
"#;

fn start() -> Cluster {
    let cluster = Cluster::new();
    cluster.start(&["--processes", "--lease", "2s"]);
    cluster
}

#[test]
fn real_time_lost_session_leaves_private_copies() {
    let script = r#"
        cp source mnt/dir/large; $P sync mnt; $P mount data mnt2 --detach -o noidlesync
        as 1001 cp source 'mnt2/dir/secret name'
        edit() {
            printf changed | dd of=$1 bs=4096 seek=100 conv=notrunc status=none
            truncate -s 1M $1; truncate -s 2M $1; echo tail >> $1
        }
        edit mnt2/dir/large
        lose
        await shows "state/plumeria/unsaved/1001/.* has 1 file" $P doctor data
        await shows 'keeps 2 files' $P health data
        hides 'secret\|state/' $P health data --json
        fails_with 'names the copies' $P sync mnt2
        test ! -s 'mnt/dir/secret name'

        set=$(echo state/plumeria/unsaved/1001/*); grep -q "$set" data/run/mount-mnt2.log
        as 1001 cmp source "$set/dir/secret name"
        fails_with denied as 1002 ls state/plumeria/unsaved/1001
        fails_with denied as 1001 ls state/plumeria/unsaved/0
        ranges=$(echo state/plumeria/unsaved/0/*/dir/large.unsaved-ranges)
        cmp source mnt/dir/large; test $(<$ranges/inode) = $(stat -c %i mnt/dir/large)
        cp source restored; truncate -s $(<$ranges/least-size) restored
        for range in $ranges/[0-9]*; do
            dd if=$range of=restored seek=${range##*/} oflag=seek_bytes conv=notrunc status=none
        done
        truncate -s $(<$ranges/size) restored; cp source expected; edit expected; cmp expected restored

        as 1001 rm -r $set; rm -r state/plumeria/unsaved/0/*
        await hides 'keeps . file' $P health data
    "#;
    sh(&start(), &format!("{HELPERS}{script}"));
}

#[test]
fn real_time_umount_in_a_long_outage_keeps_the_files() {
    let script = r#"
        servers=$(cat data/run/block-*.pid); trap "kill -CONT $(echo $servers)" EXIT
        for command in "umount -c $PWD/mnt2" "umount -lc $PWD/mnt2" "$P umount --force mnt2"; do
            $P mount data mnt2 --detach -o noidlesync,outage_timeout=5s
            daemon=$(cat data/run/mount-mnt2.pid)
            cp source mnt2/dir/file; kill -STOP $servers
            case $command in
                umount*) $command ;;
                *) said=$(! $command 2>&1); grep -q 'waiting up to' <<<$said; grep -q 'local copies' <<<$said ;;
            esac
            cmp source state/plumeria/unsaved/0/*/dir/file
            kill -CONT $servers; await test ! -e /proc/$daemon/exe
            rm -r state/plumeria/unsaved/0; rm -f mnt/dir/file
        done
    "#;
    let cluster = start();
    sh(&cluster, in_namespace(&cluster, &format!("{HELPERS}{script}")));
}

#[test]
fn real_time_copies_stay_in_memory_while_the_local_disks_are_full() {
    let script = r#"
        spare=/var/tmp/plumeria-mounts-0; mkdir -p state $spare
        for dir in state /var/lib $spare; do mount -t tmpfs -o size=64k,mode=755 none $dir; done
        $P mount data mnt2 --detach -o noidlesync; daemon=$(cat data/run/mount-mnt2.pid)
        cp source mnt2/dir/large; echo text > mnt2/dir/small
        lose
        await shows "process $daemon has the changes of 1 file only in its memory: No space" $P doctor
        grep -q text state/plumeria/unsaved/0/*/dir/small
        fails_with 'in its memory' $P reload mnt2
        umount mnt2; kill -TERM $daemon
        mount -o remount,size=8m state
        await test ! -e /proc/$daemon/exe
        cmp source state/plumeria/unsaved/0/*/dir/large
    "#;
    let cluster = start();
    sh(&cluster, in_namespace(&cluster, &format!("{HELPERS}{script}")));
}

#[test]
fn forced_unmount_saves_the_stores_of_a_live_mapping() {
    let script = r#"
        for command in 'kill -TERM $daemon' '$P umount --force mnt2'; do
            head -c 4096 /dev/zero > mnt/file; rm -f stored
            $P mount data mnt2 --detach; daemon=$(cat data/run/mount-mnt2.pid)
            python3 -c "if True:
                import mmap, time
                file = open('mnt2/file', 'r+b')
                pages = mmap.mmap(file.fileno(), 0)
                pages[:6] = b'mapped'
                open('stored', 'w')
                time.sleep(600)" > /dev/null 2>&1 &
            await test -e stored; eval "$command"; await test ! -e /proc/$daemon/exe; kill $!
            test "$(head -c 6 mnt/file)" = mapped
        done
    "#;
    let cluster = Cluster::new();
    cluster.start(&[]);
    sh(&cluster, script);
}
