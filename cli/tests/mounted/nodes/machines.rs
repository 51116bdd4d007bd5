//! Runs the machines of one cluster on loopback addresses that no other test uses.

use std::{
    collections::BTreeMap,
    fs,
    hash::{BuildHasher as _, RandomState},
    io::{self, Write as _},
    ops::Deref,
    os::unix::net::UnixDatagram,
    path::Path,
    process::{Child, Command, Stdio},
    time::Duration,
};

use serde_json::Value;

use crate::harness::{Cluster, eventually, plumeria, program};

pub(super) const DEADLINE: Duration = Duration::from_secs(120);

/// A scratch directory, and the processes that run on its node directories.
pub(super) struct Machines {
    scratch: Cluster,
    /// The first three numbers of every address.
    network: String,
    processes: BTreeMap<String, Child>,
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
        Self { scratch: Cluster::new(), network, processes: BTreeMap::new() }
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
        self.run(&[&init, flags].concat());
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

    /// Starts a process under `name`. Returns the socket of its systemd notifications.
    pub(super) fn spawn_command(&mut self, name: &str, arguments: &[&str]) -> UnixDatagram {
        let path = self.path(&format!("{name}.socket"));
        let _ = fs::remove_file(&path);
        let socket = UnixDatagram::bind(&path).unwrap();
        socket.set_read_timeout(Some(DEADLINE)).unwrap();
        let log = self.path(&format!("{name}.log"));
        let log = fs::File::options().create(true).append(true).open(log).unwrap();
        let mut command = Command::new(program());
        command.args(arguments).env("NOTIFY_SOCKET", path).stdout(Stdio::null()).stderr(log);
        self.processes.insert(name.to_owned(), command.spawn().unwrap());
        socket
    }

    /// Starts `plumeria run`.
    pub(super) fn spawn(&mut self, name: &str) -> UnixDatagram {
        self.spawn_command(name, &["run", &self.text(name), "--timeout", "2m"])
    }

    /// Starts `plumeria run`, and waits until it reports that it is ready.
    pub(super) fn start(&mut self, name: &str) {
        let (socket, mut buffer) = (self.spawn(name), [0; 4096]);
        loop {
            let length = socket.recv(&mut buffer).expect("a notification arrives");
            if String::from_utf8_lossy(&buffer[..length]).contains("READY=1") {
                return;
            }
        }
    }

    /// Sends SIGTERM, and asserts a clean exit.
    pub(super) fn stop(&mut self, name: &str) {
        let pid = self.processes[name].id().to_string();
        assert!(Command::new("kill").arg(pid).status().unwrap().success());
        assert_eq!(self.wait_for_exit(name), Some(0), "{name}");
    }

    pub(super) fn wait_for_exit(&mut self, name: &str) -> Option<i32> {
        let process = self.processes.get_mut(name).unwrap();
        let status = eventually(DEADLINE, || {
            process.try_wait().unwrap().ok_or_else(|| format!("{name} is still running"))
        });
        self.processes.remove(name);
        status.code()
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
        eventually(DEADLINE, || {
            let listed = self.one(&["node", "ls", &self.text(admin)]);
            let found = listed["nodes"].as_array().unwrap().iter().map(|node| &node["state"]);
            found.eq(states).then_some(()).ok_or_else(|| listed.to_string())
        });
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        for mountpoint in ["mnt", "mnt2"] {
            let _ = plumeria(&["umount", "--force", "--timeout", "2s", &self.text(mountpoint)]);
        }
        // The servers of `plumeria run` exit with it.
        for process in self.processes.values_mut() {
            let _ = process.kill();
            let _ = process.wait();
        }
        let entries = fs::read_dir(self.path("")).into_iter().flatten().flatten();
        for path in entries.map(|entry| entry.path()).filter(|_| std::thread::panicking()) {
            if path.extension().is_some_and(|extension| extension == "log") {
                eprintln!(
                    "--- {}\n{}",
                    path.display(),
                    fs::read_to_string(&path).unwrap_or_default()
                );
            }
        }
    }
}

pub(super) fn write_synced(path: &Path, text: &str) -> io::Result<()> {
    let mut file = fs::File::create(path)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()
}
