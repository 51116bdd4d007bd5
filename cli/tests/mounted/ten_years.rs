//! A cluster whose counters have the values of ten years of use.

use std::{fs, os::unix::fs::MetadataExt as _};

use blockstore::protocol::message::checksum;

use crate::harness::{Cluster, assert_rejected};

/// Gives a stopped cluster another catalog revision and session id, by editing its block servers'
/// records of the map and recovering from those. Returns the generation of the recovery.
fn age(cluster: &Cluster, revision: u32, sessions: u64) -> u64 {
    // The revision is field 1 of the catalog, and the last value of a field counts.
    let digit = |at: u32| (revision >> (7 * at)) as u8 & 0x7f | if at < 4 { 0x80 } else { 0 };
    let field = (0..5).fold("08".to_owned(), |text, at| format!("{text}{:02x}", digit(at)));
    for server in fs::read_dir(cluster.path("data")).unwrap().map(|entry| entry.unwrap().path()) {
        let Ok(old) = fs::read_to_string(server.join("map")) else { continue };
        let edit = |line: &str| match line.split(' ').next().unwrap() {
            "snapshots" => format!("{line}{field}\nsessions {sessions}\n"),
            "sessions" | "crc32c" => String::new(),
            _ => format!("{line}\n"),
        };
        let new: String = old.lines().map(edit).collect();
        let sum = checksum(new.as_bytes());
        fs::write(server.join("map"), format!("{new}crc32c {sum:08x}\n")).unwrap();
    }
    fs::remove_dir_all(cluster.path("data/coordinator-1")).unwrap();
    let report = cluster.json(&["recover", "from-blocks", &cluster.text("data"), "--yes"]);
    report[0]["generation"].as_u64().unwrap()
}

#[test]
fn snapshots_stay_visible_up_to_the_last_revision() {
    let cluster = Cluster::new();
    let (data, mnt) = (cluster.text("data"), cluster.path("mnt"));
    let take = |name: &str| {
        fs::write(mnt.join("file"), name).unwrap();
        cluster.run(&["snapshot", "create", &data, name]);
    };
    cluster.start(&[]);
    take("a");
    cluster.stop();
    // The next snapshot has the id 2^23 + 1, which ends in the same bits as the first.
    assert_eq!(age(&cluster, 1 << 23, 12_600_000_000_000_000), 13);
    cluster.start(&[]);
    take("b");
    cluster.stop();
    age(&cluster, u32::MAX - (1 << 22) - 1, 13_000_000_000_000_000);
    cluster.start(&[]);
    take("c");

    let entries = fs::read_dir(mnt.join(".snapshots")).unwrap();
    let names: Vec<_> = entries.map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(names, ["a", "b", "c"]);
    let mut inodes = vec![fs::metadata(mnt.join("file")).unwrap().ino()];
    for name in ["a", "b", "c"] {
        let file = mnt.join(".snapshots").join(name).join("file");
        assert_eq!(fs::read_to_string(&file).unwrap(), name);
        assert!(!inodes.contains(&fs::metadata(&file).unwrap().ino()));
        inodes.push(fs::metadata(&file).unwrap().ino());
    }
    assert_rejected(&["snapshot", "create", &data, "d"], 1, "used up its numbers");
    cluster.run(&["snapshot", "delete", &data, "c"]);
}

#[test]
fn no_metric_has_a_label_that_grows() {
    // Each has a fixed list of values, or names a server, a Raft group, a volume or a quota.
    let bounded = "cause class code direction directory end errno file group kind node operation peer \
                   quota request result state task version volume";
    for metric in metrics::catalog::ALL.iter().filter(|it| !it.label.is_empty()) {
        assert!(bounded.split(' ').any(|it| it == metric.label), "{}", metric.name);
    }
}
