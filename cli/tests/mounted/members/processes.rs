//! Starts and stops the processes of a cluster whose configuration files list only seeds.

use std::fs;

use serde_json::Value;

use crate::{
    harness::{Cluster, describe, eventually},
    timers::{DEADLINE, lease},
};

pub(super) struct Processes {
    pub(super) cluster: Cluster,
    /// The seeds in the files that are written from now on.
    pub(super) seeds: Vec<(u64, String)>,
}

impl Processes {
    pub(super) fn new() -> Self {
        Self { cluster: Cluster::new(), seeds: Vec::new() }
    }

    pub(super) fn socket(&self, name: &str) -> String {
        format!("unix:{}.sock", self.cluster.text(name))
    }

    fn client_keys(&self) -> String {
        let seed =
            |(node, address): &(u64, String)| format!("{{ node = {node}, address = {address:?} }}");
        let seeds: Vec<_> = self.seeds.iter().map(seed).collect();
        format!("cluster = \"{:032x}\"\ncoordinators = [{}]\n", 0x3e, seeds.join(", "))
    }

    /// Writes a client file, and returns its path.
    pub(super) fn client(&self, name: &str) -> String {
        fs::write(self.cluster.path(name), self.client_keys()).unwrap();
        self.cluster.text(name)
    }

    /// Writes the file of a process. The first letter of `name` is that of its role.
    pub(super) fn configure(&self, name: &str, keys: &str, client_keys: &str) {
        let (dir, client) = (self.cluster.text(name), self.client_keys());
        let dir_key = if name.starts_with('w') { "scratch" } else { "dir" };
        let lease = format!("lease = \"{:?}\"", lease());
        let lease = if name.starts_with('c') { &lease } else { "" };
        let text = format!("{dir_key} = {dir:?}\n{keys}\n[client]\n{client}{lease}\n{client_keys}");
        self.cluster.launcher.configure(name, &text).unwrap();
    }

    pub(super) fn start(&mut self, name: &str, keys: &str) {
        self.configure(name, keys, "");
        self.run(name);
    }

    /// Runs a process on its existing file.
    pub(super) fn run(&mut self, name: &str) {
        let roles = ["coordinator", "block", "worker"];
        let role = roles.into_iter().find(|role| role[..1] == name[..1]).unwrap();
        let mut command = self.cluster.launcher.role_command(role, name);
        self.cluster.launcher.start(name, command.args(["--exposure", "insecure"])).unwrap();
    }

    pub(super) fn kill(&mut self, name: &str) {
        self.cluster.launcher.kill(name).unwrap();
    }

    pub(super) fn log(&self, name: &str) -> String {
        self.cluster.launcher.log(name)
    }

    /// Waits until a process has exited with an error that contains `message`.
    pub(super) fn assert_refused(&mut self, name: &str, message: &str) {
        let exit = self.cluster.launcher.wait_for_exit(name, DEADLINE).unwrap();
        assert!(!exit.success() && self.log(name).contains(message), "{exit}: {}", self.log(name));
    }

    /// Waits until the status satisfies `condition`, and returns it.
    pub(super) fn await_status(&self, client: &str, condition: impl Fn(&Value) -> bool) -> Value {
        eventually(|| {
            let status = self.cluster.json(&["status", client, "--timeout", "60s"]).remove(0);
            if condition(&status) { Ok(status) } else { Err(status.to_string()) }
        })
    }

    pub(super) fn mount(&self, client: &str) {
        let output = self.cluster.launcher.mount_command(client, "mnt").output().unwrap();
        assert!(output.status.success(), "{}", describe(&output));
    }

    pub(super) fn unmount(&self) {
        self.cluster.run(&["umount", &self.cluster.text("mnt")]);
    }
}

/// The values of `key` in the rows of one of the status's tables, without repetitions.
pub(super) fn column(status: &Value, table: &str, key: &str) -> Vec<Value> {
    let mut values: Vec<_> =
        status[table].as_array().unwrap().iter().map(|row| row[key].clone()).collect();
    values.dedup();
    values
}

/// Whether the cluster is healthy, and no chain is resyncing.
pub(super) fn is_healthy(status: &Value) -> bool {
    status["health"]["state"] == "healthy"
        && column(status, "block_servers", "unequal_groups") == [0]
}
