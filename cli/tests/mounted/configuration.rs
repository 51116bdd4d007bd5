//! How commands find their cluster and read their arguments and configuration files.

use std::{
    fs,
    process::{Command, Output},
};

use launcher::{Notifications, Process};
use serde_json::Value;

use crate::{
    harness::{Cluster, assert_rejected, describe, plumeria, program},
    timers::DEADLINE,
};

/// Starts a coordinator in `working_dir`, and waits for its readiness notification.
pub(crate) fn start_coordinator(cluster: &Cluster, file: &str, working_dir: &str) -> Process {
    let mut command = Command::new(program());
    command.args(["coordinator", "--config", &cluster.text(file)]);
    command.current_dir(cluster.path(working_dir));
    let timeout = DEADLINE;
    let manager = Notifications::listen(&mut command, &cluster.path("notify"), timeout).unwrap();
    let server = Process::start(&mut command, &cluster.path("coordinator.log")).unwrap();
    assert_eq!(manager.receive().expect("the coordinator reports readiness"), "READY=1\n");
    server
}

fn with_default(cluster: &str, line: &str) -> Output {
    let mut command = Command::new(program());
    command.args(line.split(' ')).env("PLUMERIA_CLUSTER", cluster).output().unwrap()
}

#[test]
fn cluster_may_be_an_argument_an_option_or_a_variable() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    let (data, mnt2) = (cluster.text("data"), cluster.text("mnt2"));
    let succeed = |default: &str, line: &str| {
        let output = with_default(default, line);
        assert!(output.status.success(), "{line}: {}", describe(&output));
        String::from_utf8(output.stdout).unwrap()
    };
    assert!(succeed(&data, "server set 11 --weight 90").contains("11 has weight 90"));
    for line in ["volume replicas 3", "locks move 0 0", "raft transfer 1", "locks", "mr ls"] {
        succeed(&data, line);
    }
    succeed(&data, &format!("mount {mnt2} --fake"));
    succeed(&data, "registry create /a one");
    succeed("/nowhere", &format!("registry create {data} /b"));
    succeed("/nowhere", &format!("registry set /b two --cluster {data}"));
    assert_eq!(
        succeed(&data, "registry get /a") + &succeed(&data, "registry get /b"),
        "one\ntwo\n"
    );
    for line in
        ["mr status abc", &format!("mr logs {data} abc"), &format!("mr kill abc --cluster {data}")]
    {
        let output = with_default(&data, line);
        assert!(describe(&output).contains("job abc not found"), "{line}: {}", describe(&output));
    }
    assert!(describe(&with_default("", "snapshot delete a")).contains("CLUSTER is missing"));

    // Inside a mount, a client file names its own cluster, and any other file the mount's.
    let other = "cluster = \"1\"\ncoordinators = [{ node = 1, address = \"unix:/nowhere\" }]";
    fs::write(cluster.path("mnt/other.conf"), other).unwrap();
    fs::write(cluster.path("mnt/notes"), "text").unwrap();
    assert_rejected(&["sessions", &cluster.text("mnt/other.conf"), "--timeout=1ms"], 3, "/nowhere");
    cluster.run(&["sessions", &cluster.text("mnt/notes")]);
    succeed(&data, "stop");
}

#[test]
fn relative_paths_count_from_the_file() {
    let cluster = Cluster::new();
    let client = "cluster = \"1\"\ncoordinators = [{ node = 1, address = \"unix:socket\" }]\n";
    let role = "node = 1\ndir = \"state\"\nreplicas = 3\nservers = [11]\n[client]\n";
    fs::write(cluster.path("client.conf"), client).unwrap();
    fs::write(cluster.path("coordinator"), [role, client].concat()).unwrap();
    let server = start_coordinator(&cluster, "coordinator", "mnt");
    cluster.run(&["registry", "create", &cluster.text("client.conf"), "/kept"]);
    drop(server);
    assert_eq!(fs::read_dir(cluster.path("mnt")).unwrap().count(), 0);

    let misplaced = cluster.text("mnt/state");
    fs::rename(cluster.path("state"), &misplaced).unwrap();
    let mut command = Command::new(program());
    command.args(["coordinator", "--config", &cluster.text("coordinator")]);
    let refused = command.current_dir(cluster.path("mnt")).output().unwrap();
    assert_eq!(refused.status.code(), Some(2), "{refused:?}");
    assert!(String::from_utf8_lossy(&refused.stderr).contains(&misplaced), "{refused:?}");
    assert!(!cluster.path("state").exists());

    fs::rename(misplaced, cluster.path("state")).unwrap();
    let _server = start_coordinator(&cluster, "coordinator", "mnt");
    cluster.run(&["registry", "get", &cluster.text("client.conf"), "/kept"]);
}

#[test]
fn usage_errors_are_json_on_request() {
    for (line, expected) in [
        ("status --json --bogus", "unexpected argument '--bogus'"),
        ("--json statsu", "'status'"),
        ("server set x 11 --json", "--weight"),
        ("mr run sort --record-bytes 2MiB a b --json", "1MiB"),
    ] {
        let output = with_default("", line);
        let error: Value = serde_json::from_slice(&output.stdout).expect(line);
        assert_eq!((output.status.code(), &error["exit_code"]), (Some(2), &2.into()), "{line}");
        assert!(error["error"].as_str().unwrap().contains(expected), "{line}: {error}");
    }
}

#[test]
fn help_and_version_are_commands() {
    let release = env!("CARGO_PKG_VERSION");
    let wire::Versions { oldest, newest } = wire::VERSIONS;
    let stdout = |arguments: &[&str]| String::from_utf8(plumeria(arguments).stdout).unwrap();
    assert_eq!(stdout(&["--version"]), format!("plumeria {release}\n"));
    assert_eq!(
        stdout(&["version"]),
        format!(
            "plumeria {release}\nwire and disk version {newest} (oldest supported: 4 on disk, {oldest} on the wire)\n"
        )
    );
    assert_eq!(
        serde_json::from_str::<Value>(&stdout(&["version", "--json"])).unwrap(),
        serde_json::json!({ "version": release, "format_version": newest.0, "oldest_format_version": 4 })
    );
    let output = plumeria(&["registry", "get", "--help"]);
    assert!(describe(&output).contains("PLUMERIA_CLUSTER"));
    let help = |line: &str| String::from_utf8(with_default("", line).stdout).unwrap();
    assert!(help("help server drain").contains("--no-wait"));
    assert!(!help("help server remove").contains("--no-wait"));
    assert!(help("server set -h").contains("[CLUSTER] <ID>"));
    assert!(help("server remove -h").contains("<CLUSTER> <ID>"));
    assert!(help("--help").contains("\nEveryday:\n  dev "));
}
