//! The log and `plumeria locks` explain a lock that keeps moving.

use std::{fs, os::unix::fs::FileExt as _};

use super::{await_text, overwrite, stdout};
use crate::{
    harness::{Cluster, eventually},
    linux_calls::mounted_twice,
};

/// Calls `step` with each mount in turn, until `path` has `remedy` everywhere.
fn assert_explained(cluster: &Cluster, path: &str, remedy: &str, step: impl Fn(&str, u64)) {
    let (data, log) = (cluster.text("data"), cluster.path("data/run/mount-mnt2.log"));
    let mut numbers = 0..;
    let line = eventually(|| {
        for (mount, number) in ["mnt", "mnt2"].repeat(30).into_iter().zip(&mut numbers) {
            step(mount, number);
        }
        let log = fs::read_to_string(&log).unwrap();
        log.lines().find(|line| line.contains("keeps moving")).map(str::to_owned).ok_or(log)
    });
    assert!(line.contains(&format!("{path:?}")) && line.contains(remedy), "{line}");
    await_text(&[path, remedy], || stdout(cluster, &["locks", &data]));
    let first = &cluster.json(&["locks", &data]).remove(0)["contended"][0];
    assert!(first["path"] == path && first["remedy"].as_str().unwrap().contains(remedy), "{first}");
}

#[test]
fn readers_with_write_access_are_told_to_open_read_only() {
    let cluster = mounted_twice();
    fs::write(cluster.path("mnt/genes.db"), [7; 4096]).unwrap();
    let open = |mount| {
        let path = cluster.path(mount).join("genes.db");
        fs::File::options().read(true).write(true).open(path).unwrap()
    };
    let files = ["mnt", "mnt2"].map(open);
    assert_explained(&cluster, "/genes.db", "mode=ro", |_, number| {
        files[number as usize % 2].read_exact_at(&mut [0; 100], 0).unwrap();
    });
}

#[test]
fn writers_are_told_to_use_a_file_each() {
    let cluster = mounted_twice();
    assert_explained(&cluster, "/results", "each writer a file", |mount, _| {
        overwrite(&cluster, &format!("{mount}/results"));
    });
}

#[test]
fn creators_are_told_to_use_a_directory_each() {
    let cluster = mounted_twice();
    fs::create_dir(cluster.path("mnt/out")).unwrap();
    assert_explained(&cluster, "/out", "each machine a directory", |mount, number| {
        fs::write(cluster.path(&format!("{mount}/out/{number}")), "").unwrap();
    });
}
