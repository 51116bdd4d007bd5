//! Data written by a released version remains fully readable.
//!
//! `cli/tests/released` holds a data directory and its manifest for each released format. Both are
//! made by the scripts in `scripts/released-data` and are never regenerated.

use std::{
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    process::Command,
};

use blockstore::map::Map;
use lockservice::Table;
use replica::{GroupId, StateMachine, StoredLog};
use serde_json::Value;
use wire::{ClusterId, Identity, NodeId, Role};
use world::World;

use crate::{
    harness::{Cluster, describe, program},
    shell::wait_until,
};

pub(crate) fn project_file(path: &str) -> PathBuf {
    Path::new("..").join(path).canonicalize().unwrap()
}

fn stdout_of(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", describe(&output));
    String::from_utf8(output.stdout).unwrap()
}

/// Whether `actual` has everything in `expected`. Later versions may add keys to JSON objects.
fn contains(actual: &Value, expected: &Value) -> bool {
    match (actual, expected) {
        (Value::Object(actual), Value::Object(expected)) => expected
            .iter()
            .all(|(key, value)| actual.get(key).is_some_and(|found| contains(found, value))),
        (Value::Array(actual), Value::Array(expected)) => {
            actual.len() == expected.len()
                && actual.iter().zip(expected).all(|(found, value)| contains(found, value))
        }
        _ => actual == expected,
    }
}

/// Compares every name, attribute, byte and finished job with the manifest.
fn assert_matches(cluster: &Cluster, manifest: &str) {
    let history = || fs::metadata(cluster.path("mnt/.plumeria/jobs")).unwrap();
    wait_until("a worker to close the history", || history().mode() & 0o777 == 0o700);
    let mut describe = Command::new("python3");
    describe.arg(project_file("scripts/released-data/manifest.py")).arg(program());
    let actual = stdout_of(describe.arg(cluster.path("data")).arg(cluster.path("mnt")));
    for (actual, expected) in actual.lines().zip(manifest.lines()) {
        if expected.starts_with(r#"{"job":"#) {
            let parse = |line| serde_json::from_str::<Value>(line).unwrap();
            assert!(contains(&parse(actual), &parse(expected)), "{actual}\nexpected:\n{expected}");
        } else if expected.starts_with(r#"{"path":".plumeria/jobs","#) {
            let parse = |line: &str| serde_json::from_str::<Value>(line).unwrap();
            let mut closed = parse(&expected.replace("drwxr-xr-x", "drwx------"));
            closed["ctime"] = parse(actual)["ctime"].take();
            assert_eq!(parse(actual), closed);
        } else {
            assert_eq!(actual, expected);
        }
    }
    assert_eq!(actual.lines().count(), manifest.lines().count());
}

fn assert_fsck_is_clean(cluster: &Cluster) {
    let report = cluster.json(&["fsck", &cluster.text("data")]).remove(0);
    assert_eq!(report["clean"], true, "{report}");
}

#[test]
fn version_4_data_opens_and_is_writable() {
    let cluster = Cluster::new();
    let manifest = fs::read_to_string(project_file("cli/tests/released/version-4.jsonl")).unwrap();
    let archive = project_file("cli/tests/released/version-4.tar.xz");
    let mut unpack = Command::new("tar");
    stdout_of(unpack.arg("-xf").arg(archive).arg("-C").arg(cluster.launcher.root()));

    // The directory `journaled` appears only if the journal of the killed mount is replayed.
    cluster.start(&[]);
    assert_matches(&cluster, &manifest);
    assert_fsck_is_clean(&cluster);
    cluster.stop();

    // The second start reads whatever the first one migrated.
    cluster.start(&["--processes"]);
    assert_matches(&cluster, &manifest);

    // Freeing old objects and allocating new ones exercises the old allocation maps.
    let original = fs::read(cluster.path("mnt/large/dense")).unwrap();
    for name in ["types", "attributes", "journaled", "large/entries"] {
        fs::remove_dir_all(cluster.path("mnt").join(name)).unwrap();
    }
    fs::remove_file(cluster.path("mnt/large/sparse")).unwrap();
    let contents: Vec<u8> = original.iter().rev().copied().collect();
    fs::write(cluster.path("mnt/new"), &contents).unwrap();
    cluster.mount_second();
    assert!(fs::read(cluster.path("mnt2/new")).unwrap() == contents);
    assert!(fs::read(cluster.path("mnt2/large/dense")).unwrap() == original);
    assert_fsck_is_clean(&cluster);
}

/// The archive records paths and ports, so a script runs it in namespaces of its own.
fn check_node(archive: &str) {
    let mut check = Command::new("python3");
    check.arg("-B").arg(project_file("scripts/released-data/secured.py")).arg("check");
    stdout_of(check.arg(program()).arg(project_file("cli/tests/released").join(archive)));
}

#[test]
fn version_5_node_opens_and_is_writable() {
    check_node("version-5");
}

#[test]
fn version_6_node_and_its_backups_open_and_are_writable() {
    check_node("version-6");
}

#[test]
fn version_7_node_and_its_backups_open_and_are_writable() {
    check_node("version-7");
}

#[test]
fn version_8_node_and_its_backups_open_and_are_writable() {
    check_node("version-8");
}

#[test]
fn version_9_cluster_and_its_unfinished_job_open_and_are_writable() {
    check_node("version-9");
}

/// The last index of a group in `log`, and the digest of the checkpoint of the state that it replays to.
fn replay(log: &StoredLog, group: u32, machine: impl StateMachine) -> String {
    let replayed = log.replay(GroupId(group.into()), machine).unwrap();
    let mut image = tempfile::NamedTempFile::new().unwrap();
    replayed.machine.checkpoint().write(&mut image).unwrap();
    let digest = stdout_of(Command::new("sha256sum").arg(image.path()));
    format!("{} {}", replayed.last.index.0, &digest[..64])
}

/// A change of how an old command applies would make a restarted coordinator differ from its peers.
#[tokio::test]
async fn archived_logs_replay_to_their_pinned_digests() {
    let pinned = fs::read_to_string(project_file("cli/tests/released/digests.txt")).unwrap();
    let mut actual = String::new();
    for version in 4..=9 {
        let scratch = tempfile::tempdir().unwrap();
        let archive = project_file(&format!("cli/tests/released/version-{version}.tar.xz"));
        let mut unpack = Command::new("tar");
        unpack.arg("-xvf").arg(archive).arg("-C").arg(scratch.path());
        let names = stdout_of(unpack.args(["--wildcards", "*/raft/*", "*.toml"]));
        for dir in names.lines().filter_map(|name| name.strip_suffix("/raft/lock")) {
            // The configuration of a coordinator, or else that of `plumeria dev`.
            let top = dir.split('/').next().unwrap();
            let is_config = |name: &&str| {
                name.starts_with(&format!("{top}/coordinator-")) && name.ends_with(".toml")
                    || *name == format!("{top}/plumeria.toml")
            };
            let config = scratch.path().join(names.lines().find(is_config).unwrap());
            let config: toml::Value = toml::from_str(&fs::read_to_string(config).unwrap()).unwrap();
            let cluster = config.get("client").unwrap_or(&config)["cluster"].as_str().unwrap();
            let cluster = ClusterId(u128::from_str_radix(cluster, 16).unwrap());
            let node = config.get("node").map_or(1, |node| node.as_integer().unwrap());
            let me = Identity::new(cluster, NodeId(node as u64), Role::Coordinator);
            let raft = scratch.path().join(dir).join("raft");
            let log = StoredLog::open(&World::real(), me, &raft).unwrap();
            actual += &format!("{version} {dir} locks {}\n", replay(&log, 1, Table::new()));
            actual += &format!("{version} {dir} map {}\n", replay(&log, 2, Map::new()));
        }
    }
    assert!(actual == pinned, "the logs replay to:\n{actual}");
}
