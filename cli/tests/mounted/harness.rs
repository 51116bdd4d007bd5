//! Runs a cluster of real processes in a scratch directory. Dropping the cluster removes its mounts
//! and stops its processes, also after a test failure.

use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::{Command, Output},
};

use launcher::{Launcher, Scratch};
use parking_lot::{Mutex, MutexGuard};

use crate::timers::{self, DEADLINE};

/// The program under test: the one built with the tests, or the one that `PLUMERIA_TEST_PROGRAM`
/// names.
pub(crate) fn program() -> PathBuf {
    let built = || env!("CARGO_BIN_EXE_plumeria").into();
    std::env::var_os("PLUMERIA_TEST_PROGRAM").map_or_else(built, PathBuf::from)
}

/// Runs `plumeria` with `arguments`.
pub(crate) fn plumeria(arguments: &[&str]) -> Output {
    timers::command(program()).args(arguments).output().expect("the program starts")
}

/// Runs `plumeria`, and asserts that it exits with `code` and prints `message`.
pub(crate) fn assert_rejected(arguments: &[&str], code: i32, message: &str) {
    let output = plumeria(arguments);
    let text = describe(&output);
    assert_eq!(output.status.code(), Some(code), "plumeria {arguments:?}: {text}");
    assert!(text.contains(message), "plumeria {arguments:?} did not print {message:?}: {text}");
}

/// Runs a Python `script` with `paths` as arguments, and asserts that it succeeds.
pub(crate) fn python(script: &str, paths: &[PathBuf]) {
    let output = Command::new("python3").args(["-c", script]).args(paths).output().unwrap();
    assert!(output.status.success(), "{}", describe(&output));
}

/// A process's exit status and output, for assertion messages.
pub(crate) fn describe(output: &Output) -> String {
    format!(
        "{}\n{}{}",
        output.status,
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    )
}

/// Keeps the other tests of this process from starting a cluster until the calling test ends. A test
/// that creates a mount namespace would copy their mounts, and keep them alive.
fn wait_for_turn() {
    static RUNNING: Mutex<()> = Mutex::new(());
    thread_local!(static TURN: MutexGuard<'static, ()> = RUNNING.lock());
    TURN.with(|_| ());
}

/// A scratch directory with a cluster that may be running on it.
pub(crate) struct Cluster {
    pub(crate) launcher: Launcher,
}

impl Cluster {
    pub(crate) fn new() -> Self {
        wait_for_turn();
        // Not /tmp: a tmpfs has no disk to sync.
        let scratch = Scratch::new(Path::new("/var/tmp"), "plumeria-test.").unwrap();
        let mut launcher = Launcher::new(program(), scratch);
        launcher.set_environment(timers::variables());
        launcher.stop_dev_on_drop("data");
        for name in ["mnt", "mnt2"] {
            fs::create_dir(launcher.path(name)).unwrap();
        }
        Self { launcher }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.launcher.path(name)
    }

    pub(crate) fn text(&self, name: &str) -> String {
        self.path(name).display().to_string()
    }

    /// Starts the cluster on `data`, mounted on `mnt`.
    pub(crate) fn start(&self, flags: &[&str]) {
        let (data, mnt) = (self.text("data"), self.text("mnt"));
        let is_new = !self.path("data/plumeria.toml").exists();
        let lease = timers::lease_flag(flags).filter(|_| is_new);
        let mut arguments = vec!["dev", &data, &mnt, "--detach"];
        arguments.extend(flags.iter().copied().chain(lease.as_deref()));
        let output = plumeria(&arguments);
        assert!(output.status.success(), "{}", describe(&output));
    }

    /// Mounts the cluster on `mnt2` in a separate process, and returns its ID. Its changes stay unsaved
    /// while a test pauses.
    pub(crate) fn mount_second(&self) -> u32 {
        self.run(&["mount", &self.text("data"), &self.text("mnt2"), "--detach", "-onoidlesync"]);
        self.pid("mount-mnt2")
    }

    /// As [`Self::mount_second`], with mount options. Returns the address of the mount's metrics.
    pub(crate) fn mount_second_with_metrics(&self, options: &str) -> String {
        let [port] = launcher::free_ports(std::net::Ipv4Addr::LOCALHOST).unwrap();
        let options = format!("{options},http=127.0.0.1:{port}");
        self.run(&["mount", &self.text("data"), &self.text("mnt2"), "--detach", "-o", &options]);
        format!("127.0.0.1:{port}")
    }

    pub(crate) fn pid(&self, name: &str) -> u32 {
        self.launcher.detached_process_id("data", name).unwrap()
    }

    /// Runs a command that must succeed.
    pub(crate) fn run(&self, arguments: &[&str]) -> Output {
        let output = plumeria(arguments);
        assert!(output.status.success(), "plumeria {arguments:?}: {}", describe(&output));
        output
    }

    /// Runs a command with `--json`, asserts that it succeeds, and parses each output line.
    pub(crate) fn json(&self, arguments: &[&str]) -> Vec<serde_json::Value> {
        let output = self.run(&[arguments, &["--json"]].concat());
        let text = String::from_utf8(output.stdout).expect("the output is UTF-8");
        text.lines().map(|line| serde_json::from_str(line).expect("the output is JSON")).collect()
    }

    pub(crate) fn stop(&self) {
        self.run(&["stop", &self.text("data")]);
    }

    /// Stores a file in `mnt` that takes only its own space. After a stall, `fsync` would put the data
    /// into the journal too.
    pub(crate) fn store(&self, name: &str, mib: usize) {
        fs::write(self.path("mnt").join(name), vec![7; mib << 20]).unwrap();
        self.run(&["sync", &self.text("mnt")]);
    }

    pub(crate) fn status(&self) -> serde_json::Value {
        self.json(&["status", &self.text("data")]).remove(0)
    }
}

/// Whether `path` is a mount point.
pub(crate) fn is_mounted(path: &Path) -> bool {
    launcher::is_mounted(path).unwrap()
}

/// Whether a process is running. A zombie is not.
pub(crate) fn is_running(pid: u32) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit_once(") ").is_some_and(|(_, rest)| !rest.starts_with(['Z', 'X']))
}

/// Sends SIGKILL.
pub(crate) fn kill(pid: u32) {
    signal(pid, "-KILL");
}

fn signal(pid: u32, signal_flag: &str) {
    let status = Command::new("kill").args([signal_flag, &pid.to_string()]).status().unwrap();
    assert!(status.success(), "cannot send {signal_flag} to process {pid}");
}

/// Keeps a process stopped with SIGSTOP until this is dropped.
pub(crate) struct Frozen(u32);

impl Frozen {
    pub(crate) fn new(pid: u32) -> Self {
        signal(pid, "-STOP");
        let frozen = Self(pid);
        // The threads stop one by one. Until then, one could still accept a request.
        eventually(|| {
            let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
            let mut stats =
                threads.filter_map(|it| fs::read_to_string(it.path().join("stat")).ok());
            let is_awake = |stat: &String| {
                stat.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with(['R', 'S']))
            };
            stats.find(is_awake).map_or(Ok(()), Err)
        });
        frozen
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        let _ = Command::new("kill").args(["-CONT", &self.0.to_string()]).status();
    }
}

/// Retries `attempt` until it succeeds. Panics with its last error at the deadline.
#[track_caller]
pub(crate) fn eventually<T>(attempt: impl FnMut() -> Result<T, String>) -> T {
    match launcher::retry(DEADLINE, attempt) {
        Ok(value) => value,
        Err(error) => panic!("{error}"),
    }
}

/// Closes a directory to other users. A worker refuses to start if its tasks could read its key.
pub(crate) fn make_private(directory: &Path) {
    fs::set_permissions(directory, fs::Permissions::from_mode(0o700)).unwrap();
}

/// Whether the running kernel has this version or a later one.
pub(crate) fn kernel_is_at_least(major: u32, minor: u32) -> bool {
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap();
    let mut numbers = release.split(['.', '-']).map(|number| number.trim().parse::<u32>().ok());
    (numbers.next().flatten(), numbers.next().flatten()) >= (Some(major), Some(minor))
}

/// Fails a test named `linux_MAJOR_MINOR_...` on an older kernel, where the runner leaves it out.
pub(crate) fn require_kernel(major: u32, minor: u32) {
    assert!(kernel_is_at_least(major, minor), "this test needs Linux {major}.{minor}");
}

/// The number of operations for a test: `default`, unless a soak test sets `PLUMERIA_OPERATIONS`.
pub(crate) fn operations(default: u64) -> u64 {
    std::env::var("PLUMERIA_OPERATIONS").ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}
