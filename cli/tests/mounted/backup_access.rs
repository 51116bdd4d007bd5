//! Who gets at a backup: the forms of its key file, and the options of its mount.

use crate::{harness::Cluster, shell::sh};

/// Runs `script` beside a cluster. No key is set, so that each test shows where its key comes from.
fn check(script: &str) {
    let cluster = Cluster::new();
    cluster.start(&["--no-dashboard"]);
    let helpers = include_str!("backups/helpers.sh");
    sh(&cluster, &format!("{helpers}unset PLUMERIA_BACKUP_KEY_FILE\n{script}"));
}

#[test]
fn key_may_come_from_a_pipe() {
    check(
        r"head -c 32 /dev/urandom | base64 >key; echo text >mnt/file
        $P backup init repo --key-file <(cat key)
        cat key | $P backup create data repo --key-file /dev/stdin
        $P backup verify repo --key-file key
        fails 2 'too large' $P backup ls repo --key-file <(yes)
        fails 2 'empty' $P backup ls repo --key-file <(true)
        fails 2 'omit --detach' $P backup mount repo mnt2 --detach --key-file <(cat key)
        $P backup mount repo mnt2 --detach --key-file /dev/stdin <key
        cmp mnt/file mnt2/file; $P umount mnt2",
    );
}

#[test]
fn byte_order_mark_of_a_key_file_is_ignored() {
    check(
        r"$P backup init plain --key-file key
        printf '\357\273\277' | cat - key >marked-key
        $P backup init marked --key-file marked-key
        for repo in plain marked; do
            for key in key marked-key; do $P backup ls $repo --key-file <(cat $key); done
            fails 2 'wrong key' $P backup ls $repo --key-file <(cat marked-key key)
        done",
    );
}

#[test]
fn mount_ignores_setuid_bits_and_devices_unless_asked() {
    check(
        r"export PLUMERIA_BACKUP_KEY_FILE=key
        mknod mnt/null c 1 3; $P backup init repo; $P backup create data repo
        restrictions() { findmnt -no VFS-OPTIONS mnt2 | tr , '\n' | sed -nE '/nosuid|nodev/p' | xargs; }
        $P backup mount repo mnt2 --detach
        [ $(restrictions | tr ' ' ,) = nosuid,nodev ]; fails 1 'Permission denied' cat mnt2/null
        $P umount mnt2; $P backup mount repo mnt2 --detach -o suid,dev
        [ x$(restrictions) = x ]; cat mnt2/null
        $P umount mnt2",
    );
}
