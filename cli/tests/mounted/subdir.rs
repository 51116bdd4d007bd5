//! Mounts with the option `subdir`.

use crate::{harness::Cluster, quota::fails_with, shell::sh};

/// Mounts the directory `/a/b` of the volume on `mnt2`.
fn subdir_mount() -> Cluster {
    let cluster = Cluster::new();
    cluster.start(&[]);
    sh(&cluster, "mkdir -p mnt/a/b; echo inside > mnt/a/b/f; echo outside > mnt/f");
    sh(&cluster, "$P mount data mnt2 --detach -o subdir=/a/b");
    cluster
}

#[test]
fn operations_on_the_root_reach_the_subdirectory() {
    let cluster = subdir_mount();
    assert_eq!(sh(&cluster, "ls mnt2; cat mnt2/f"), "f\ninside");
    sh(
        &cluster,
        "cd mnt2; mkdir d gone; mkfifo pipe; ln -s f symlink; ln f link; echo new > d/new
         mv d/new .; rmdir gone; rm f; chmod 750 .
         python3 -c 'import os; os.setxattr(\".\", \"user.a\", b\"1\")'",
    );
    assert_eq!(sh(&cluster, "ls mnt/a/b | xargs"), "d link new pipe symlink");
    assert_eq!(sh(&cluster, "ls mnt | xargs; stat -c %a mnt/a/b"), "a f\n750");
    let xattrs = "python3 -c 'import os; print(*map(os.listxattr, [\"mnt\", \"mnt/a/b\"]))'";
    assert_eq!(sh(&cluster, xattrs), "[] ['user.a']");
}

#[test]
fn root_stays_coherent_with_other_mounts() {
    let cluster = subdir_mount();
    sh(&cluster, "stat mnt2 mnt2/f; test ! -e mnt2/g");
    sh(&cluster, "mv mnt/a/b/f mnt/a/b/g; chmod 700 mnt/a/b");
    assert_eq!(sh(&cluster, "test ! -e mnt2/f; cat mnt2/g; stat -c %a mnt2"), "inside\n700");
    sh(&cluster, "mv mnt/a/b mnt/moved; $P quota set mnt2 --bytes 4MiB");
    assert!(sh(&cluster, "$P quota ls data").contains(" /moved "));
    assert_eq!(sh(&cluster, "df -k --output=size mnt2 | tail -1"), "4096");
    // The mount must not show a later directory that reuses the inode number.
    sh(&cluster, "rm -r mnt/moved; mkdir -p mnt/later/file");
    fails_with(&cluster, "touch mnt2/file", 1, "No such file");
    sh(&cluster, "$P umount mnt2; $P fsck data");
}

#[test]
fn jobs_use_the_subdirectory() {
    let cluster = subdir_mount();
    sh(&cluster, "$P mr run wordcount mnt2/f mnt2/out");
    assert_eq!(sh(&cluster, "cat mnt/a/b/out/part-*"), "inside\t1");
    sh(&cluster, "$P snapshot create data s");
    fails_with(&cluster, "$P mr run wordcount mnt2/.snapshots/s/f mnt2/old", 2, "whole volume");
}

#[test]
fn wrong_directories_are_refused() {
    let cluster = subdir_mount();
    sh(&cluster, "$P umount mnt2");
    for (path, message) in [("/x", "no such file"), ("f", "not a directory"), ("", "name a dir")] {
        fails_with(&cluster, &format!("$P mount data mnt2 --detach -o subdir={path}"), 2, message);
    }
}
