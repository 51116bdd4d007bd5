//! Mounts that `mount(8)` makes from fstab.

use crate::{
    harness::Cluster,
    shell::{in_namespace, sh},
};

#[test]
fn namespace_entries_are_recognized_and_remounted() {
    let cluster = Cluster::new();
    let script = r#"
        mkdir sbin file dir volume
        for type in plumeria fuseblk.fuse.plumeria; do ln -s $P sbin/mount.$type; done
        mount -t overlay overlay -o lowerdir=$PWD/sbin:/usr/sbin /usr/sbin; mount -t tmpfs none /run
        $P dev data mnt --detach
        trap 'for m in file dir volume; do $P umount $m || true; done; $P stop --force data' EXIT
        $P volume create data other
        echo "$PWD/data/run/client.toml $PWD/file plumeria defaults,_netdev 0 0
              $PWD/data $PWD/dir plumeria _netdev,nofail,noatime 0 0
              $PWD/data $PWD/volume plumeria _netdev,volume=other 0 0" > fstab
        mount -T fstab -a; mount -T fstab -a
        for m in file dir volume; do
            test "$(findmnt --mtab -O _netdev -no TARGET -M $m)" = $PWD/$m
        done

        # The source does not name the volume, so commands must ask the daemon.
        mkdir volume/limited; $P quota set volume/limited --inodes 5
        $P quota ls data --volume other | grep limited
        if $P quota ls dir | grep limited; then exit 1; fi

        # From util-linux 2.39 on, `mount -o remount` runs this helper.
        /usr/sbin/mount.fuseblk.fuse.plumeria $PWD/data $PWD/volume -o remount,ro
        fails_with Read-only touch volume/new
    "#;
    sh(&cluster, in_namespace(&cluster, script));
}
