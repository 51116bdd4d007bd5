//! A mount that cannot serve says so in `doctor`, its probe, its metrics and its systemd status.

use std::{fs, time::Duration};

use launcher::Notifications;
use serde_json::Value;

use crate::{
    harness::{Cluster, Frozen, assert_rejected, eventually, plumeria},
    http::{await_code, value},
    shell::{Background, sh, shell, wait_until},
};

const TIMEOUT: Duration = Duration::from_secs(60);

/// A cluster, and a foreground mount of `volume` on `mnt2`.
struct Observed {
    cluster: Cluster,
    probes: String,
    notifications: Notifications,
}

impl Observed {
    fn start(volume: &str) -> Self {
        let mut cluster = Cluster::new();
        cluster.start(&["--processes", "--lease", "2s"]);
        sh(&cluster, "$P volume create data other");
        let probes = format!("unix:{}", cluster.text("probes"));
        let mut command = cluster.launcher.command();
        command.args(["mount", &cluster.text("data"), &cluster.text("mnt2"), "-o"]);
        command.arg(format!("volume={volume},http={probes}"));
        let socket = cluster.path("notify");
        let notifications = Notifications::listen(&mut command, &socket, TIMEOUT).unwrap();
        cluster.launcher.start("mount", &mut command).unwrap();
        let observed = Self { cluster, probes, notifications };
        observed.await_state("serving");
        observed
    }

    /// Waits until all four places show `state`.
    fn await_state(&self, state: &str) {
        while !self.notifications.receive().unwrap().contains(&format!("STATUS={state}")) {}
        let is_serving = state == "serving";
        let reason = await_code(&self.probes, "/readyz", if is_serving { 200 } else { 503 });
        assert!(is_serving || reason.contains(state), "{reason}");
        assert_eq!(self.metric(&format!("plumeria_mount_state{{state=\"{state}\"}}")), Some(1.0));
        let check = self.checks("mount").remove(0);
        assert_eq!(check["level"], if is_serving { "ok" } else { "error" }, "{check}");
        assert!(is_serving || check["detail"].as_str().unwrap().contains(state), "{check}");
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
fn waiting_mount_is_reported_and_kept() {
    let observed = Observed::start("main");
    let cluster = &observed.cluster;
    let coordinator = Frozen::new(cluster.pid("coordinator-1"));
    observed.await_state("waiting");
    let mount = ["mount", &cluster.text("data"), &cluster.text("mnt2"), "--detach"];
    assert_rejected(&mount, 2, "continues by itself");
    drop(coordinator);
    observed.await_state("serving");
}

#[test]
fn doctor_names_the_files_that_lost_changes() {
    let observed = Observed::start("main");
    let cluster = &observed.cluster;
    sh(cluster, "echo synced | tee mnt2/clean > mnt2/log; $P sync mnt2");
    let _writer = Background::start(
        cluster,
        "exec 3>>mnt2/log 4<mnt2/clean; echo unsaved >&3; touch written; exec sleep 600",
    );
    wait_until("the write", || cluster.path("written").exists());
    let frozen = observed.silence();
    sh(cluster, "echo other >> mnt/log");
    drop(frozen);
    let lost = eventually(TIMEOUT, || {
        Some(observed.checks("lost file")).filter(|it| !it.is_empty()).ok_or("none".into())
    });
    assert_eq!(lost.len(), 1, "{lost:?}");
    assert!(lost[0]["detail"].as_str().unwrap().contains("mnt2/log: lost unsaved"), "{lost:?}");
    assert_eq!(observed.metric("plumeria_mount_lost_files_total"), Some(1.0));
    assert_eq!(observed.metric("plumeria_mount_failed_descriptors"), Some(1.0));
}

#[test]
fn failed_mount_is_reported_and_replaced() {
    let mut observed = Observed::start("other");
    let frozen = observed.silence();
    let delete = "$P volume delete data other";
    wait_until("the deletion", || shell(&observed.cluster, delete).status.success());
    drop(frozen);
    observed.await_state("failed");
    let cluster = &mut observed.cluster;
    fs::read(cluster.path("mnt2/file")).unwrap_err();
    let is_reported = "$P health data --json | grep mount_failed";
    wait_until("health to report the mount", || shell(cluster, is_reported).status.success());

    sh(cluster, "echo text > mnt/file; $P mount data mnt2 --detach");
    assert_eq!(sh(cluster, "cat mnt2/file; findmnt -n mnt2 | wc -l"), "text\n1");
    cluster.launcher.wait_for_exit("mount", TIMEOUT).unwrap();
    sh(cluster, "$P health data --wait");
}
