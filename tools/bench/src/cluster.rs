//! A file system under test: Plumeria, MooseFS, bindfs or a local directory.
//!
//! Each lives in its own directory, and is unmounted, stopped and removed on drop.

pub(crate) mod moosefs;
pub(crate) mod tcp;

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::Arc,
};

use anyhow::{Context as _, Result, bail};

use self::tcp::Layout;
use crate::{
    network::{Host, Network, Process, wait_for},
    remove::remove_tree,
};

/// The number of lines of each server's log that a failed start shows.
const LOG_LINES: usize = 3;
/// The exit code of `plumeria` for an unknown command.
const USAGE_ERROR: i32 = 2;

/// The software that serves a [`Cluster`].
pub(crate) enum Backend {
    /// The path is that of the `plumeria` binary.
    Plumeria(PathBuf),
    MooseFs,
    Bindfs,
    Local,
}

/// A mounted file system with its servers.
pub(crate) struct Cluster {
    root: PathBuf,
    backend: Backend,
    network: Arc<Network>,
    first_mount: Option<Mount>,
    servers: Vec<Process>,
}

/// The counters of `plumeria status --json`, summed over mounts.
#[derive(Clone, Copy, Default)]
pub(crate) struct Counters {
    pub(crate) lock_messages: u64,
    pub(crate) disk_requests: u64,
}

/// A mount with its own daemon. Unmounts on drop.
pub(crate) struct Mount {
    pub(crate) path: PathBuf,
    pub(crate) pid: u32,
    daemon: Daemon,
}

enum Daemon {
    /// A detached daemon of this `plumeria` binary.
    Plumeria(PathBuf),
    Child {
        _process: Process,
    },
}

/// A fresh directory on a file system.
pub(crate) struct TestDir<'a> {
    cluster: &'a Cluster,
    name: String,
}

/// A view of a [`TestDir`] with cold caches.
pub(crate) struct ColdDir {
    pub(crate) dir: PathBuf,
    _mount: Option<Mount>,
}

impl Cluster {
    /// Starts and mounts a file system under the new directory `root`.
    pub(crate) fn start(root: PathBuf, backend: Backend, network: Arc<Network>) -> Result<Self> {
        Self::start_with(root, backend, network, Layout::ThreeCoordinators)
    }

    /// Starts and mounts Plumeria with one coordinator on loopback, under the new directory `root`.
    pub(crate) fn start_tcp(root: PathBuf, program: PathBuf, tls: bool) -> Result<Self> {
        let network = Arc::new(Network::loopback());
        Self::start_with(root, Backend::Plumeria(program), network, Layout::OneCoordinator { tls })
    }

    fn start_with(
        root: PathBuf,
        backend: Backend,
        network: Arc<Network>,
        layout: Layout,
    ) -> Result<Self> {
        for dir in ["data", "mnt"] {
            fs::create_dir_all(root.join(dir))
                .with_context(|| format!("create {}", root.display()))?;
        }
        let mut cluster = Self { root, backend, network, first_mount: None, servers: Vec::new() };
        cluster.launch(layout).inspect_err(|_| cluster.print_logs())?;
        Ok(cluster)
    }

    fn launch(&mut self, layout: Layout) -> Result<()> {
        let (data, [client, _]) = (self.root.join("data"), self.network.clients());
        self.servers = match &self.backend {
            Backend::Plumeria(program) => {
                tcp::start(program, &data, &self.network.servers(), layout)?
            }
            Backend::MooseFs => moosefs::start(&data, &self.network)?,
            Backend::Bindfs => Vec::new(),
            Backend::Local => return Ok(()),
        };
        self.first_mount = Some(self.mount_on(&client, "mnt")?);
        if let Backend::MooseFs = self.backend {
            moosefs::require_three_copies(&client, &self.mounted())?;
        }
        Ok(())
    }

    /// Prints the end of each log, because the logs are removed with the cluster.
    pub(crate) fn print_logs(&self) {
        let dirs = [self.root.clone(), self.root.join("data"), self.root.join("data/run")];
        let entries = dirs.iter().flat_map(fs::read_dir).flatten().flatten();
        for entry in entries.filter(|entry| entry.path().extension() == Some("log".as_ref())) {
            let text = fs::read_to_string(entry.path()).unwrap_or_default();
            for line in text.lines().skip(text.lines().count().saturating_sub(LOG_LINES)) {
                eprintln!("{}: {line}", entry.file_name().display());
            }
        }
    }

    /// Writes everything that the first mount and the servers have cached to the disk.
    pub(crate) fn sync(&self) -> Result<()> {
        if let Backend::Plumeria(program) = &self.backend {
            let output = Command::new(program).arg("sync").arg(self.mounted()).output()?;
            if output.status.code() == Some(USAGE_ERROR) {
                // Release 0.1.0 has no `sync` command, and writes everything back only at unmount.
                let mut umount = Command::new(program);
                run_checked(umount.arg("umount").arg(self.mounted()).stdout(Stdio::null()))?;
                self.start_daemon(program, &self.network.clients()[0], &self.mounted())?;
            } else if !output.status.success() {
                bail!("plumeria sync: {}", String::from_utf8_lossy(&output.stderr));
            }
        }
        Ok(rustix::fs::syncfs(fs::File::open(&self.root)?)?)
    }

    /// Where the file system is mounted.
    pub(crate) fn mounted(&self) -> PathBuf {
        self.root.join("mnt")
    }

    /// Creates an additional mount, on the second client host.
    pub(crate) fn mount(&self, name: &str) -> Result<Mount> {
        self.mount_on(&self.network.clients()[1], name)
    }

    fn mount_on(&self, host: &Host, name: &str) -> Result<Mount> {
        let (path, data) = (self.root.join(name), self.root.join("data"));
        fs::create_dir_all(&path).with_context(|| format!("create {}", path.display()))?;
        let log = path.with_extension("log");
        let process = match &self.backend {
            Backend::Plumeria(program) => {
                self.start_daemon(program, host, &path)?;
                let mut mount = Mount { path, pid: 0, daemon: Daemon::Plumeria(program.clone()) };
                let pid_file = data.join("run").join(format!("mount-{name}.pid"));
                let pid = fs::read_to_string(&pid_file)
                    .with_context(|| format!("read {}", pid_file.display()))?;
                mount.pid = pid.trim().parse().context("parse the PID file")?;
                return Ok(mount);
            }
            Backend::MooseFs => moosefs::mount(host, &self.network, &path, &log)?,
            Backend::Bindfs => {
                Process::start(Command::new("bindfs").arg("-f").arg(&data).arg(&path), &log)?
            }
            Backend::Local => bail!("a local directory has no second mount"),
        };
        wait_for(&format!("a mount on {}", path.display()), || {
            Ok(!mount_points(&path)?.is_empty())
        })?;
        Ok(Mount { path, pid: process.id(), daemon: Daemon::Child { _process: process } })
    }

    /// Mounts Plumeria with a detached daemon.
    fn start_daemon(&self, program: &Path, host: &Host, path: &Path) -> Result<()> {
        let mut mount = host.command(program);
        mount.arg("mount").arg(self.root.join("data")).arg(path);
        run_checked(mount.args(["--detach", "--timeout", "60s"]).stdout(Stdio::null()))
    }

    fn program(&self) -> Result<&Path> {
        match &self.backend {
            Backend::Plumeria(program) => Ok(program),
            _ => bail!("only Plumeria reports its counters"),
        }
    }

    /// Returns the output of `plumeria status --json`.
    fn status(&self) -> Result<serde_json::Value> {
        let output = self.network.clients()[0]
            .command(self.program()?)
            .args(["status", "--json"])
            .arg(self.root.join("data"))
            .output()
            .context("start plumeria status")?;
        if !output.status.success() {
            bail!("plumeria status: {}", String::from_utf8_lossy(&output.stderr));
        }
        serde_json::from_slice(&output.stdout).context("parse the status")
    }

    /// The messages that all mounts have sent so far.
    pub(crate) fn counters(&self) -> Result<Counters> {
        let status = self.status()?;
        let mounts = status["mounts"].as_array().context("the status has no `mounts` array")?;
        let sum =
            |key: &str| mounts.iter().filter_map(|mount| mount["numbers"][key].as_u64()).sum();
        Ok(Counters { lock_messages: sum("lock_messages"), disk_requests: sum("disk_requests") })
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        let result = match &self.daemon {
            Daemon::Plumeria(program) => {
                let umount = |flags: &[&str]| {
                    let mut umount = Command::new(program);
                    run_checked(
                        umount.arg("umount").args(flags).arg(&self.path).stdout(Stdio::null()),
                    )
                };
                umount(&[]).or_else(|_| umount(&["--force"]))
            }
            Daemon::Child { .. } => unmount(&self.path),
        };
        if let Err(error) = result {
            eprintln!("warning: {error:#}");
        }
    }
}

impl<'a> TestDir<'a> {
    /// Creates the directory.
    pub(crate) fn new(cluster: &'a Cluster, name: &str) -> Result<Self> {
        let test_dir = Self { cluster, name: name.to_owned() };
        fs::create_dir(test_dir.dir())
            .with_context(|| format!("create {}", test_dir.dir().display()))?;
        Ok(test_dir)
    }

    pub(crate) fn dir(&self) -> PathBuf {
        self.cluster.mounted().join(&self.name)
    }

    /// Syncs and drops the kernel's caches. A distributed file system also gets a fresh mount.
    pub(crate) fn cold(&self) -> Result<ColdDir> {
        run_checked(Command::new("sync").arg("-f").arg(self.dir()))?;
        let is_distributed =
            matches!(self.cluster.backend, Backend::Plumeria(_) | Backend::MooseFs);
        let mount = is_distributed.then(|| self.cluster.mount("cold")).transpose()?;
        run_checked(&mut Command::new("sync"))?;
        fs::write("/proc/sys/vm/drop_caches", "3")
            .context("drop the kernel caches (needs root)")?;
        let dir = mount.as_ref().map_or_else(|| self.dir(), |mount| mount.path.join(&self.name));
        Ok(ColdDir { dir, _mount: mount })
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.first_mount = None;
        self.servers.clear();
        if mount_points(&self.root).is_ok_and(|mounted| mounted.is_empty()) {
            let _ = remove_tree(&self.root);
        }
    }
}

/// Returns the `plumeria` binary beside this program.
pub(crate) fn find_program() -> Result<PathBuf> {
    let this_program = std::env::current_exe().context("find this program")?;
    let program = this_program.with_file_name("plumeria");
    if !program.is_file() {
        bail!("{} is not built: run `make build`", program.display());
    }
    Ok(program)
}

/// The mount points at or below `root`.
pub(crate) fn mount_points(root: &Path) -> Result<Vec<PathBuf>> {
    let table = fs::read("/proc/self/mounts").context("read the mount table")?;
    let table = String::from_utf8_lossy(&table);
    let fields = table.lines().filter_map(|line| line.split(' ').nth(1));
    let paths = fields.map(|field| PathBuf::from(field.replace("\\040", " ")));
    Ok(paths.filter(|path| path.starts_with(root)).collect())
}

/// Detaches a FUSE mount, even if its daemon is dead.
pub(crate) fn unmount(path: &Path) -> Result<()> {
    rustix::mount::unmount(path, rustix::mount::UnmountFlags::DETACH)
        .or_else(|_| run_checked(Command::new("fusermount3").arg("-uz").arg(path)))
}

/// Runs a command and fails if it does.
pub(crate) fn run_checked(command: &mut Command) -> Result<()> {
    let status = command.status().with_context(|| format!("start {command:?}"))?;
    if !status.success() {
        bail!("{command:?} failed with {status}");
    }
    Ok(())
}
