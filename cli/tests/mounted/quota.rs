//! `plumeria quota`, and quotas as programs on real mounts see them.

use serde_json::{Value, json};

use crate::{
    harness::{Cluster, describe},
    shell::{sh, shell, wait_until},
};

const EDQUOT: &str = "Disk quota exceeded";

fn two_mounts() -> Cluster {
    let cluster = Cluster::new();
    cluster.start(&[]);
    cluster.mount_second();
    cluster
}

pub(crate) fn fails_with(cluster: &Cluster, script: &str, code: i32, message: &str) {
    let output = shell(cluster, script);
    let has_message = String::from_utf8_lossy(&output.stderr).contains(message);
    assert!(output.status.code() == Some(code) && has_message, "{script}: {}", describe(&output));
}

fn get(cluster: &Cluster, path: &str) -> Value {
    cluster.json(&["quota", "get", &cluster.text(path)]).remove(0)
}

#[test]
fn limits_hold_across_mounts_and_a_restart() {
    let cluster = two_mounts();
    sh(&cluster, "mkdir -p mnt/q/old; head -c 1M /dev/zero > mnt/q/old/f");
    sh(&cluster, "$P quota set mnt2/q --bytes 8MiB --inodes 6");
    let errors = sh(
        &cluster,
        "for m in mnt mnt2; do dd if=/dev/zero of=$m/q/$m bs=64K count=200 2>&1 & done; wait",
    );
    assert_eq!(errors.matches(EDQUOT).count(), 2, "{errors}");
    let full = json!({
        "path": "/q", "state": "full",
        "used_bytes": 8 << 20, "max_bytes": 8 << 20, "used_inodes": 5, "max_inodes": 6,
    });
    assert_eq!(get(&cluster, "mnt/q/old/f"), full);
    assert_eq!(sh(&cluster, "cat mnt/q/mnt* mnt/q/old/f | wc -c"), (8 << 20).to_string());
    let df = |path| sh(&cluster, &format!("df -k --output=size,avail,itotal,iused {path} | xargs"));
    assert!(df("mnt2/q/old").ends_with(" 8192 0 6 5"), "{}", df("mnt2/q/old"));
    assert!(!df("mnt2").contains(" 8192 0 "));

    sh(&cluster, "$P umount mnt2");
    cluster.stop();
    cluster.start(&[]);
    cluster.mount_second();
    assert_eq!(cluster.json(&["quota", "ls", &cluster.text("data")]), [json!({"quotas": [full]})]);
    fails_with(&cluster, "fallocate -l 2M mnt/q/old/f", 1, EDQUOT);
    fails_with(&cluster, "mkdir mnt/q/sixth mnt2/q/seventh", 1, EDQUOT);
    fails_with(&cluster, "ln mnt/q/old/f mnt/link", 1, "cross-device");
    sh(&cluster, "mv mnt2/q/old mnt2/moved; test -s mnt/moved/f");
    // `df` takes no lock, and still learns of the other mount's changes.
    wait_until("df to show the freed space", || df("mnt/q").ends_with(" 8192 1024 6 4"));
    sh(&cluster, "head -c 1M /dev/zero > mnt/q/new; $P fsck data");
}

#[test]
fn limits_are_changed_and_removed() {
    let cluster = two_mounts();
    sh(&cluster, "mkdir -p mnt/q/inner; touch mnt/file; $P quota set mnt/q --bytes 1000");
    fails_with(&cluster, "head -c 1001 /dev/zero > mnt2/q/f", 1, EDQUOT);
    sh(&cluster, "$P quota set mnt/q --inodes 3");
    assert_eq!(get(&cluster, "mnt/q")["max_bytes"], 1000);
    sh(&cluster, "$P quota set mnt/q --bytes none; head -c 1001 /dev/zero > mnt2/q/f");
    fails_with(&cluster, "touch mnt2/q/g", 1, EDQUOT);
    for (arguments, code, message) in [
        ("set mnt/q --inodes none", 2, "needs a limit"),
        ("set mnt/q --bytes 0", 2, "at least 1"),
        ("set mnt/file --bytes 1", 2, "not a directory"),
        ("set data --bytes 1", 2, "not inside a Plumeria mount"),
        ("set mnt/q/inner --bytes 1", 1, "cannot be nested"),
        ("get mnt/missing", 2, "cannot find"),
        ("get mnt", 1, "has no quota"),
        ("rm mnt/q/inner", 1, "belongs to that of /q"),
    ] {
        fails_with(&cluster, &format!("$P quota {arguments}"), code, message);
    }
    sh(&cluster, "$P quota rm mnt/q; touch mnt2/q/g; ln mnt2/q/g mnt2/link; $P fsck data");
    assert_eq!(cluster.json(&["quota", "ls", &cluster.text("mnt")]), [json!({"quotas": []})]);
}

#[test]
fn job_output_is_limited() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    sh(&cluster, "mkdir mnt/q; seq 50000 > mnt/in; $P quota set mnt/q --bytes 100KiB");
    fails_with(&cluster, "$P mr run wordcount mnt/in mnt/q/out", 1, "disk quota exceeded");
    sh(&cluster, "$P quota set mnt/q --bytes 10MiB; $P mr run wordcount mnt/in mnt/q/out");
    let bytes: u64 = sh(&cluster, "cat mnt/q/out/* | wc -c").parse().unwrap();
    assert!(bytes > 100 << 10);
    wait_until("the job's files to be freed", || get(&cluster, "mnt/q")["used_bytes"] == bytes);
    sh(&cluster, "$P fsck data");
}
