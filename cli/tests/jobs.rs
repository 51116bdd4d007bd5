//! Runs jobs on local files as a user would: through the example job binaries and `plumeria mr`.
#![expect(clippy::disallowed_methods, reason = "the tests inspect real files")]
#![expect(clippy::unwrap_used, reason = "tests")]

#[path = "jobs/documented_api.rs"]
mod documented_api;
#[path = "support/examples.rs"]
mod examples;
#[path = "jobs/first_job.rs"]
mod first_job;
#[path = "jobs/formats.rs"]
mod formats;
#[path = "jobs/hadoop_options.rs"]
mod hadoop_options;
#[path = "jobs/like_hadoop.rs"]
mod like_hadoop;
#[path = "jobs/limits.rs"]
mod limits;
#[path = "jobs/selection.rs"]
mod selection;
#[path = "jobs/shell.rs"]
mod shell;
#[path = "jobs/task_programs.rs"]
mod task_programs;

use std::{
    path::Path,
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use crate::examples::example;

#[test]
fn job_binary_runs_with_its_own_workers() {
    let dir = tempfile::tempdir().unwrap();
    let line = |site: &str, hour: u32| {
        format!(
            "{site} 10.0.0.1 - - [10/Oct/2000:{hour:02}:55:36 -0700] \"GET / HTTP/1.0\" 200 1\n"
        )
    };
    let logs = line("b.org", 9).repeat(3) + &line("a.org", 23) + &line("b.org", 0) + "nothing\n";
    std::fs::write(dir.path().join("log"), logs).unwrap();
    let run = |extra_args: &[&str]| {
        let mut command = example("visits");
        command.args(["run", "--local", "--json", "--reduces", "3"]).args(extra_args);
        command.arg(dir.path().join("log")).arg(dir.path().join("out")).output().unwrap()
    };
    let output = run(&[]);
    let (stdout, stderr) =
        (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{stdout}{stderr}");
    let stdout: serde_json::Value = serde_json::from_str(&stdout).unwrap();
    assert_eq!(stdout["counters"]["visits"]["lines without a time"], 1, "{stdout}");
    let part =
        |number| std::fs::read_to_string(dir.path().join(format!("out/part-{number:05}"))).unwrap();
    let parts: Vec<String> = (0..3).map(part).filter(|part| !part.is_empty()).collect();
    let mut sites = parts.clone();
    sites.sort();
    let expected = ["a.org\t23\t1\n", "b.org\t0\t1\nb.org\t9\t3\n"];
    assert!(sites == expected || sites == [expected.concat()], "{parts:?}");
    // A job whose output exists is rejected.
    let second_run = run(&[]);
    assert_eq!(second_run.status.code(), Some(1));
    assert!(
        String::from_utf8_lossy(&second_run.stdout).contains("already exists"),
        "{second_run:?}"
    );
    let unknown = run(&["--job", "visitors"]);
    assert!(String::from_utf8_lossy(&unknown.stdout).contains("visits"), "{unknown:?}");
}

#[test]
fn hung_mapper_fails_a_local_job() {
    let dir = tempfile::tempdir().unwrap();
    // Each line takes two attempts, and each attempt leaks a thread.
    std::fs::write(dir.path().join("in"), "endless\n".repeat(4)).unwrap();
    let mut command = example("endless");
    command.args(["run", "--local", "--json", "--workers", "1", "--task-timeout", "1s"]);
    command.args(["--skip", "4"]);
    command.arg(dir.path().join("in")).arg(dir.path().join("out"));
    let mut job = command.stdout(Stdio::piped()).spawn().unwrap();
    let mut stdout = job.stdout.take().unwrap();
    assert_eq!(wait_for_exit(job), Some(1));
    let stdout = std::io::read_to_string(&mut stdout).unwrap();
    assert!(stdout.contains("never return") && stdout.contains("byte "), "{stdout}");
    assert!(!dir.path().join("out").exists(), "partial output was left behind");
}

fn plumeria() -> Command {
    Command::new(env!("CARGO_BIN_EXE_plumeria"))
}

/// Waits for `process` and returns its exit code. Kills it and panics after a minute.
fn wait_for_exit(mut process: Child) -> Option<i32> {
    let deadline = Instant::now() + Duration::from_secs(60);
    while Instant::now() < deadline {
        if let Some(status) = process.try_wait().unwrap() {
            return status.code();
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    process.kill().unwrap();
    process.wait().unwrap();
    panic!("the process did not exit")
}

fn names(dir: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(dir).unwrap();
    entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
}

#[test]
fn interrupted_local_job_cleans_up() {
    use rustix::process::{Pid, Signal, kill_process};
    for signal in [Signal::INT, Signal::TERM] {
        let dir = tempfile::tempdir().unwrap();
        let (scratch, started) = (dir.path().join("scratch"), dir.path().join("begun"));
        std::fs::create_dir(&scratch).unwrap();
        std::fs::write(dir.path().join("in"), "a\n").unwrap();
        let mapper = format!("touch {}; exec sleep 1000", started.display());
        let mut command = plumeria();
        command.env("TMPDIR", &scratch).args(["mr", "streaming", "--local", "--json"]);
        command.args(["-D", "plumeria.shell=true", "-mapper", &mapper, "-reducer", "cat"]);
        command.arg("-input").arg(dir.path().join("in"));
        command.arg("-output").arg(dir.path().join("out"));
        let mut job = command.stdout(Stdio::piped()).spawn().unwrap();
        let deadline = Instant::now() + Duration::from_secs(60);
        while !started.exists() {
            assert!(
                Instant::now() < deadline && job.try_wait().unwrap().is_none(),
                "the mapper did not start"
            );
            std::thread::sleep(Duration::from_millis(20));
        }
        assert!(dir.path().join("out").exists() && !names(&scratch).is_empty());
        kill_process(Pid::from_child(&job), signal).unwrap();
        let mut stdout = job.stdout.take().unwrap();
        assert_eq!(wait_for_exit(job), Some(130));
        let stdout = std::io::read_to_string(&mut stdout).unwrap();
        assert!(stdout.contains("interrupted"), "{stdout}");
        assert!(!dir.path().join("out").exists());
        assert_eq!(names(&scratch), [""; 0]);
    }
}

#[test]
fn streaming_failure_is_reported_as_json() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("in"), "a\n").unwrap();
    let run = |options: &[&str]| {
        let mut command = plumeria();
        command.args(["mr", "streaming", "--local", "--json"]).args(options);
        command.arg("-input").arg(dir.path().join("in"));
        command.arg("-output").arg(dir.path().join("out")).output().unwrap()
    };
    for (options, code, message) in [
        (&["-mapper", "false", "-D", "mapreduce.map.maxattempts=1"][..], 1, "exit code 1"),
        (&["-no-such-option"], 2, "-no-such-option"),
    ] {
        let output = run(options);
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        let stdout: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(stdout["exit_code"], code, "{stdout}");
        assert!(stdout["error"].as_str().unwrap().contains(message), "{stdout}");
    }
}
