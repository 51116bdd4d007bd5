//! `plumeria server scrub` and `plumeria fsck --data`, with flipped bits in the servers' files.

use std::{fs, io::Write as _, os::unix::fs::FileExt as _, path::Path};

use serde_json::{Value, json};

use crate::harness::{Cluster, assert_rejected, describe, eventually, plumeria};

/// Page `number` of the file with this `tag`.
pub(crate) fn page(tag: u8, number: u32) -> Vec<u8> {
    [&b"page"[..], &[tag; 8], &number.to_le_bytes()].concat().repeat(256)
}

fn contents(tag: u8) -> Vec<u8> {
    (0..256).flat_map(|number| page(tag, number)).collect()
}

pub(crate) fn write(cluster: &Cluster, name: &str, tag: u8) {
    let mut file = fs::File::create(cluster.path(name)).unwrap();
    file.write_all(&contents(tag)).and_then(|()| file.sync_all()).unwrap();
}

/// Flips a bit in `page` in a server's extent files. Returns whether the page was there.
fn flip(cluster: &Cluster, server: u64, page: &[u8]) -> bool {
    flip_in(&cluster.path(&format!("data/block-{server}")), page)
}

/// As [`flip`], for the server with the directory `dir`.
pub(crate) fn flip_in(dir: &Path, page: &[u8]) -> bool {
    let mut found = false;
    for entry in fs::read_dir(dir.join("extents")).unwrap() {
        let path = entry.unwrap().path();
        let bytes = fs::read(&path).unwrap();
        let file = fs::File::options().write(true).open(path).unwrap();
        for (number, _) in bytes.chunks(page.len()).enumerate().filter(|(_, it)| *it == page) {
            file.write_all_at(&[page[0] ^ 1], (number * page.len()) as u64).unwrap();
            found = true;
        }
    }
    found
}

/// Runs a command with `--json`, and returns its exit code and its first line.
fn run(cluster: &Cluster, arguments: &[&str]) -> (i32, Value) {
    let output = plumeria(&[arguments, &[&cluster.text("data"), "--json"]].concat());
    let first = output.stdout.split(|byte| *byte == b'\n').next().unwrap();
    let json = serde_json::from_slice(first).unwrap_or_else(|_| panic!("{}", describe(&output)));
    (output.status.code().unwrap(), json)
}

fn column(report: &Value, key: &str) -> Value {
    report["block_servers"].as_array().unwrap().iter().map(|it| it["last"][key].clone()).collect()
}

/// Starts a cluster in which the three files are in the extent files, and in no cache.
fn cluster_with_files() -> Cluster {
    let cluster = Cluster::new();
    cluster.start(&[]);
    fs::create_dir(cluster.path("mnt/dir")).unwrap();
    for (name, tag) in [("mnt/repairable", 1), ("mnt/dir/lost\n", 2), ("mnt/dir/intact", 3)] {
        write(&cluster, name, tag);
    }
    cluster.stop();
    cluster.start(&[]);
    cluster
}

#[test]
fn scrub_repairs_copies_before_the_last_one_is_lost() {
    let cluster = cluster_with_files();
    assert!(flip(&cluster, 11, &page(1, 7)) && flip(&cluster, 12, &page(1, 7)));
    let (code, report) = run(&cluster, &["server", "scrub"]);
    assert_eq!((code, column(&report, "repaired_blocks")), (0, json!([1, 1, 0])), "{report}");
    assert!(column(&report, "bytes")[2].as_u64() >= Some(3 << 20), "{report}");

    cluster.stop();
    assert!(flip(&cluster, 13, &page(1, 7)));
    cluster.start(&[]);
    let (_, stored) = run(&cluster, &["server", "scrub", "--status"]);
    assert_eq!(stored["block_servers"], report["block_servers"]);
    assert!(fs::read(cluster.path("mnt/repairable")).unwrap() == contents(1));
    assert_rejected(
        &["server", "scrub", &cluster.text("data"), "--server=99"],
        2,
        "no block server",
    );
}

#[test]
fn lost_data_is_reported_by_path() {
    let cluster = cluster_with_files();
    assert_eq!(run(&cluster, &["fsck", "--data"]).1["read_bytes"], 3 << 20);
    // Only the mount's cache has this name.
    fs::hard_link(cluster.path("mnt/dir/lost\n"), cluster.path("mnt/link")).unwrap();
    assert!((11..=13).all(|server| flip(&cluster, server, &page(2, 200))));
    let damaged = json!(["/dir/lost\n", "/link"]);
    for arguments in
        [&["server", "scrub"][..], &["server", "scrub", "--status"], &["fsck", "--data"]]
    {
        let (code, report) = run(&cluster, arguments);
        assert_eq!((code, &report["damaged_files"]), (4, &damaged), "{arguments:?}: {report}");
    }
    let data = cluster.text("data");
    assert_rejected(&["server", "scrub", &data, "--status"], 4, "damaged: /dir/lost\\n\n");
    assert_rejected(&["doctor", &data], 1, "without an intact copy");
    assert_eq!(run(&cluster, &["fsck"]).0, 0);

    write(&cluster, "mnt/link", 4);
    eventually(|| {
        cluster.run(&["sync", &cluster.text("mnt")]);
        let (code, report) = run(&cluster, &["server", "scrub"]);
        if code == 0 { Ok(()) } else { Err(report.to_string()) }
    });
}
