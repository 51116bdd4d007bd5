//! A cluster with explicit configuration files, whose processes a test starts one by one.

use std::{fs, process::Output};

use crate::{
    harness::{Cluster, describe, eventually},
    timers::{DEADLINE, lease},
};

pub(super) const CLUSTER_ID: u128 = 0x1d;
/// The node ID of the only coordinator.
pub(super) const COORDINATOR: u64 = 1;

pub(super) struct Roles {
    pub(super) cluster: Cluster,
}

impl Roles {
    pub(super) fn new() -> Self {
        let roles = Self { cluster: Cluster::new() };
        fs::write(roles.client(), roles.client_table("")).unwrap();
        roles
    }

    pub(super) fn client(&self) -> String {
        self.cluster.text("client.toml")
    }

    fn client_table(&self, prefix: &str) -> String {
        let (socket, lease) = (self.cluster.text("coordinator.sock"), lease());
        format!(
            "cluster = \"{CLUSTER_ID:032x}\"\nlease = \"{lease:?}\"\n[[{prefix}coordinators]]\n\
             node = {COORDINATOR}\naddress = \"unix:{socket}\"\n"
        )
    }

    /// Starts a process whose directory, configuration and log are named `name`.
    pub(super) fn spawn(&mut self, role: &str, name: &str, settings: &str) {
        let (dir, client) = (self.cluster.text(name), self.client_table("client."));
        let config = format!("dir = \"{dir}\"\n{settings}\n[client]\n{client}");
        self.cluster.launcher.start_role(role, name, &config).unwrap();
    }

    pub(super) fn coordinator(&mut self, servers: &[u64]) {
        let settings = format!("node = {COORDINATOR}\nreplicas = 2\nservers = {servers:?}");
        self.spawn("coordinator", "coordinator", &settings);
    }

    pub(super) fn block(&mut self, name: &str, node: u64) {
        let socket = self.cluster.text(name);
        self.spawn("block", name, &format!("node = {node}\nlisten = \"unix:{socket}.sock\""));
    }

    pub(super) fn blocks(&mut self, nodes: &[u64]) {
        for node in nodes {
            self.block(&format!("block-{node}"), *node);
        }
    }

    pub(super) fn stop(&mut self, name: &str) {
        self.cluster.launcher.terminate(name, DEADLINE).unwrap();
    }

    /// Stops the block servers, then the coordinator.
    pub(super) fn stop_all(&mut self) {
        for name in self.cluster.launcher.names() {
            self.stop(&name);
        }
    }

    pub(super) fn await_log(&self, name: &str, words: &str) {
        eventually(|| {
            let log = self.cluster.launcher.log(name);
            if log.contains(words) { Ok(()) } else { Err(format!("{name} has logged: {log}")) }
        });
    }

    pub(super) fn status(&self) -> serde_json::Value {
        self.cluster.json(&["status", &self.client()]).remove(0)
    }

    pub(super) fn await_registration(&self, node: u64) {
        eventually(|| {
            let status = self.status();
            let mut servers = status["block_servers"].as_array().unwrap().iter();
            let registered = servers.any(|row| row["node"] == node && row["incarnation"] != 0);
            registered.then_some(()).ok_or_else(|| format!("server {node} has not registered"))
        });
    }

    pub(super) fn try_mount(&self) -> Output {
        self.cluster.launcher.mount_command(self.client(), "mnt").output().unwrap()
    }

    /// Runs `work` while the volume is mounted on `mnt`.
    pub(super) fn mounted(&self, work: impl FnOnce(&std::path::Path)) {
        let output = self.try_mount();
        assert!(output.status.success(), "{}", describe(&output));
        work(&self.cluster.path("mnt"));
        self.cluster.run(&["umount", &self.cluster.text("mnt")]);
    }

    pub(super) fn rename(&self, from: &str, to: &str) {
        fs::rename(self.cluster.path(from), self.cluster.path(to)).unwrap();
    }
}
