//! A node with the role `backup`.

use std::fs;

use super::{join_from_standard_input, machines::Machines};
use crate::{harness::assert_rejected, shell::sh};

#[test]
fn backup_node_backs_up_and_changes_nothing() {
    let mut cluster = Machines::new();
    cluster.init("a", &["--replicas", "1", "--no-worker"]);
    cluster.start("a");
    let token = cluster.token("a", "backup", 1);
    // The second time, nothing changes.
    for _ in 0..2 {
        let joined = cluster.one(&["join", &cluster.text("saver"), &token, "--name", "saver"]);
        assert_eq!(joined["grants"], serde_json::json!(["mount-ro", "backup"]));
        assert!(joined["next"].as_str().unwrap().contains("backup create"), "{joined}");
    }
    join_from_standard_input(&cluster, "reader", &cluster.token("a", "mount-ro", 1));
    let [a, saver, reader, repo, key, mnt2] =
        ["a", "saver", "reader", "repo", "key", "mnt2"].map(|name| cluster.text(name));
    let nodes = cluster.one(&["node", "ls", &a]);
    assert!(nodes["nodes"][1]["grants"].to_string().contains("backup"), "{nodes}");

    cluster.run(&["mount", &a, &cluster.text("mnt"), "--detach"]);
    cluster.run(&["snapshot", "create", &a, "kept"]);
    assert_rejected(&["backup", "create", &saver, &repo, "--key-file", &key], 2, "key file");
    cluster.run(&["registry", "get", &a, "/backups/main/0"]);
    cluster.run(&["backup", "init", &repo, "--key-file", &key]);
    for (text, is_incremental) in [("first", false), ("second", true)] {
        fs::write(cluster.path("mnt/file"), text).unwrap();
        let made = cluster.one(&["backup", "create", &saver, &repo, "--key-file", &key]);
        assert_eq!(made["incremental"], is_incremental);
    }
    assert_rejected(&["registry", "get", &a, "/backups/main/0"], 1, "/backups/main/0");
    let listed = cluster.one(&["snapshot", "ls", &a, "--no-space"]);
    assert_eq!(listed["snapshots"].as_array().unwrap().len(), 2, "{listed}");
    cluster.run(&["backup", "mount", &repo, &mnt2, "--key-file", &key, "--detach"]);
    assert_eq!(fs::read_to_string(cluster.path("mnt2/file")).unwrap(), "second");
    cluster.run(&["umount", &mnt2]);

    assert_rejected(&["backup", "create", &reader, &repo, "--key-file", &key], 1, "denied");
    let restore = ["backup", "restore", &repo, &saver, "--volume", "copy", "--key-file", &key];
    assert_rejected(&restore, 1, "denied");
    assert_rejected(&["snapshot", "create", &saver, "other"], 1, "may not manage");
    assert_rejected(&["snapshot", "delete", &saver, "kept"], 1, "denied");
    assert_rejected(&["mount", &saver, &mnt2, "--detach"], 1, "mount with `-o ro`");
}

#[test]
fn backup_node_backs_up_an_exported_raw_volume() {
    let mut cluster = Machines::new();
    cluster.init("a", &["--replicas", "1", "--no-worker"]);
    cluster.start("a");
    let [a, saver, repo, key, socket] =
        ["a", "saver", "repo", "key", "disk.sock"].map(|name| cluster.text(name));
    cluster.run(&["volume", "create", &a, "disk", "--size", "1MiB"]);
    let token = cluster.run(&["token", "create", &a, "--roles", "backup", "--volume", "disk"]);
    join_from_standard_input(&cluster, "saver", String::from_utf8_lossy(&token.stdout).trim());
    let export = ["volume", "export", &a, "disk", "--listen", &format!("unix:{socket}")];
    let notifications = cluster.spawn_command("export", &export);
    while !notifications.receive().unwrap().contains("READY=1") {}
    let write = r#"qemu-io -f raw -c 'write -P 1 0 64k' "nbd+unix:///?socket=disk.sock""#;
    sh(&cluster, write);

    cluster.run(&["backup", "init", &repo, "--key-file", &key]);
    let create = ["backup", "create", &saver, &repo, "--key-file", &key, "--volume", "disk"];
    assert_eq!(cluster.one(&create)["size_bytes"], 64 << 10);
    sh(&cluster, write);
    cluster.stop("export");
}
