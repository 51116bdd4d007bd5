//! Running jobs outlast an outage of the servers, and the loss of their workers' sessions.

use std::{fs, process::Command, time::Duration};

use launcher::Process;

use crate::{
    harness::{Cluster, Frozen, eventually, program},
    timers::DEADLINE,
};

const LEASE: Duration = Duration::from_secs(2);
const WORKERS: [&str; 2] = ["worker-21", "worker-22"];

/// Starts a cluster, and a job whose map has begun and waits for the file `go`.
fn start_job() -> (Cluster, Process) {
    let cluster = Cluster::new();
    cluster.start(&["--processes", "--lease", "2s"]);
    fs::write(cluster.path("mnt/in"), "b\na\n").unwrap();
    let [started, go] = ["started", "go"].map(|name| cluster.text(name));
    let mapper = format!("touch {started}; until [ -e {go} ]; do sleep 0.1; done; cat");
    let mut job = Command::new(program());
    job.args([
        "mr",
        "streaming",
        "-D",
        "plumeria.shell=true",
        "-mapper",
        &mapper,
        "-reducer",
        "cat",
    ]);
    job.args(["-input", &cluster.text("mnt/in"), "-output", &cluster.text("mnt/out")]);
    let job = Process::start(&mut job, &cluster.path("job.log")).unwrap();
    eventually(|| {
        cluster.path("started").exists().then_some(()).ok_or_else(|| read(&cluster, "job.log"))
    });
    (cluster, job)
}

fn read(cluster: &Cluster, name: &str) -> String {
    fs::read_to_string(cluster.path(name)).unwrap()
}

fn wait_for_log(cluster: &Cluster, process: &str, text: &str) {
    eventually(|| {
        let log = read(cluster, &format!("data/run/{process}.log"));
        log.contains(text).then_some(()).ok_or(log)
    });
}

fn assert_succeeds(cluster: &Cluster, mut job: Process) {
    let code = job.wait_for_exit(DEADLINE).unwrap().code();
    assert_eq!(code, Some(0), "{}", read(cluster, "job.log"));
    assert_eq!(read(cluster, "mnt/out/part-00000").replace('\t', ""), "a\nb\n");
}

#[test]
fn real_time_job_and_submitter_wait_for_the_servers() {
    let (cluster, job) = start_job();
    let servers = ["coordinator-1", "block-11", "block-12", "block-13"];
    let frozen = servers.map(|name| Frozen::new(cluster.pid(name)));
    wait_for_log(&cluster, WORKERS[0], "the lease has ended");
    fs::write(cluster.path("go"), "").unwrap();
    std::thread::sleep(2 * LEASE);
    drop(frozen);
    assert_succeeds(&cluster, job);
}

#[test]
fn real_time_workers_rejoin_a_job_after_losing_their_sessions() {
    let (cluster, job) = start_job();
    let pids = WORKERS.map(|name| cluster.pid(name));
    let frozen = pids.map(Frozen::new);
    for name in WORKERS {
        let owner = name.replace('-', " ");
        eventually(|| {
            let log = read(&cluster, "data/run/coordinator-1.log");
            let is_expiry = |line: &str| line.contains("lease expired") && line.contains(&owner);
            log.lines().any(is_expiry).then_some(()).ok_or_else(|| log.clone())
        });
    }
    drop(frozen);
    for name in WORKERS {
        wait_for_log(&cluster, name, "the worker has rejoined");
    }
    fs::write(cluster.path("go"), "").unwrap();
    assert_succeeds(&cluster, job);
    assert_eq!(WORKERS.map(|name| cluster.pid(name)), pids);
}
