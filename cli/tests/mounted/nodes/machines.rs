//! Runs the machines of one cluster on loopback addresses that no other test uses.

use std::{
    fs,
    hash::{BuildHasher as _, RandomState},
    io::{self, Write as _},
    ops::Deref,
    path::Path,
};

use launcher::Notifications;
use serde_json::Value;

use crate::{
    harness::{Cluster, eventually, plumeria},
    timers::{self, DEADLINE},
};

/// A scratch directory, and the processes that run on its node directories.
pub(super) struct Machines {
    scratch: Cluster,
    /// The first three numbers of every address.
    network: String,
}

impl Deref for Machines {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.scratch
    }
}

impl Machines {
    pub(super) fn new() -> Self {
        let [a, b, ..] = RandomState::new().hash_one(0).to_le_bytes();
        let network = format!("127.{}.{b}", a.max(1));
        Self { scratch: Cluster::new(), network }
    }

    pub(super) fn host(&self, machine: u8) -> String {
        format!("{}.{machine}", self.network)
    }

    /// A port below the range of ephemeral ones.
    pub(super) fn port(&self) -> String {
        (10_000 + std::process::id() % 1000 * 10).to_string()
    }

    /// Runs a command that must succeed, and returns its JSON output.
    pub(super) fn one(&self, arguments: &[&str]) -> Value {
        self.json(arguments).remove(0)
    }

    pub(super) fn init(&self, name: &str, flags: &[&str]) {
        let (dir, host, port) = (self.text(name), self.host(1), self.port());
        let init = ["init", &dir, "--name", name, "--advertise", &host, "--port", &port];
        self.run(&[&init, flags, timers::lease_flag(flags).as_deref().as_slice()].concat());
    }

    pub(super) fn token(&self, admin: &str, roles: &str, uses: u32) -> String {
        let (dir, uses) = (self.text(admin), uses.to_string());
        let output = self.run(&["token", "create", &dir, "--roles", roles, "--uses", &uses]);
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    }

    pub(super) fn join(&self, name: &str, machine: u8, token: &str) -> Value {
        let (dir, host, port) = (self.text(name), self.host(machine), self.port());
        let flags = ["--name", name, "--advertise", &host, "--port", &port, "--timeout", "2m"];
        self.one(&[&["join", &dir, token], &flags[..]].concat())
    }

    /// Starts a process under `name`, and returns its notifications to systemd.
    pub(super) fn spawn_command(&mut self, name: &str, arguments: &[&str]) -> Notifications {
        let mut command = self.launcher.command();
        let socket = self.path(&format!("{name}.socket"));
        let notifications = Notifications::listen(&mut command, &socket, DEADLINE).unwrap();
        self.scratch.launcher.start(name, command.args(arguments)).unwrap();
        notifications
    }

    /// Starts `plumeria run`.
    pub(super) fn spawn(&mut self, name: &str) -> Notifications {
        self.spawn_command(name, &["run", &self.text(name), "--timeout", "2m"])
    }

    /// Starts `plumeria run`, and waits until it reports that it is ready.
    pub(super) fn start(&mut self, name: &str) {
        let notifications = self.spawn(name);
        while !notifications.receive().expect("a notification arrives").contains("READY=1") {}
    }

    /// Sends SIGTERM, and asserts a clean exit.
    pub(super) fn stop(&mut self, name: &str) {
        let status = self.scratch.launcher.terminate(name, DEADLINE).unwrap();
        assert_eq!(status.code(), Some(0), "{name}");
    }

    pub(super) fn wait_for_exit(&mut self, name: &str) -> Option<i32> {
        self.scratch.launcher.wait_for_exit(name, DEADLINE).unwrap().code()
    }

    /// The ID of the process that the supervisor of `name` runs for `role`.
    pub(super) fn child(&self, name: &str, role: &str) -> u32 {
        let wanted = format!("\0{role}\0--config\0{}/", self.text(name));
        let mut entries = fs::read_dir("/proc").unwrap().flatten();
        let found = entries.find(|entry| {
            fs::read_to_string(entry.path().join("cmdline"))
                .is_ok_and(|line| line.contains(&wanted))
        });
        found.unwrap().file_name().to_str().unwrap().parse().unwrap()
    }

    /// Waits until `plumeria node ls`, run on `admin`, shows these states.
    pub(super) fn wait_for_states(&self, admin: &str, states: &[&str]) {
        eventually(|| {
            let listed = self.one(&["node", "ls", &self.text(admin)]);
            let found = listed["nodes"].as_array().unwrap().iter().map(|node| &node["state"]);
            found.eq(states).then_some(()).ok_or_else(|| listed.to_string())
        });
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        // The launcher kills the servers first, after which an unmount takes longer.
        for mountpoint in ["mnt", "mnt2"] {
            let _ = plumeria(&["umount", "--force", "--timeout", "2s", &self.text(mountpoint)]);
        }
    }
}

pub(super) fn write_synced(path: &Path, text: &str) -> io::Result<()> {
    let mut file = fs::File::create(path)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()
}
