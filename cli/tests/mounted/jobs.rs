//! Jobs on a mounted cluster, with misbehaving user code or unusual paths.

use std::{ffi::OsStr, fs, os::unix::ffi::OsStrExt as _, process::Command};

use launcher::Process;

use crate::{
    examples::example,
    harness::{Cluster, eventually, program},
    timers::DEADLINE,
};

/// Writes the configuration of one custom worker, and of a client that uses only that worker.
/// Returns the paths of the client's and the worker's file.
fn configure(cluster: &Cluster) -> (String, String) {
    let before = |name: &str, end: &str| {
        let text = fs::read_to_string(cluster.path("data/run").join(name)).unwrap();
        text.split(end).next().unwrap().to_owned()
    };
    let worker_entry = format!("node = 31\naddress = \"unix:{}\"\n", cluster.text("w31"));
    let client = format!("{}[[workers]]\n{worker_entry}", before("client.toml", "[[workers]]"));
    let worker = before("worker-21.toml", "[[client.workers]]")
        .replace("node = 21", "node = 31")
        .replace("worker-21", "worker-31");
    fs::write(cluster.path("client.toml"), client).unwrap();
    fs::write(cluster.path("worker.toml"), format!("{worker}[[client.workers]]\n{worker_entry}"))
        .unwrap();
    (cluster.text("client.toml"), cluster.text("worker.toml"))
}

#[test]
fn job_survives_restart_of_hung_worker() {
    let cluster = Cluster::new();
    cluster.start(&["--processes"]);
    let (client, worker) = configure(&cluster);
    // Each `endless` line takes two attempts, and each attempt leaks a thread.
    fs::write(cluster.path("mnt/in"), "a\nendless 1\nb\nendless 2\nc\nendless 3\nd\n").unwrap();
    let log = cluster.path("worker.log");
    let start =
        || Process::start(example("endless").args(["worker", "--config", &worker]), &log).unwrap();
    let mut first = start();
    eventually(|| {
        if cluster.path("w31").exists() {
            Ok(())
        } else {
            Err("the worker is not listening".into())
        }
    });
    let mut run = example("endless");
    run.args(["run", "--remote", "--json", "--cluster", &client, "--task-timeout", "1s"]);
    run.args(["--skip", "3", "--reduces", "0", &cluster.text("mnt/in"), &cluster.text("mnt/out")]);
    let job_log = cluster.path("job.log");
    let mut job = Process::start(&mut run, &job_log).unwrap();
    let code = first.wait_for_exit(DEADLINE).unwrap().code();
    let worker_log = fs::read_to_string(&log).unwrap();
    assert!(code == Some(1) && worker_log.contains("never return"), "{code:?}: {worker_log}");
    let _second = start();
    let code = job.wait_for_exit(DEADLINE).unwrap().code();
    assert_eq!(code, Some(0), "{}", fs::read_to_string(&job_log).unwrap());
    assert_eq!(fs::read_to_string(cluster.path("mnt/out/part-00000")).unwrap(), "a\nb\nc\nd\n");
}

#[test]
fn job_paths_may_contain_any_bytes() {
    let cluster = Cluster::new();
    cluster.start(&[]);
    let dir = cluster.path("mnt").join(OsStr::from_bytes(b"caf\xe9[1]"));
    let (input, output) = (dir.join(OsStr::from_bytes(b"in\xff")), dir.join("out"));
    fs::create_dir(&dir).unwrap();
    fs::write(&input, "word\n").unwrap();
    let mut job = Command::new(program());
    let result =
        job.args(["mr", "run", "index", "--reduces", "1"]).args([&input, &output]).output();
    assert!(result.as_ref().unwrap().status.success(), "{result:?}");
    assert_eq!(fs::read(output.join("part-00000")).unwrap(), b"word\tin\xff\n");
}
