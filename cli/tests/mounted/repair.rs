//! `plumeria fsck --repair`, on a directory page or a journal that every replica has lost.

use std::{fs, os::unix::fs::FileExt as _};

use crate::harness::{Cluster, assert_rejected, eventually, kill};

const NAME: &str = "a name that only one directory page holds";

/// Flips a bit of every page in the servers' extent files that `is_target` accepts.
fn damage_all_copies(cluster: &Cluster, is_target: impl Fn(&[u8]) -> bool) {
    for server in 11..=13 {
        for entry in fs::read_dir(cluster.path(&format!("data/block-{server}/extents"))).unwrap() {
            let path = entry.unwrap().path();
            let file = fs::File::options().write(true).open(&path).unwrap();
            for (number, page) in (0..).zip(fs::read(&path).unwrap().chunks(4096)) {
                if is_target(page) {
                    file.write_all_at(&[page[0] ^ 1], number * 4096).unwrap();
                }
            }
        }
    }
}

#[test]
fn repair_moves_the_files_of_a_lost_directory_page_to_lost_and_found() {
    let cluster = Cluster::new();
    let data = cluster.text("data");
    cluster.start(&[]);
    fs::create_dir(cluster.path("mnt/dir")).unwrap();
    fs::write(cluster.path("mnt/dir").join(NAME), "unreachable").unwrap();
    fs::write(cluster.path("mnt/intact"), "intact").unwrap();
    cluster.stop();
    cluster.start(&[]);
    damage_all_copies(&cluster, |page| page.ends_with(NAME.as_bytes()));
    assert!(fs::read(cluster.path("mnt/dir").join(NAME)).is_err());

    assert_rejected(&["fsck", &data], 4, "\ndamaged: /dir\n");
    assert_rejected(&["fsck", &data, "--data", "--json"], 4, r#""damaged_paths":["/dir"]"#);
    assert_rejected(&["fsck", &data, "--repair"], 1, "in use by \"dev mount\"");
    cluster.stop();
    let report = cluster.json(&["fsck", &data, "--repair"]).remove(0);
    assert_eq!(report["clean"], true, "{report}");
    let actions = report["repair"]["actions"].as_array().unwrap();
    let mut paths = actions.iter().filter_map(|action| action["path"].as_str());
    let found = paths.find(|path| path.starts_with("/lost+found/#")).unwrap();
    let again = cluster.json(&["fsck", &data, "--repair", "--data"]).remove(0);
    assert_eq!(again["repair"]["actions"], serde_json::json!([]), "{again}");

    cluster.start(&[]);
    assert_eq!(fs::read_to_string(cluster.text("mnt") + found).unwrap(), "unreachable");
    assert_eq!(fs::read_to_string(cluster.path("mnt/intact")).unwrap(), "intact");
    fs::write(cluster.path("mnt/dir/new"), "new").unwrap();
    cluster.run(&["fsck", &data]);

    // Only the repair that changed something took a snapshot, and that has the damage.
    let snapshots = cluster.json(&["snapshot", "ls", &data, "--no-space"]).remove(0);
    assert_eq!(snapshots["snapshots"].as_array().unwrap().len(), 1);
    let snapshot = report["repair"]["snapshot"].as_str().unwrap();
    assert!(snapshot.starts_with("before-repair-"), "{snapshot}");
    cluster.stop();
    cluster.run(&["snapshot", "revert", &data, snapshot]);
    cluster.start(&[]);
    assert!(!cluster.path("mnt/lost+found").exists());
    assert!(fs::read(cluster.path("mnt/dir").join(NAME)).is_err());
}

#[test]
fn repair_takes_over_a_recovery_that_the_cluster_cannot_finish() {
    let cluster = Cluster::new();
    let data = cluster.text("data");
    cluster.start(&[]);
    cluster.run(&["volume", "create", &data, "other"]);
    let mount = ["mount", &data, &cluster.text("mnt2"), "--volume", "other", "--detach"];
    let pid = cluster.json(&mount)[0]["pid"].as_u64().unwrap();
    let session = cluster.status()["mounts"][1]["session"].as_u64().unwrap().to_le_bytes();
    kill(pid as u32);
    cluster.run(&["stop", "--force", &data]);
    cluster.start(&[]);
    // The journal's header has a magic number, a checksum and the session.
    damage_all_copies(&cluster, |page| page.starts_with(b"HLLP") && page[8..16] == session);
    eventually(|| {
        let log = fs::read_to_string(cluster.path("data/run/dev.log")).unwrap();
        log.contains("recovery failed").then_some(()).ok_or(log)
    });

    let report = cluster.json(&["fsck", &data, "--repair", "--volume", "other"]).remove(0);
    assert_eq!(report["clean"], true, "{report}");
    assert_eq!(cluster.status()["mounts"].as_array().unwrap().len(), 1);
}
