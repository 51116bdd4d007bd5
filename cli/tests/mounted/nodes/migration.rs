//! A plain cluster with hand-written files moves to TLS, one process at a time.

use std::fs;

use super::machines::{Machines, write_synced};
use crate::harness::{assert_rejected, describe, plumeria};

const CLUSTER: &str = "000000000000000000000000000000a7";

/// The client configuration of `machine`. `table` is the prefix of its table names.
fn client(cluster: &Machines, machine: &str, mode: Option<&str>, table: &str) -> String {
    let address = format!("{}:{}", cluster.host(1), cluster.port());
    let dir = cluster.text(&format!("{machine}-tls"));
    let tls = mode.map(|mode| format!("[{table}tls]\ndir = {dir:?}\nmode = {mode:?}\n"));
    format!(
        "cluster = {CLUSTER:?}\nlease = \"30s\"\n\
         coordinators = [{{ node = 1, address = {address:?} }}]\n{}",
        tls.unwrap_or_default()
    )
}

/// Starts or restarts a server in the given mode.
fn restart(cluster: &mut Machines, role: &str, mode: Option<&str>) {
    let keys = match role {
        "coordinator" => "node = 1\nreplicas = 1\nservers = [11]".to_owned(),
        _ => format!("node = 11\nlisten = \"{}:{}\"", cluster.host(2), cluster.port()),
    };
    let (file, dir) = (cluster.text(&format!("{role}.toml")), cluster.text(role));
    let client = client(cluster, role, mode, "client.");
    fs::write(&file, format!("{keys}\ndir = {dir:?}\n[client]\n{client}")).unwrap();
    if mode.is_some() {
        cluster.stop(role);
    }
    let notifications = cluster.spawn_command(role, &[role, "--config", &file]);
    notifications.receive().expect("the server reports that it is ready");
}

fn issue_certificates(cluster: &Machines) {
    let (ca, request, bundle) =
        (cluster.text("ca"), cluster.text("request"), cluster.text("bundle"));
    cluster.run(&["cert", "create-ca", &ca, "--cluster-id", CLUSTER]);
    let subject = |node, grants| ["--cluster-id", CLUSTER, "--node", node, "--grants", grants];
    for (dir, subject) in [
        ("coordinator-tls", subject("1", "coordinator:1")),
        ("block-tls", subject("2", "block:11")),
    ] {
        cluster.run(&[&["cert", "issue", &ca, &cluster.text(dir)], &subject[..]].concat());
    }
    let dir = cluster.text("client-tls");
    fs::write(&request, cluster.run(&["cert", "request", &dir]).stdout).unwrap();
    let signed =
        cluster.run(&[&["cert", "sign", &ca, &request], &subject("3", "admin")[..]].concat());
    fs::write(&bundle, signed.stdout).unwrap();
    assert_rejected(
        &["cert", "install", &cluster.text("block-tls"), &bundle],
        2,
        "not for the key",
    );
    cluster.run(&["cert", "install", &dir, &bundle]);
}

#[test]
fn plain_cluster_moves_to_tls_and_keeps_its_data() {
    let mut cluster = Machines::new();
    let (plain, secure) = (cluster.text("plain.toml"), cluster.text("secure.toml"));
    fs::write(&plain, client(&cluster, "client", None, "")).unwrap();
    fs::write(&secure, client(&cluster, "client", Some("require"), "")).unwrap();
    let (mnt, mut written) = (cluster.text("mnt"), Vec::new());
    for mode in [None, Some("accept"), Some("prefer"), Some("require")] {
        let config = if matches!(mode, None | Some("accept")) { &plain } else { &secure };
        if mode == Some("accept") {
            issue_certificates(&cluster);
        }
        if mode == Some("prefer") {
            cluster.run(&["umount", &mnt]);
        }
        restart(&mut cluster, "coordinator", mode);
        restart(&mut cluster, "block", mode);
        // The other two steps happen under a mount.
        if matches!(mode, None | Some("prefer")) {
            cluster.run(&["mount", config, &mnt, "--detach", "--timeout", "2m"]);
        }
        let name = mode.unwrap_or("plain");
        write_synced(&cluster.path("mnt").join(name), name).unwrap();
        written.push(name);
    }
    cluster.run(&["umount", &mnt]);
    cluster.run(&["mount", &secure, &mnt, "--detach"]);
    for name in written {
        assert_eq!(fs::read_to_string(cluster.path("mnt").join(name)).unwrap(), name);
    }
    let refused = plumeria(&["server", "ls", &plain, "--timeout", "1s"]);
    assert!(!refused.status.success(), "{}", describe(&refused));

    cluster.wait_for_states("secure.toml", &["up", "up", "up"]);
    let token = cluster.token("secure.toml", "block", 1);
    assert_eq!(cluster.join("new", 3, &token)["node"], 12, "above every ID in use");
    cluster.run(&["umount", &mnt]);
}
