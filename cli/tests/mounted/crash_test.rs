//! `plumeria crash-test`: its verdicts, and what it leaves behind.

use std::{
    fs,
    os::unix::process::CommandExt as _,
    path::PathBuf,
    process::{Command, Stdio},
};

use launcher::{Process, mount_points};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use serde_json::{Value, json};
use world::procfs::{self, Task};

use crate::{
    harness::{Cluster, describe, program},
    shell::{in_namespace, sh, wait_until},
    timers::{self, DEADLINE},
};

const GUIDE: &str = include_str!("../../../docs/guide/crash-test.md");

/// A directory for the tests' scripts, with `scratch` for the command's own.
struct Place(Cluster);

impl Place {
    fn new() -> Self {
        let place = Self(Cluster::new());
        fs::create_dir(place.0.path("scratch")).unwrap();
        fs::create_dir(place.0.path("bin")).unwrap();
        std::os::unix::fs::symlink(program(), place.0.path("bin/plumeria")).unwrap();
        let blocks = GUIDE.split("```sh\n").filter(|block| block.starts_with("cat >"));
        for block in blocks {
            sh(&place.0, block.split("```").next().unwrap());
        }
        place
    }

    /// The workloads find this directory as `$HERE`, and their programs in its `bin`.
    fn command(&self, flags: &[&str]) -> Command {
        let mut command = self.0.launcher.command();
        command.args(["crash-test", "--json", "--dir", &self.0.text("scratch")]).args(flags);
        command.args(timers::lease_flag(flags)).arg(format!("--timeout={DEADLINE:?}"));
        if !flags.contains(&"--time-limit") {
            command.arg(format!("--time-limit={DEADLINE:?}"));
        }
        let path = format!("{}:{}", self.0.text("bin"), std::env::var("PATH").unwrap());
        command.env("HERE", self.0.launcher.root()).env("PATH", path);
        command
    }

    /// Asserts the exit code, and that the last round's reason contains `reason`. Returns the report.
    #[track_caller]
    fn expect(&self, flags: &[&str], code: i32, reason: &str) -> Value {
        let output = self.command(flags).output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{flags:?}: {}", describe(&output));
        let report: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(report["exit_code"], code);
        let found = last_round(&report)["reason"].as_str().unwrap_or_default();
        assert!(found.contains(reason), "{report}");
        assert_eq!(report["kept"].is_string(), [1, 2, 4].contains(&code), "{report}");
        assert_eq!(self.traces(), Vec::<String>::new());
        report
    }

    /// The processes and mounts that remain.
    fn traces(&self) -> Vec<String> {
        let marker = format!("HERE={}", self.0.launcher.root().display()).into_bytes();
        let tasks = procfs::process_ids().unwrap().into_iter().map(Task::of);
        let own = tasks.filter(|task| task.words("environ").contains(&marker));
        let mounts = mount_points(&self.0.path("scratch")).unwrap();
        let mounts = mounts.iter().map(|path| path.display().to_string());
        own.filter_map(|task| task.text("cmdline")).chain(mounts).collect()
    }

    fn directories(&self) -> Vec<PathBuf> {
        fs::read_dir(self.0.path("scratch")).unwrap().map(|it| it.unwrap().path()).collect()
    }

    /// Replaces the guide's guessed pause by `script`, which forces the order of events.
    fn replace_sleep(&self, script: &str) {
        fs::write(self.0.path("bin/sleep"), format!("#!/bin/sh\n{script}\n")).unwrap();
        sh(&self.0, "chmod +x bin/sleep");
    }
}

fn last_round(report: &Value) -> &Value {
    report["rounds"].as_array().unwrap().last().unwrap()
}

#[test]
fn built_in_workload_passes_and_leaves_nothing() {
    let place = Place::new();
    let report = place.expect(&["--rounds=3", "--fault=kill-mount,kill-server,power-loss"], 0, "");
    let faults =
        Value::from_iter(report["rounds"].as_array().unwrap().iter().map(|it| it["fault"].clone()));
    assert_eq!(faults, json!([null, "kill-mount", "kill-server", "power-loss"]));
    assert_eq!(place.directories(), Vec::<PathBuf>::new());
}

#[test]
fn built_in_workload_catches_disks_that_lie() {
    let flags = ["--rounds=1", "--fault=power-loss", "--after=exit", "--lying-disks"];
    let report = Place::new().expect(&flags, 4, "a synced record is lost");
    assert_eq!(last_round(&report)["number"], 2);
}

#[test]
fn real_time_frozen_mount_loses_only_what_was_not_synced() {
    let run = "echo a >synced; sync synced .; echo synced; echo b >cached; echo cached";
    let check = "while read name; do [ -s $name ] || ! echo $name is lost || exit; done";
    let flags =
        ["--rounds=1", "--fault=freeze-mount", "--after=exit", "--run", run, "--check", check];
    Place::new().expect(&flags, 1, "cached is lost");
}

#[test]
fn real_time_frozen_mount_that_has_only_read_loses_its_advisory_lock() {
    // In the second round, the first mount keeps the lock until the second has got it too.
    let run = "--run=exec 9<lock; if [ $PLUMERIA_CRASH_TEST_MOUNT = 2 ]; then
            until [ -e $HERE/held ]; do sleep 0.05; done; rm $HERE/held; flock 9; touch $HERE/taken
        else
            flock 9; rm -f $HERE/taken; touch $HERE/held; echo held
            mkdir $HERE/first || until [ -e $HERE/taken ]; do sleep 0.05; done
        fi";
    // The first mount must hold no exclusive lock, for which a reader would wait anyway.
    let set_up = "--set-up=touch ../mnt2/lock";
    let flags = [
        "--rounds=1",
        "--fault=freeze-mount",
        "--after=1",
        "--mounts=2",
        set_up,
        run,
        "--check=true",
    ];
    Place::new().expect(&flags, 0, "");
}

#[test]
fn real_time_frozen_mount_that_crashes_is_reported() {
    // In the second round, the frozen daemon is killed. After the thaw, it could exit by itself first.
    let run =
        "--run=daemon=$(cat $PLUMERIA_CLUSTER/run/mount-mnt.pid); cd $HERE; mkdir first && exit
        echo go; until grep -q stopped /proc/$daemon/status; do sleep 0.05; done; kill -9 $daemon";
    let flags = ["--rounds=1", "--fault=freeze-mount", "--after=1", run, "--check=true"];
    Place::new().expect(&flags, 4, "a mount has crashed");
}

#[test]
fn real_time_session_that_is_lost_without_a_fault_blames_no_command() {
    // The watchdog stays stopped, because it would end the mount.
    let run = "--run=daemon=$(cat $PLUMERIA_CLUSTER/run/mount-mnt.pid); echo text >file; cd ..
        kill -STOP $(pgrep -P $daemon) $daemon; ls spare >&2; kill -CONT $daemon";
    Place::new().expect(&["--rounds=0", run, "--check=false"], 3, "has lost its session");
}

#[test]
fn killed_mount_takes_its_whole_workload_along_and_no_other() {
    // Each workload has an orphan outside its group, which holds a lock on the host.
    let run = "--run=cd $HERE; own=$PLUMERIA_CRASH_TEST_MOUNT; mkdir round1-$own && exit
        setsid -f flock lock$own sh -c \">held$own; exec sleep 600\"
        until [ -e held1 ] && [ -e held2 ]; do sleep 0.05; done
        if [ $own = 1 ]; then echo go; exec sleep 600; fi
        flock lock1 true && ! flock -n lock2 true";
    let flags =
        ["--rounds=1", "--fault=kill-mount", "--after=1", "--mounts=2", run, "--check=true"];
    Place::new().expect(&flags, 0, "");
}

#[test]
fn as_root_mount_that_the_workload_leaves_is_removed() {
    Place::new().expect(
        &["--rounds=0", "--run=mkdir in && mount -t tmpfs none in", "--check=rmdir in"],
        0,
        "",
    );
}

#[test]
fn sqlite_without_syncs_is_caught_and_the_printed_commands_work() {
    let place = Place::new();
    let run = "python3 $HERE/insert.py off";
    let flags =
        ["--fault=kill-mount", "--after=exit", "--run", run, "--check", "python3 $HERE/rows.py"];
    let report = place.expect(&flags, 1, "the check has failed");
    assert_eq!([&last_round(&report)["number"], &last_round(&report)["lines"]], [2, 50]);
    let [kept, mount, repeat] =
        ["kept", "mount_command", "repeat_command"].map(|it| report[it].as_str().unwrap());
    assert_eq!(place.directories(), [PathBuf::from(kept)]);
    let script = format!(
        "export PATH=$PWD/bin:$PATH HERE=$PWD
        {mount} --no-dashboard; trap 'plumeria stop --force {kept}/data' EXIT; plumeria fsck {kept}/data
        fails_with 'round 2: kill-mount at the end: FAILED' {repeat}"
    );
    sh(&place.0, &script);
}

#[test]
fn checkpoint_in_place_is_caught_between_its_parts() {
    for (file, code) in [("checkpoint", 1), ("checkpoint.new", 0)] {
        let place = Place::new();
        // The second round stops in its second step.
        place.replace_sleep(
            "echo >>$HERE/pauses; [ $(wc -l <$HERE/pauses) != 5 ] || exec tail -f /dev/null",
        );
        let run = format!("sh $HERE/train.sh {file}");
        let flags = [
            "--rounds=1",
            "--fault=kill-mount",
            "--after=3",
            "--run",
            &run,
            "--check",
            "sh $HERE/resume.sh",
        ];
        let report = place.expect(&flags, code, "");
        assert_eq!(last_round(&report)["lines"], 3);
    }
}

#[test]
fn counter_under_the_lock_of_a_directory_is_caught() {
    let place = Place::new();
    // Both have read the counter before either writes it.
    place.replace_sleep(
        "cd $HERE; touch in$PLUMERIA_CRASH_TEST_MOUNT; until [ -e in1 ] && [ -e in2 ]; do /bin/sleep 0.01; done",
    );
    let commands = [
        "--set-up",
        "echo 0 >counter",
        "--run",
        "sh $HERE/count.sh .",
        "--check",
        "sh $HERE/unique.sh",
    ];
    place.expect(&[&["--mounts=2"][..], &commands].concat(), 2, "the check has failed");
}

#[test]
fn failures_without_a_fault_name_their_cause() {
    let place = Place::new();
    let kill = |name: &str| format!("kill -9 $(cat $PLUMERIA_CLUSTER/run/{name}.pid); false");
    let table: [(&[&str], i32, &str); 6] = [
        (
            &["--run=true", "--check=echo why; false"],
            2,
            "the check has failed (exit status: 1)\n    why",
        ),
        (
            &["--run=echo why >&2; exit 7", "--check=true"],
            2,
            "workload has failed (exit status: 7)\n    why",
        ),
        (&["--run=true", "--check=true", "--set-up=false"], 2, "the set-up command has failed"),
        (&["--run=yes", "--check=true"], 2, "has printed over"),
        (&["--run", &kill("block-12"), "--check=true"], 4, "block-12 has ended by itself"),
        (&["--run", &kill("mount-mnt"), "--check=true"], 4, "a mount has crashed"),
    ];
    for (flags, code, reason) in table {
        assert_eq!(last_round(&place.expect(flags, code, reason))["number"], 1);
    }
}

#[test]
fn real_time_limits_tell_an_endless_workload_from_one_that_hangs() {
    let place = Place::new();
    let once = ["--rounds=1", "--fault=kill-mount", "--after=1", "--time-limit", "3s"];
    let endless = ["--run=printf 'one\\ncut'; exec sleep 600", "--check=[ \"$(cat)\" = one ]"];
    let report = place.expect(&[&once[..], &endless].concat(), 0, "");
    assert_eq!(report["rounds"][0]["hit_time_limit"], true);
    // In the second round the first mount dies before it can let the second go on.
    let run =
        "--run=if [ $PLUMERIA_CRASH_TEST_MOUNT = 2 ]; then until [ -e go ]; do sleep 0.05; done
        else echo one; mkdir $HERE/first || exec sleep 600; touch go; fi";
    place.expect(
        &[&once[..], &["--mounts=2", run, "--check=true"]].concat(),
        1,
        "has not ended after the fault",
    );
    place.expect(
        &["--run=true", "--check=sleep 600", "--check-time-limit=1s"],
        2,
        "has not ended within 1s",
    );
}

#[test]
fn set_up_is_durable_and_commands_reach_the_scratch_cluster() {
    let set_up = "--set-up=pwd >path; mkdir dir; plumeria quota set dir --bytes 1MiB";
    let run = "--run=plumeria snapshot create before >&2 && ! head -c 2M /dev/zero >dir/large && printf done";
    let check = "--check=[ $(cat) = done ] && [ $(cat .snapshots/before/path) = $PWD ] && cmp path .snapshots/before/path";
    Place::new().expect(
        &["--rounds=1", "--fault=power-loss", "--after=exit", set_up, run, check],
        0,
        "",
    );
}

#[test]
fn signals_leave_nothing_and_spare_another_cluster() {
    let place = Place::new();
    place.0.start(&["--no-dashboard"]);
    let table = [
        ("group", Signal::INT, Some(130)),
        ("process", Signal::KILL, None),
        ("group", Signal::KILL, None),
        ("guard", Signal::KILL, Some(3)),
    ];
    for (target, signal, code) in table {
        // The workload leaves a process outside its group, and a frozen mount with a call that waits.
        let run = "--run=setsid sleep 600 & kill -STOP $(cat $PLUMERIA_CLUSTER/run/mount-mnt.pid)
            cp $PLUMERIA_CLUSTER/plumeria.toml $HERE; ps -o ppid= -p $PPID >$HERE/guard.new; mv $HERE/guard.new $HERE/guard; touch file";
        let mut command = place.command(&[run, "--check=true"]);
        let mut test = Process::spawn(command.process_group(0).stdout(Stdio::null())).unwrap();
        wait_until("the workload", || place.0.path("guard").exists());
        let guard = sh(&place.0, "cat guard; rm guard").parse().unwrap();
        match target {
            "group" => kill_process_group(Pid::from_child(&test), signal).unwrap(),
            "process" => kill_process(Pid::from_child(&test), signal).unwrap(),
            _ => kill_process(Pid::from_raw(guard).unwrap(), signal).unwrap(),
        }
        assert_eq!(test.wait_for_exit(DEADLINE).unwrap().code(), code, "{target}");
        let is_clean = || place.directories().is_empty() && place.traces().is_empty();
        assert!(code.is_none() || is_clean(), "{target}: {:?}", place.traces());
        wait_until("the clean-up", is_clean);
        sh(
            &place.0,
            r#"id=$(grep -Eo '[0-9a-f]{32}' plumeria.toml); [ -z "$(find /run/plumeria-sessions -name "$id-*")" ]"#,
        );
    }
    sh(&place.0, "echo alive >mnt/file; sync mnt/file; $P fsck data");
}

#[test]
fn namespace_full_disk_is_a_failure_of_the_tool() {
    let cluster = Cluster::new();
    let script = r#"mkdir small; mount -t tmpfs -o size=400m none small; code=0
        $P crash-test --dir small --lease 30s --run 'head -c 300M /dev/urandom >file && sync file' --check true >out || code=$?
        cat out; [ $code = 3 ]; grep 'nearly full' out; is_empty small"#;
    sh(&cluster, in_namespace(&cluster, script));
}

#[test]
fn namespace_ordinary_user_can_test() {
    let cluster = Cluster::new();
    let script = r#"mkdir dev own; mount -t tmpfs none dev; mknod -m 666 dev/fuse c 10 229; mount --bind dev/fuse /dev/fuse
        touch plumeria; mount --bind $P plumeria; chmod 755 .; chown 65534 own
        setpriv --reuid=65534 --regid=65534 --clear-groups ./plumeria crash-test --dir own --rounds 2 --after 20 \
            --fault kill-mount,power-loss --lease 30s --timeout ${DEADLINE}s --time-limit ${DEADLINE}s
        is_empty own"#;
    sh(&cluster, in_namespace(&cluster, script));
}
