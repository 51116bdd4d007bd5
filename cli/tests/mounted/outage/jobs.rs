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

/// The stalled worker holds the lock of a part, and its lease outlasts the test's deadline.
#[test]
fn real_time_job_is_killed_beside_a_stalled_worker() {
    let cluster = Cluster::new();
    cluster.start(&["--processes", "--lease", "10m"]);
    fs::create_dir(cluster.path("started")).unwrap();
    fs::write(cluster.path("mnt/in"), "a\nb\nc\nd\ne\nf\n").unwrap();
    let reducer = format!("cat; touch {}/$$; sleep 3600", cluster.text("started"));
    let mut job = Command::new(program());
    job.args(["mr", "streaming", "-D", "plumeria.shell=true", "-numReduceTasks", "2"]);
    job.args(["-input", &cluster.text("mnt/in"), "-output", &cluster.text("mnt/out")]);
    let job = job.args(["-reducer", &reducer]);
    let mut job = Process::start(job, &cluster.path("job.log")).unwrap();
    eventually(|| {
        let reducers = fs::read_dir(cluster.path("started")).unwrap().count();
        let held = cluster.run(&["info", &cluster.text("mnt")]).stdout;
        let is_released = !String::from_utf8_lossy(&held).contains("worker");
        (reducers >= 2 && is_released).then_some(()).ok_or_else(|| read(&cluster, "job.log"))
    });
    let data = cluster.text("data");
    let id = cluster.json(&["mr", "ls", &data])[0][0]["job"].as_str().unwrap().to_owned();
    let frozen = Frozen::new(cluster.pid(WORKERS[0]));
    let killed = cluster.run(&["mr", "kill", &data, &id]);
    assert!(killed.status.success(), "{killed:?}");
    let code = job.wait_for_exit(DEADLINE).unwrap().code();
    assert_eq!(code, Some(1), "{}", read(&cluster, "job.log"));
    assert!(!cluster.path("mnt/out").exists());
    // The stalled worker may be the standby that has to end the job.
    drop(frozen);
    eventually(|| {
        let jobs = cluster.json(&["mr", "ls", &data]).remove(0);
        (jobs[0].is_null()).then_some(()).ok_or_else(|| jobs.to_string())
    });
}

/// The lease outlasts the test's deadline, so no step may wait for a lock of the stalled worker.
#[test]
fn real_time_stalled_worker_holds_up_no_job() {
    let cluster = Cluster::new();
    cluster.start(&["--processes", "--lease", "10m"]);
    for directory in ["mnt/in", "mnt/results", "started"] {
        fs::create_dir(cluster.path(directory)).unwrap();
    }
    (0..4).for_each(|number| fs::write(cluster.path(&format!("mnt/in/{number}")), "a\n").unwrap());
    let [started, go] = ["started", "go"].map(|name| cluster.text(name));
    let reducer = format!("touch {started}/$$; until [ -e {go} ]; do sleep 0.1; done; cat");
    fs::write(cluster.path("map.sh"), "echo a line for the log >&2; cat").unwrap();
    let start = |output: &str, reducer: &str| {
        let mut job = Command::new(program());
        job.args(["mr", "streaming", "-D", "plumeria.shell=true", "-numReduceTasks", "4"]);
        job.args(["-file", &cluster.text("map.sh"), "-mapper", "sh map.sh", "-reducer", reducer]);
        job.args(["-input", &cluster.text("mnt/in"), "-output", &cluster.text(output)]);
        Process::start(&mut job, &cluster.path("job.log")).unwrap()
    };
    assert_eq!(start("mnt/results/first", "cat").wait_for_exit(DEADLINE).unwrap().code(), Some(0));
    let mut job = start("mnt/results/second", &reducer);
    eventually(|| {
        let reducers = fs::read_dir(&started).unwrap().count();
        (reducers >= 2).then_some(()).ok_or_else(|| read(&cluster, "job.log"))
    });
    let history = cluster.run(&["mr", "history", &cluster.text("data")]);
    assert!(history.status.success(), "{history:?}");
    // The worker releases directories in the background.
    eventually(|| {
        let held = ["mnt/results", "mnt/results/second", "mnt/.plumeria/jobs/over"].map(|path| {
            String::from_utf8(cluster.run(&["info", &cluster.text(path)]).stdout).unwrap()
        });
        (!held.concat().contains("worker")).then_some(()).ok_or_else(|| held.concat())
    });
    let _frozen = Frozen::new(cluster.pid(WORKERS[0]));
    fs::write(&go, "").unwrap();
    let code = job.wait_for_exit(DEADLINE).unwrap().code();
    assert_eq!(code, Some(0), "{}", read(&cluster, "job.log"));
    let parts = (0..4).map(|part| read(&cluster, &format!("mnt/results/second/part-{part:05}")));
    assert_eq!(parts.collect::<String>(), "a\t\n".repeat(4));
    assert_eq!(fs::read_dir(cluster.path("mnt/.plumeria/jobs/over")).unwrap().count(), 2);
}
