//! A mount that cannot serve says so in `doctor`, its probe, its metrics and its systemd status.

use std::fs;

use launcher::Notifications;
use serde_json::Value;

use crate::{
    harness::{Cluster, Frozen, assert_rejected, eventually, plumeria},
    http::{await_code, value},
    shell::{Background, sh, shell, wait_until},
    timers::DEADLINE,
};

/// A cluster, and a foreground mount on `mnt2`.
struct Observed {
    cluster: Cluster,
    probes: String,
    notifications: Notifications,
}

impl Observed {
    fn start(options: &str) -> Self {
        let mut cluster = Cluster::new();
        cluster.start(&["--processes", "--lease", "2s"]);
        sh(&cluster, "$P volume create data other; $P snapshot create data first");
        let probes = format!("unix:{}", cluster.text("probes"));
        let mut command = cluster.launcher.command();
        command.args(["mount", &cluster.text("data"), &cluster.text("mnt2"), "-o"]);
        command.arg(format!("{options},noidlesync,http={probes}"));
        let socket = cluster.path("notify");
        let notifications = Notifications::listen(&mut command, &socket, DEADLINE).unwrap();
        cluster.launcher.start("mount", &mut command).unwrap();
        let observed = Self { cluster, probes, notifications };
        observed.await_state("serving");
        observed
    }

    /// Waits until all four places show `state`.
    fn await_state(&self, state: &str) {
        while !self.notifications.receive().unwrap().contains(&format!("STATUS={state}")) {}
        let (code, level, word) =
            if state == "serving" { (200, "ok", "serves") } else { (503, "error", state) };
        let series = format!("plumeria_mount_state{{state=\"{state}\"}}");
        eventually(|| {
            let reason = await_code(&self.probes, "/readyz", code);
            let (gauge, check) = (self.metric(&series), self.checks("mount").remove(0));
            let is_shown = (code == 200 || reason.contains(state))
                && gauge == Some(1.0)
                && check["level"] == level
                && check["detail"].as_str().unwrap().contains(word);
            is_shown.then_some(()).ok_or_else(|| format!("{reason}; {gauge:?}; {check}"))
        });
    }

    fn metric(&self, series: &str) -> Option<f64> {
        value(&await_code(&self.probes, "/metrics", 200), series)
    }

    /// The checks with this name that `doctor` makes of the mount.
    fn checks(&self, name: &str) -> Vec<Value> {
        let report: Value =
            serde_json::from_slice(&plumeria(&["doctor", "--json"]).stdout).unwrap();
        let path = self.cluster.text("mnt2");
        let is_wanted = |check: &&Value| {
            check["name"] == name && check["detail"].as_str().unwrap().starts_with(&path)
        };
        report["checks"].as_array().unwrap().iter().filter(is_wanted).cloned().collect()
    }

    /// Freezes the daemon without its watchdog, which would abort the connection.
    fn silence(&self) -> Frozen {
        let daemon = self.cluster.launcher.process_id("mount").unwrap();
        let watchdog = format!("pgrep -P {daemon}");
        wait_until("the watchdog", || shell(&self.cluster, &watchdog).status.success());
        let frozen = Frozen::new(daemon);
        sh(&self.cluster, &format!("kill -KILL $({watchdog})"));
        frozen
    }
}

#[test]
fn real_time_waiting_mount_is_reported_and_kept() {
    let observed = Observed::start("defaults");
    let cluster = &observed.cluster;
    let coordinator = Frozen::new(cluster.pid("coordinator-1"));
    observed.await_state("waiting");
    let mount = ["mount", &cluster.text("data"), &cluster.text("mnt2"), "--detach"];
    assert_rejected(&mount, 2, "continues by itself");
    drop(coordinator);
    observed.await_state("serving");
}

#[test]
fn real_time_doctor_names_the_files_that_lost_changes() {
    let observed = Observed::start("defaults");
    let cluster = &observed.cluster;
    sh(cluster, "mkdir mnt2/dir; echo synced | tee mnt2/clean > mnt2/log; $P sync mnt2");
    let _writer = Background::start(
        cluster,
        "exec 3>>mnt2/log 4<mnt2/clean; echo unsaved >&3; touch written; exec sleep 600",
    );
    wait_until("the write", || cluster.path("written").exists());
    let frozen = observed.silence();
    sh(cluster, "echo other >> mnt/log");
    drop(frozen);
    let lost = eventually(|| {
        Some(observed.checks("lost file")).filter(|it| !it.is_empty()).ok_or("none".into())
    });
    assert_eq!(lost.len(), 1, "{lost:?}");
    assert!(lost[0]["detail"].as_str().unwrap().contains("mnt2/log: lost unsaved"), "{lost:?}");
    assert_eq!(observed.metric("plumeria_mount_lost_files_total"), Some(1.0));
    assert_eq!(observed.metric("plumeria_mount_failed_descriptors"), Some(1.0));
    // A container that has only a directory of the mount learns no names outside it.
    let state = |path: &str| {
        let mut value = [0; 4096];
        let length = rustix::fs::getxattr(cluster.path(path), "system.plumeria.state", &mut value);
        String::from_utf8_lossy(&value[..length.unwrap()]).into_owned()
    };
    let (at_root, below) = (state("mnt2"), state("mnt2/dir"));
    assert!(at_root.contains("log\"") && !below.contains("log\""), "{at_root} {below}");
}

#[test]
fn real_time_failed_mount_is_reported_and_replaced() {
    let mut observed = Observed::start("volume=other");
    let frozen = observed.silence();
    let delete = "$P volume delete data other";
    wait_until("the deletion", || shell(&observed.cluster, delete).status.success());
    drop(frozen);
    observed.await_state("failed");
    let cluster = &mut observed.cluster;
    fs::read(cluster.path("mnt2/file")).unwrap_err();
    let is_reported = "fails_with mount_failed $P health data --json";
    wait_until("health to report the mount", || shell(cluster, is_reported).status.success());

    sh(cluster, "echo text > mnt/file; $P mount data mnt2 --detach");
    assert_eq!(sh(cluster, "cat mnt2/file; findmnt -n mnt2 | wc -l"), "text\n1");
    cluster.launcher.wait_for_exit("mount", DEADLINE).unwrap();
    sh(cluster, "$P health data --wait");
}

#[test]
fn real_time_read_replica_waits_while_it_is_too_far_behind() {
    let observed = Observed::start("follow=3s");
    let _coordinator = Frozen::new(observed.cluster.pid("coordinator-1"));
    observed.await_state("waiting");
}

#[test]
fn real_time_mount_of_a_deleted_snapshot_has_failed() {
    let observed = Observed::start("snapshot=first");
    sh(&observed.cluster, "$P snapshot delete data first");
    observed.await_state("failed");
}
