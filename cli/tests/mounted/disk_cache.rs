//! The mount option `disk_cache`, for snapshots and backups.

use crate::{
    harness::{Cluster, Frozen},
    shell::sh,
};

/// A data set that is larger than the smallest memory cache, and a snapshot of it.
const DATA_SET: &str = "mkdir mnt/set; head -c 24M /dev/urandom | split -b 40000 - mnt/set/
    (cd mnt/set; cat * | md5sum) > sum; $P snapshot create data first; echo changed > mnt/set/aa";
const OPTIONS: &str = "-o cache=16MiB,disk_cache=$PWD/cache";

/// Reads the files in `directory` in random order, and then checks them.
fn epoch(cluster: &Cluster, directory: &str) {
    let read = "ls | shuf | xargs cat > /dev/null; cat * | md5sum";
    sh(cluster, &format!("(cd {directory}; {read}) | cmp - sum"));
}

#[test]
fn second_epoch_of_a_snapshot_needs_no_block_server() {
    let cluster = Cluster::new();
    cluster.start(&["--processes"]);
    sh(&cluster, DATA_SET);
    sh(&cluster, &format!("$P mount data mnt2 --detach {OPTIONS}"));
    epoch(&cluster, "mnt2/.snapshots/first/set");
    sh(&cluster, "$P umount mnt2");
    let frozen = ["block-11", "block-12", "block-13"].map(|it| Frozen::new(cluster.pid(it)));
    sh(&cluster, &format!("$P mount data mnt2 --detach {OPTIONS},snapshot=first,soft"));
    epoch(&cluster, "mnt2/set");
    sh(&cluster, "$P umount mnt2");
    drop(frozen);

    sh(&cluster, "$P snapshot delete data first; $P snapshot create data first");
    sh(&cluster, &format!("$P mount data mnt2 --detach {OPTIONS},snapshot=first"));
    assert_eq!(sh(&cluster, "cat mnt2/set/aa"), "changed");
}

#[test]
fn second_epoch_of_a_backup_needs_no_pack() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    sh(&cluster, DATA_SET);
    let backup = "XDG_STATE_HOME=$PWD/state PLUMERIA_BACKUP_KEY_FILE=key $P backup";
    sh(&cluster, &format!("{backup} init repo; {backup} create data repo --snapshot first"));
    let mount = format!("{backup} mount repo mnt2 --detach {OPTIONS}");
    sh(&cluster, &mount);
    epoch(&cluster, "mnt2/set");
    sh(&cluster, &format!("$P umount mnt2; {mount}; mv repo/packs gone"));
    epoch(&cluster, "mnt2/set");
}

#[test]
fn copy_of_a_cluster_shares_no_cached_snapshot() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    let images = sh(
        &cluster,
        "echo 1 > mnt/file; $P snapshot create data first >/dev/null; $P stop data >/dev/null
        read_snapshot() {
            $P dev $1 mnt --detach; $P mount $1 mnt2 --detach -o snapshot=first,disk_cache=$PWD/cache
            cat mnt2/file; $P umount mnt2; $P stop $1
        } >/dev/null
        read_snapshot data; cp -a data copy; read_snapshot copy; ls cache/* | wc -l",
    );
    assert_eq!(images, "2");
}

#[test]
fn hung_cache_with_loop_device_blocks_neither_reads_nor_the_unmount() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    sh(
        &cluster,
        "seq 500000 > mnt/file; $P snapshot create data first
        truncate -s 64M disk; mkfs.ext4 -q disk; mkdir cache; mount -o loop disk cache
        trap 'fsfreeze -u cache; umount -l cache' EXIT
        $P mount data mnt2 --detach -o snapshot=first,disk_cache=$PWD/cache
        fsfreeze -f cache; cmp mnt/file mnt2/file; $P umount mnt2",
    );
}
