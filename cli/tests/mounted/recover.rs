//! `plumeria recover` on a `dev` cluster. The crash scripts cover running block servers and mounts.

use std::{fs, path::Path, process::Output};

use serde_json::{Value, json};

use crate::harness::{Cluster, assert_rejected, describe, plumeria};

/// File sizes from 4 KiB to 1 MiB. Each size class is stored in its own chunk.
const SIZE_CLASSES: u8 = 9;

fn content(class: u8) -> Vec<u8> {
    (0..4096_u32 << class).map(|index| (index % 251) as u8 ^ class).collect()
}

fn write_files(root: &Path) {
    for class in 0..SIZE_CLASSES {
        fs::write(root.join(class.to_string()), content(class)).unwrap();
    }
}

/// The paths of the files that do not read as they were written.
fn wrong_files(root: &Path) -> Vec<String> {
    let is_wrong =
        |class: &u8| fs::read(root.join(class.to_string())).ok() != Some(content(*class));
    (0..SIZE_CLASSES).filter(is_wrong).map(|class| format!("/{class}")).collect()
}

/// The first JSON object of a command that ended with `code`.
fn report(output: &Output, code: i32) -> Value {
    assert_eq!(output.status.code(), Some(code), "{}", describe(output));
    serde_json::from_slice(output.stdout.split(|byte| *byte == b'\n').next().unwrap()).unwrap()
}

#[test]
fn cluster_is_recovered_twice_and_only_with_consent() {
    let cluster = Cluster::new();
    let (data, coordinator) = (cluster.text("data"), cluster.path("data/coordinator-1"));
    cluster.start(&["--coordinators", "3", "--lock-shards", "2"]);
    write_files(&cluster.path("mnt"));
    cluster.run(&["registry", "create", &data, "/kept", "value"]);
    assert_rejected(&["recover", "from-survivor", &data, "--yes"], 1, "in use");
    cluster.stop();

    fs::remove_dir_all(&coordinator).unwrap();
    assert_rejected(&["recover", "from-survivor", &data], 2, "pass --yes");
    assert!(!coordinator.join("raft").exists() && !coordinator.join("recovery").exists());
    let first = cluster.json(&["recover", "from-survivor", &data, "--yes"]).remove(0);
    assert_eq!((&first["generation"], &first["files"]), (&json!(1), &json!([])));
    assert!(cluster.path("data/coordinator-2/recovery-1/raft").is_dir());
    cluster.start(&[]);
    assert_eq!(wrong_files(&cluster.path("mnt")), [""; 0]);
    assert_eq!(cluster.json(&["registry", "get", &data, "/kept"])[0]["data"], "value");
    fs::write(cluster.path("mnt/later"), "later").unwrap();
    cluster.stop();

    for node in 1..=3 {
        fs::remove_dir_all(cluster.path(&format!("data/coordinator-{node}"))).unwrap();
    }
    let second = cluster.json(&["recover", "from-blocks", &data, "--yes"]).remove(0);
    assert_eq!(
        (&second["generation"], &second["checked_files"]),
        (&json!(2), &json!(SIZE_CLASSES + 1))
    );
    cluster.start(&[]);
    assert_eq!(wrong_files(&cluster.path("mnt")), [""; 0]);
    assert_eq!(fs::read(cluster.path("mnt/later")).unwrap(), b"later");
    cluster.run(&["fsck", &data]);
}

#[test]
fn journal_of_a_clone_is_replayed() {
    let cluster = Cluster::new();
    let (data, clone) = (cluster.text("data"), cluster.text("mnt2"));
    // The cluster must stop before the killed mount's lease ends, or it replays the journal itself.
    cluster.start(&[]);
    write_files(&cluster.path("mnt"));
    cluster.run(&["volume", "clone", &data, "main", "copy"]);
    let mount = ["mount", &data, &clone, "--volume", "copy", "--detach"];
    let pid = cluster.json(&mount)[0]["pid"].as_u64().unwrap();
    fs::write(cluster.path("mnt2/synced"), "synced").unwrap();
    fs::File::open(cluster.path("mnt2/synced")).unwrap().sync_all().unwrap();
    crate::harness::kill(pid as u32);
    cluster.run(&["stop", "--force", &data]);

    fs::remove_dir_all(cluster.path("data/coordinator-1")).unwrap();
    let report = cluster.json(&["recover", "from-blocks", &data, "--yes"]).remove(0);
    assert_eq!(report["journals"][0]["volume"], "copy");
    assert!(report["files"].to_string().contains("copy:/synced"), "{report}");
    cluster.start(&[]);
    cluster.run(&mount);
    assert_eq!(fs::read(cluster.path("mnt2/synced")).unwrap(), b"synced");
    assert_eq!(wrong_files(&cluster.path("mnt2")), [""; 0]);
    cluster.run(&["fsck", &clone]);
}

#[test]
fn files_on_a_lost_block_server_are_named() {
    let cluster = Cluster::new();
    let data = cluster.text("data");
    cluster.start(&["--replicas", "1"]);
    write_files(&cluster.path("mnt"));
    cluster.stop();
    fs::remove_dir_all(cluster.path("data/coordinator-1")).unwrap();

    // Placement is deterministic: this server has file data, but not the superblock or the root.
    let command = ["recover", "from-blocks", &data, "--without", "13", "--json"];
    let refused = plumeria(&[&command[..], &["--dry-run"]].concat());
    assert!(report(&refused, 3)["doubtful_groups"]["lost"].as_u64() > Some(0));
    assert!(describe(&refused).contains("--accept-data-loss"), "{}", describe(&refused));
    let recovered =
        report(&plumeria(&[&command[..], &["--yes", "--accept-data-loss"]].concat()), 4);
    let files = recovered["files"].as_array().unwrap().iter();
    let lost =
        files.filter(|file| file["state"] == "lost").map(|file| file["path"].as_str().unwrap());
    cluster.start(&[]);
    let wrong = wrong_files(&cluster.path("mnt"));
    assert!(!wrong.is_empty() && wrong.len() < usize::from(SIZE_CLASSES), "{recovered}");
    assert_eq!(lost.collect::<Vec<_>>(), wrong);
}
