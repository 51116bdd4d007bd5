//! `plumeria snapshot`, `.snapshots` and mounts of snapshots, on real mounts.

use std::{fs, io, os::unix::fs::FileExt as _};

use serde_json::{Value, json};

use crate::harness::{Cluster, assert_rejected, eventually};

const MIB: usize = 1 << 20;

fn snapshot(cluster: &Cluster, verb: &str, name: &str) -> Value {
    cluster.json(&["snapshot", verb, &cluster.text("data"), name]).remove(0)
}

fn list(cluster: &Cluster) -> Vec<Value> {
    let listed = cluster.json(&["snapshot", "ls", &cluster.text("data")]).remove(0);
    listed["snapshots"].as_array().unwrap().clone()
}

fn names(cluster: &Cluster, dir: &str) -> Vec<String> {
    let entries = fs::read_dir(cluster.path(dir)).unwrap();
    let mut names: Vec<_> =
        entries.map(|it| it.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

fn text(cluster: &Cluster, path: &str) -> String {
    fs::read_to_string(cluster.path(path)).unwrap()
}

#[test]
fn snapshot_keeps_the_unsynced_files_of_all_mounts() {
    let cluster = Cluster::new();
    cluster.start(&["--processes"]);
    cluster.mount_second();
    let (path, data) = (|name: &str| cluster.path(name), cluster.text("data"));
    fs::create_dir(path("mnt/dir")).unwrap();
    fs::write(path("mnt/dir/words"), "a b a\n").unwrap();
    let mut large = fs::File::create(path("mnt2/large")).unwrap();
    io::Write::write_all(&mut large, &vec![1; 8 * MIB]).unwrap();
    assert!(!path("mnt/.snapshots/one").exists());
    snapshot(&cluster, "create", "one");
    assert_rejected(&["snapshot", "create", &data, "one"], 1, "exists");

    large.write_all_at(&vec![2; 2 * MIB], MIB as u64 + 100).unwrap();
    large.sync_all().unwrap();
    fs::remove_dir_all(path("mnt/dir")).unwrap();
    assert_eq!(names(&cluster, "mnt"), ["large"]);
    for mount in ["mnt", "mnt2"] {
        assert_eq!(names(&cluster, &format!("{mount}/.snapshots")), ["one"]);
        assert_eq!(text(&cluster, &format!("{mount}/.snapshots/one/dir/words")), "a b a\n");
        assert!(fs::read(path(mount).join(".snapshots/one/large")).unwrap() == vec![1; 8 * MIB]);
    }
    let frees = list(&cluster)[0]["frees_bytes"].as_u64().unwrap() as usize;
    assert!((2 * MIB..4 * MIB).contains(&frees), "{frees}");
    cluster.run(&["fsck", &data, "--snapshot=one", "--data"]);
    cluster.run(&["fsck", &data, "--snapshot"]);

    let (input, output) = (cluster.text("mnt/.snapshots/one/dir"), cluster.text("mnt/out"));
    cluster.run(&["mr", "run", "wordcount", "--reduces", "1", &input, &output]);
    let part = names(&cluster, "mnt/out").into_iter().find(|it| it.starts_with("part")).unwrap();
    assert_eq!(text(&cluster, &format!("mnt/out/{part}")), "a\t2\nb\t1\n");

    snapshot(&cluster, "delete", "one");
    assert_eq!(list(&cluster), [] as [Value; 0]);
    assert!(!path("mnt2/.snapshots/one").exists());
    drop(large);
    cluster.run(&["umount", &cluster.text("mnt2")]);
    cluster.stop();
}

#[test]
fn diff_lists_paths_as_text_and_json() {
    let cluster = Cluster::new();
    cluster.start(&["--no-dashboard"]);
    let (path, data) = (|name: &str| cluster.path("mnt").join(name), cluster.text("data"));
    for name in ["changed", "kept", "old", "removed"] {
        fs::write(path(name), name).unwrap();
    }
    snapshot(&cluster, "create", "one");
    fs::create_dir(path("a\nb")).unwrap();
    fs::write(path("changed"), "other").unwrap();
    fs::rename(path("old"), path("new")).unwrap();
    fs::remove_file(path("removed")).unwrap();
    snapshot(&cluster, "create", "two");

    let diff = ["snapshot", "diff", &data, "one", "two"];
    let text = String::from_utf8(cluster.run(&diff).stdout).unwrap();
    assert_eq!(text, "M /\n+ /a\\nb/\nM /changed\nR /old -> /new\n- /removed\n");
    let changes = cluster.json(&diff).remove(0)["changes"].clone();
    assert_eq!(changes[1], json!({ "change": "added", "type": "directory", "path": "/a\nb" }));
    let renamed =
        json!({ "change": "renamed", "type": "file", "path": "/new", "old_path": "/old" });
    assert_eq!(changes[3], renamed);
    assert_rejected(&["snapshot", "diff", &data, "one", "three"], 1, "three");
}

#[test]
fn snapshots_cannot_be_changed() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    let path = |name: &str| cluster.path(name);
    fs::write(path("mnt/file"), "old").unwrap();
    snapshot(&cluster, "create", "one");
    fs::write(path("mnt/file"), "new").unwrap();
    let (data, mnt2) = (cluster.text("data"), cluster.text("mnt2"));
    cluster.run(&["mount", &data, &mnt2, "--snapshot", "one", "--detach"]);
    for root in [path("mnt/.snapshots/one"), path("mnt2")] {
        let file = root.join("file");
        for refused in [
            fs::write(&file, "x"),
            fs::write(root.join("new"), "x"),
            fs::create_dir(root.join("dir")),
            fs::remove_file(&file),
            fs::rename(&file, root.join("other")),
            fs::set_permissions(&file, fs::metadata(&root).unwrap().permissions()),
        ] {
            assert_eq!(refused.unwrap_err().kind(), io::ErrorKind::ReadOnlyFilesystem, "{root:?}");
        }
        assert_eq!(fs::read_to_string(file).unwrap(), "old");
    }
    let output = cluster.text("mnt/out");
    assert_rejected(
        &["mr", "run", "wordcount", &cluster.text("mnt2/file"), &output],
        1,
        "shows a snapshot",
    );
    cluster.run(&["umount", &mnt2]);
    cluster.stop();
}

#[test]
fn subdir_mount_sees_only_its_own_past() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    let (data, mnt2) = (cluster.text("data"), cluster.text("mnt2"));
    fs::write(cluster.path("mnt/secret"), "secret").unwrap();
    snapshot(&cluster, "create", "early");
    fs::create_dir(cluster.path("mnt/team")).unwrap();
    cluster.run(&["quota", "set", &cluster.text("mnt/team"), "--bytes", "1MiB"]);
    fs::write(cluster.path("mnt/team/file"), "old").unwrap();
    snapshot(&cluster, "create", "late");
    cluster.run(&["fsck", &data, "--snapshot=late"]);
    fs::remove_file(cluster.path("mnt/team/file")).unwrap();

    cluster.run(&["mount", &data, &mnt2, "-o", "subdir=/team", "--detach"]);
    assert_eq!(names(&cluster, "mnt2/.snapshots"), ["late"]);
    assert_eq!(names(&cluster, "mnt2/.snapshots/late"), ["file"]);
    assert!(!cluster.path("mnt2/.snapshots/early").exists());
    rustix::fs::statvfs(cluster.path("mnt2/.snapshots/late/file")).unwrap();
    cluster.run(&["umount", &mnt2]);
    cluster.run(&["mount", &data, &mnt2, "-o", "subdir=/team,snapshot=late", "--detach"]);
    assert_eq!(text(&cluster, "mnt2/file"), "old");
    cluster.run(&["umount", &mnt2]);
    cluster.stop();
}

#[test]
fn existing_entry_hides_the_snapshots() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    fs::write(cluster.path("mnt/.snapshots"), "mine").unwrap();
    snapshot(&cluster, "create", "one");
    cluster.mount_second();
    assert_eq!(text(&cluster, "mnt2/.snapshots"), "mine");
    fs::remove_file(cluster.path("mnt2/.snapshots")).unwrap();
    assert_eq!(text(&cluster, "mnt/.snapshots/one/.snapshots"), "mine");
    cluster.run(&["umount", &cluster.text("mnt2")]);
    cluster.stop();
}

#[test]
fn revert_needs_an_unmounted_volume_and_can_be_undone() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    fs::write(cluster.path("mnt/file"), "old").unwrap();
    snapshot(&cluster, "create", "one");
    fs::write(cluster.path("mnt/file"), "new").unwrap();
    fs::write(cluster.path("mnt/later"), vec![3; MIB]).unwrap();
    assert_rejected(&["snapshot", "revert", &cluster.text("data"), "one"], 1, "unmount it first");
    cluster.stop();
    let undo = snapshot(&cluster, "revert", "one")["previous_content"].clone();

    cluster.start(&[]);
    assert_eq!(names(&cluster, "mnt"), ["file"]);
    assert_eq!(text(&cluster, "mnt/file"), "old");
    fs::write(cluster.path("mnt/discarded"), vec![4; MIB]).unwrap();
    cluster.run(&["fsck", &cluster.text("data"), "--snapshot"]);
    cluster.stop();
    snapshot(&cluster, "revert", undo.as_str().unwrap());

    cluster.start(&[]);
    assert_eq!(names(&cluster, "mnt"), ["file", "later"]);
    assert_eq!(text(&cluster, "mnt/file"), "new");
    assert!(fs::read(cluster.path("mnt/later")).unwrap() == vec![3; MIB]);
    cluster.run(&["fsck", &cluster.text("data"), "--snapshot"]);
    cluster.stop();
}

#[test]
fn schedule_is_followed_by_a_mount() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    cluster.run(&["snapshot", "schedule", &cluster.text("data"), "--daily", "2", "--weekly", "1"]);
    cluster.run(&["snapshot", "schedule", &cluster.text("data"), "--quarter-hourly", "4"]);
    // A client reads the schedule when it starts, and then once a minute.
    cluster.mount_second();
    eventually(|| {
        let complete = list(&cluster).into_iter().filter(|it| it["complete"] == true);
        let periods: Vec<Value> = complete.map(|it| it["period"].clone()).collect();
        let has_all =
            ["quarter-hourly", "daily", "weekly"].iter().all(|it| periods.contains(&(*it).into()));
        if has_all { Ok(()) } else { Err(format!("{periods:?}")) }
    });
    cluster.run(&["umount", &cluster.text("mnt2")]);
    cluster.stop();
}

#[test]
fn listing_and_names_follow_the_snapshots_at_once() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    let modified = || fs::metadata(cluster.path("mnt/.snapshots")).unwrap().modified().unwrap();
    snapshot(&cluster, "create", "monday");
    assert_eq!(names(&cluster, "mnt/.snapshots"), ["monday"]);
    let before = modified();
    assert_eq!(modified(), before);
    snapshot(&cluster, "create", "tuesday");
    assert_eq!(names(&cluster, "mnt/.snapshots"), ["monday", "tuesday"]);
    let between = modified();
    snapshot(&cluster, "delete", "monday");
    assert_eq!(names(&cluster, "mnt/.snapshots"), ["tuesday"]);
    assert!(before < between && between < modified());

    for round in ["one", "two", "three"] {
        fs::write(cluster.path("mnt/file"), round).unwrap();
        snapshot(&cluster, "create", "latest");
        assert_eq!(text(&cluster, "mnt/.snapshots/latest/file"), round);
        snapshot(&cluster, "delete", "latest");
        assert!(!cluster.path("mnt/.snapshots/latest").exists());
    }
    cluster.stop();
}
