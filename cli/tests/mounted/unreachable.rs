//! The error for an unreachable cluster names the cause, and arrives soon after `--timeout`.

use std::{
    fs,
    os::unix::{fs::PermissionsExt as _, process::CommandExt as _},
    process::Command,
};

use crate::{
    configuration::start_coordinator,
    harness::{Cluster, Frozen, assert_rejected, describe, eventually, program},
};

/// A client's keys. Coordinator N listens on the Unix socket `cN` beside the file.
fn client(id: &str, nodes: &[u64]) -> String {
    let peer = |node: &u64| format!("{{ node = {node}, address = \"unix:c{node}\" }}");
    let peers: Vec<String> = nodes.iter().map(peer).collect();
    format!("cluster = \"{id}\"\ncoordinators = [{}]\n", peers.join(", "))
}

fn assert_cause(cluster: &Cluster, client: &str, cause: &str) {
    fs::write(cluster.path("client"), client).unwrap();
    assert_rejected(&["sessions", &cluster.text("client"), "--timeout=200ms"], 3, cause);
}

#[test]
fn error_names_the_cause() {
    let cluster = Cluster::new();
    let ours = client("1", &[1, 2, 3]);
    let role = "node = 1\ndir = \"state\"\nreplicas = 1\nservers = [11]\n[client]\n";
    fs::write(cluster.path("coordinator"), [role, &ours].concat()).unwrap();
    let server = start_coordinator(&cluster, "coordinator", ".");
    assert_cause(&cluster, &ours, "no majority");
    assert_cause(&cluster, &ours, "c3: the socket does not exist");
    assert_cause(&cluster, &client("2", &[1]), "belongs to cluster");

    let frozen = Frozen::new(server.id());
    assert_cause(&cluster, &client("1", &[1]), "timed out");
    drop(frozen);

    if rustix::process::geteuid().is_root() {
        let mode =
            |name, mode| fs::set_permissions(cluster.path(name), fs::Permissions::from_mode(mode));
        // Another user may be unable to reach the build directory.
        fs::copy(program(), cluster.path("plumeria")).unwrap();
        mode(".", 0o755).and(mode("client", 0o644)).and(mode("c1", 0o600)).unwrap();
        let mut command = Command::new(cluster.path("plumeria"));
        command.args(["sessions", &cluster.text("client"), "--timeout=200ms"]);
        let text = describe(&command.uid(65_534).gid(65_534).output().unwrap());
        assert!(text.contains("permission denied on the socket"), "{text}");
    }

    drop(server);
    assert_cause(&cluster, &client("1", &[1]), "connection refused");
}

#[test]
fn every_command_obeys_the_timeout() {
    let cluster = Cluster::new();
    let (file, mnt, worker) = (cluster.text("client"), cluster.text("mnt"), cluster.text("worker"));
    let client = client("1", &[1]) + "workers = [{ node = 2, address = \"unix:w2\" }]\n";
    fs::write(&file, &client).unwrap();
    fs::write(&worker, format!("node = 2\nscratch = \"scratch\"\n[client]\n{client}")).unwrap();
    let commands: [&[&str]; 12] = [
        &["status", &file],
        &["fsck", &file],
        &["locks", &file],
        &["server", "ls", &file],
        &["volume", "replicas", &file, "2"],
        &["raft", "status", &file],
        &["raft", "transfer", &file, "1"],
        &["registry", "ls", &file, "/"],
        &["mr", "ls", &file],
        &["mount", &file, &mnt],
        &["mount", &file, &mnt, "--detach"],
        &["worker", "--config", &worker],
    ];
    std::thread::scope(|scope| {
        let runs = commands.map(|command| {
            let arguments = [command, &["--timeout=300ms"]].concat();
            let run = move || assert_rejected(&arguments, 3, "the socket does not exist");
            (command, scope.spawn(run))
        });
        // A command that ignored the flag would run for the default of 30 s.
        eventually(|| {
            let running = runs.iter().find(|(_, run)| !run.is_finished());
            running.map_or(Ok(()), |(command, _)| Err(format!("{command:?} is still running")))
        });
    });
}
