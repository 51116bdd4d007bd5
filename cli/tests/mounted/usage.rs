//! `plumeria usage`.

use serde_json::Value;

use crate::{
    harness::{Cluster, eventually},
    http,
    shell::sh,
    undelete::PRELUDE,
};

/// A tree with unsynced files of two mounts, hard links, holes, large directories and private ones.
const TREE: &str = r#"
    mkdir -p mnt/many mnt/deep/a/b/c mnt/private mnt/by-acl mnt/not-by-acl mnt/unsearchable
    (cd mnt2/many; seq 3000 | xargs touch; ln -s $(printf %01000d 1) long)
    head -c 3M /dev/urandom >mnt2/deep/a/large; ln mnt2/deep/a/large mnt2/deep/link; chown 7:8 mnt2/deep/link
    truncate -s 1T mnt/sparse; echo end >>mnt/sparse; touch -d '40 days ago' mnt/sparse
    for dir in private by-acl not-by-acl unsearchable; do head -c 1M /dev/zero >mnt/$dir/secret-$dir; done
    chmod 700 mnt/private mnt/by-acl; chmod 744 mnt/unsearchable
    setfattr -n user.large -v $(printf %04030d 1) mnt/by-acl
    setfacl -m u:1001:rx mnt/by-acl; setfacl -m u:1001:- mnt/not-by-acl
"#;

fn json(cluster: &Cluster, script: &str) -> Value {
    serde_json::from_str(&sh(cluster, &format!("{PRELUDE}{script} --json"))).unwrap()
}

fn assert_equals_du(cluster: &Cluster, report: &Value, prefix: &str, path: &str) {
    // `du` fails if it may not read a directory, and still prints the sum of the others.
    let du =
        |flag| sh(cluster, &format!("({prefix} du -s {flag} {path} || [ $? = 1 ]) | cut -f 1"));
    assert_eq!(
        [&report["bytes"], &report["files"]].map(Value::to_string),
        ["-B1", "--inodes"].map(du)
    );
}

#[test]
fn totals_equal_du_and_writers_keep_their_locks() {
    let cluster = Cluster::new();
    let started = cluster.json(&["dev", &cluster.text("data"), &cluster.text("mnt"), "--detach"]);
    cluster.mount_second();
    sh(&cluster, TREE);
    let report = json(&cluster, "$P usage mnt --depth 2");
    let locks = sh(&cluster, "$P info mnt2/deep/link --json");
    assert!(locks.contains("mnt2") && locks.contains("exclusive"), "{locks}");
    assert_eq!(report["method"], "snapshot");
    assert_equals_du(&cluster, &report, "", "mnt");
    assert_eq!(
        (&report["directories"][0]["path"], &report["largest"][0]["uid"]),
        (&"deep".into(), &7.into())
    );
    assert_eq!(
        (&report["groups"][1]["gid"], &report["groups"][1]["bytes"]),
        (&8.into(), &(3 << 20).into())
    );
    assert_eq!(report["ages"][3]["files"], 1);

    // The snapshot of the first run still exists.
    sh(&cluster, "head -c 1M /dev/zero >mnt2/deep/a/new");
    assert_equals_du(&cluster, &json(&cluster, "$P usage mnt/deep"), "", "mnt/deep");
    assert_eq!(json(&cluster, "$P snapshot ls data")["snapshots"], serde_json::json!([]));
    assert!(sh(&cluster, "$P usage mnt").contains("####"));

    let url = started[0]["dashboard"].as_str().unwrap();
    let page = eventually(|| {
        let page = http::await_code(url, "/", 200);
        if page.contains("Space of main by user") { Ok(page) } else { Err(page) }
    });
    assert!(page.contains("not-by-acl") && !page.contains("secret-"), "{page}");
}

#[test]
fn user_sees_only_what_du_shows_with_and_without_the_key() {
    let cluster = Cluster::new();
    cluster.start(&["--no-dashboard"]);
    cluster.mount_second();
    sh(&cluster, TREE);
    let walked = json(&cluster, "as 1001 usage mnt");
    sh(&cluster, "chmod 711 data data/run; chmod 644 data/run/client.toml");
    assert_eq!(json(&cluster, "as 1001 usage mnt")["method"], "walk");
    sh(&cluster, "find data/run -type s -exec chmod 666 {} +");
    let scanned = json(&cluster, "as 1001 usage mnt");
    assert_eq!([&walked["method"], &scanned["method"]], ["walk", "snapshot"]);
    for report in [&walked, &scanned] {
        assert_equals_du(
            &cluster,
            report,
            "setpriv --reuid=1001 --regid=1001 --clear-groups",
            "mnt",
        );
        assert_eq!(report["unreadable_directories"], 3);
        let text = report.to_string();
        assert!(text.matches("secret-").count() == 1 && text.contains("secret-by-acl"), "{text}");
    }
    assert_eq!(walked["directories"], scanned["directories"]);
}

#[test]
fn full_volume_is_measured_without_a_snapshot() {
    let cluster = Cluster::new();
    cluster.start(&["--no-dashboard"]);
    cluster.mount_second();
    sh(&cluster, "head -c 2M /dev/urandom >mnt/file; $P quota set mnt --bytes 1MiB");
    let report = json(&cluster, "$P usage mnt");
    assert_eq!(report["method"], "walk");
    assert_equals_du(&cluster, &report, "", "mnt");
}

#[test]
fn space_in_snapshots_is_told() {
    let cluster = Cluster::new();
    cluster.start(&["--no-dashboard"]);
    assert_eq!(json(&cluster, "$P usage mnt")["snapshot_bytes"], 0);
    sh(&cluster, "head -c 8M /dev/urandom >mnt/file; $P snapshot create data one; rm mnt/file");
    eventually(|| {
        let report = json(&cluster, "$P usage mnt");
        if report["snapshot_bytes"].as_u64() >= Some(8 << 20) {
            Ok(())
        } else {
            Err(report.to_string())
        }
    });
    assert!(sh(&cluster, "$P usage mnt").contains("MiB of earlier and deleted data in 1 snapshot"));
    let report = json(&cluster, "as 1001 usage mnt");
    assert_eq!((&report["snapshots"], &report["snapshot_bytes"]), (&1.into(), &Value::Null));
}
