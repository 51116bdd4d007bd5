//! Runs named processes in a scratch directory, and cleans up after them.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    process::{Command, ExitStatus},
    thread,
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};

use crate::{
    mounts::{detach, mount_points},
    process::Process,
    scratch::Scratch,
};

/// A scratch directory with the processes and mounts of one cluster.
///
/// The process NAME has the configuration file `NAME.toml` and the log `NAME.log`. Dropping the
/// launcher kills the processes, unmounts, and removes the directory. During a panic it also prints
/// the logs.
pub struct Launcher {
    program: PathBuf,
    environment: Vec<(&'static str, String)>,
    processes: BTreeMap<String, Process>,
    /// A directory on which a detached `plumeria dev` may be running.
    dev_dir: Option<PathBuf>,
    scratch: Scratch,
}

impl Launcher {
    /// Takes over `scratch`. `program` is the `plumeria` binary.
    pub fn new(program: PathBuf, scratch: Scratch) -> Self {
        Self {
            program,
            environment: Vec::new(),
            processes: BTreeMap::new(),
            dev_dir: None,
            scratch,
        }
    }

    /// Sets variables for all later commands.
    pub fn set_environment(&mut self, variables: Vec<(&'static str, String)>) {
        self.environment = variables;
    }

    /// Makes the clean-up stop a detached `plumeria dev` on the directory `name`.
    pub fn stop_dev_on_drop(&mut self, name: &str) {
        self.dev_dir = Some(self.path(name));
    }

    /// The scratch directory.
    pub fn root(&self) -> &Path {
        self.scratch.path()
    }

    /// A path in the scratch directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.root().join(name)
    }

    /// The `plumeria` binary, without arguments.
    pub fn command(&self) -> Command {
        let mut command = Command::new(&self.program);
        command.env("XDG_STATE_HOME", self.path("state")).envs(self.environment.clone());
        command
    }

    /// Writes the configuration file of `name`, and returns its path.
    pub fn configure(&self, name: &str, text: &str) -> io::Result<PathBuf> {
        let path = self.config_path(name);
        fs::write(&path, text)?;
        Ok(path)
    }

    fn config_path(&self, name: &str) -> PathBuf {
        self.path(&format!("{name}.toml"))
    }

    fn log_path(&self, name: &str) -> PathBuf {
        self.path(&format!("{name}.log"))
    }

    /// The command that runs `role` on the configuration file of `name`.
    pub fn role_command(&self, role: &str, name: &str) -> Command {
        let mut command = self.command();
        command.args([role, "--config"]).arg(self.config_path(name));
        command
    }

    /// The command that mounts `cluster` on the directory `name`, with a detached daemon.
    pub fn mount_command(&self, cluster: impl AsRef<Path>, name: &str) -> Command {
        let mut command = self.command();
        command.arg("mount").arg(cluster.as_ref()).arg(self.path(name));
        command.args(["--detach", "--timeout", "60s"]);
        command
    }

    /// Starts `command` as the process `name`, with a new log.
    pub fn start(&mut self, name: &str, command: &mut Command) -> io::Result<()> {
        if self.processes.contains_key(name) {
            return Err(io::Error::other(format!("the process {name} is already running")));
        }
        let process = Process::start(command, &self.log_path(name))?;
        self.processes.insert(name.to_owned(), process);
        Ok(())
    }

    /// Starts `role` as the process `name`, with the configuration `text`.
    pub fn start_role(&mut self, role: &str, name: &str, text: &str) -> io::Result<()> {
        self.configure(name, text)?;
        self.start(name, &mut self.role_command(role, name))
    }

    /// The names of the processes, in alphabetical order.
    pub fn names(&self) -> Vec<String> {
        self.processes.keys().cloned().collect()
    }

    /// The ID of the process `name`.
    pub fn process_id(&self, name: &str) -> io::Result<u32> {
        self.processes.get(name).map(|process| process.id()).ok_or_else(|| not_running(name))
    }

    /// The ID of the detached process `name`, from its file in the cluster's directory `data`.
    pub fn detached_process_id(&self, data: &str, name: &str) -> io::Result<u32> {
        let file = self.path(&format!("{data}/run/{name}.pid"));
        let id = fs::read_to_string(&file).ok().and_then(|text| text.trim().parse().ok());
        id.ok_or_else(|| io::Error::other(format!("no process ID in {}", file.display())))
    }

    fn take(&mut self, name: &str) -> io::Result<Process> {
        self.processes.remove(name).ok_or_else(|| not_running(name))
    }

    /// Sends SIGKILL, and waits for the exit. Fails if the process had already exited.
    pub fn kill(&mut self, name: &str) -> io::Result<()> {
        match self.take(name)?.try_wait()? {
            None => Ok(()),
            Some(status) => {
                Err(io::Error::other(format!("{name} ended with {status}: {}", self.log(name))))
            }
        }
    }

    /// Sends SIGTERM, and waits for the exit.
    pub fn terminate(&mut self, name: &str, timeout: Duration) -> io::Result<ExitStatus> {
        let mut process = self.take(name)?;
        kill_process(Pid::from_child(&process), Signal::TERM)?;
        process.wait_for_exit(timeout)
    }

    /// Waits until the process exits by itself.
    pub fn wait_for_exit(&mut self, name: &str, timeout: Duration) -> io::Result<ExitStatus> {
        self.take(name)?.wait_for_exit(timeout)
    }

    /// The output of the process `name` since its last start.
    pub fn log(&self, name: &str) -> String {
        fs::read_to_string(self.log_path(name)).unwrap_or_default()
    }

    /// Prints the last `max_lines` of each log, including those of detached processes.
    #[expect(clippy::print_stderr, reason = "the logs are removed with the directory")]
    pub fn print_logs(&self, max_lines: usize) {
        let dirs = [self.root().to_owned(), self.path("data/run")];
        let entries = dirs.iter().flat_map(fs::read_dir).flatten().flatten();
        for path in entries.map(|entry| entry.path()) {
            if path.extension() == Some("log".as_ref()) {
                let text = fs::read_to_string(&path).unwrap_or_default();
                let lines: Vec<&str> = text.lines().collect();
                let last = &lines[lines.len().saturating_sub(max_lines)..];
                eprintln!("--- {}\n{}", path.display(), last.join("\n"));
            }
        }
    }
}

impl Drop for Launcher {
    fn drop(&mut self) {
        self.processes.clear();
        for path in mount_points(self.root()).unwrap_or_default() {
            let _ = self.command().args(["umount", "--force"]).arg(path).output();
        }
        if let Some(dir) = &self.dev_dir {
            let _ = self.command().args(["stop", "--force", "--timeout", "10s"]).arg(dir).output();
        }
        for path in mount_points(self.root()).unwrap_or_default() {
            let _ = detach(&path);
        }
        if thread::panicking() {
            self.print_logs(usize::MAX);
        }
    }
}

fn not_running(name: &str) -> io::Error {
    io::Error::other(format!("the process {name} is not running"))
}
