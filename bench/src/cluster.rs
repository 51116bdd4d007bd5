//! The file systems under test: a `plumeria dev` cluster, a bindfs mount and a local directory.
//!
//! All live in one scratch directory, and are unmounted and removed on drop.

mod tcp;

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context as _, Result, bail};

use self::tcp::TcpServers;

/// The mounted file systems.
pub(crate) struct Cluster {
    root: PathBuf,
    program: PathBuf,
    /// The servers of a cluster on TCP; `None` for `plumeria dev`.
    servers: Option<TcpServers>,
}

/// The counters of `plumeria status --json`, summed over mounts.
#[derive(Clone, Copy, Default)]
pub(crate) struct Counters {
    pub(crate) lock_messages: u64,
    pub(crate) disk_requests: u64,
}

/// An additional mount with its own daemon. Unmounts on drop.
pub(crate) struct Mount<'a> {
    cluster: &'a Cluster,
    pub(crate) path: PathBuf,
    pub(crate) pid: u32,
}

/// A file system under test.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Target {
    Plumeria,
    Bindfs,
    Local,
}

impl Target {
    pub(crate) const ALL: [Self; 3] = [Self::Plumeria, Self::Bindfs, Self::Local];
}

/// A fresh directory on one of the file systems.
pub(crate) struct TestDir<'a> {
    cluster: &'a Cluster,
    target: Target,
    name: String,
}

/// A view of a [`TestDir`] with cold caches.
pub(crate) struct ColdDir<'a> {
    pub(crate) dir: PathBuf,
    _mount: Option<Mount<'a>>,
}

impl Cluster {
    /// Mounts Plumeria and bindfs under the new directory `root`.
    pub(crate) fn start(root: PathBuf) -> Result<Self> {
        let program = find_program()?;
        for dir in ["mnt", "bind", "backing", "local"] {
            fs::create_dir_all(root.join(dir))
                .with_context(|| format!("create {}", root.display()))?;
        }
        let cluster = Self { root, program, servers: None };
        let mut dev = Command::new(&cluster.program);
        dev.arg("dev").arg(cluster.root.join("data")).arg(cluster.mounted()).arg("--detach");
        run_checked(dev.stdout(Stdio::null()))?;
        let mut bind = Command::new("bindfs");
        bind.arg(cluster.root.join("backing")).arg(cluster.bindfs_path());
        run_checked(&mut bind)?;
        Ok(cluster)
    }

    /// Mounts only Plumeria, from servers on loopback TCP, under the new directory `root`.
    pub(crate) fn start_tcp(root: PathBuf, program: PathBuf, tls: bool) -> Result<Self> {
        let data = root.join("data");
        fs::create_dir_all(root.join("mnt"))
            .with_context(|| format!("create {}", root.display()))?;
        let servers = Some(TcpServers::start(&program, &data, tls)?);
        let cluster = Self { root, program, servers };
        let mut mount = Command::new(&cluster.program);
        mount.arg("mount").arg(data).arg(cluster.mounted()).args(["--detach", "--timeout", "60s"]);
        run_checked(mount.stdout(Stdio::null()))?;
        Ok(cluster)
    }

    /// Writes back everything that the first mount has cached.
    pub(crate) fn sync(&self) -> Result<()> {
        run_checked(
            Command::new(&self.program).arg("sync").arg(self.mounted()).stdout(Stdio::null()),
        )
    }

    /// Where Plumeria is mounted.
    pub(crate) fn mounted(&self) -> PathBuf {
        self.root.join("mnt")
    }

    /// Where bindfs is mounted.
    fn bindfs_path(&self) -> PathBuf {
        self.root.join("bind")
    }

    /// Creates an additional mount of the cluster.
    pub(crate) fn mount(&self, name: &str) -> Result<Mount<'_>> {
        let path = self.root.join(name);
        fs::create_dir_all(&path).with_context(|| format!("create {}", path.display()))?;
        let data = self.root.join("data");
        let mut mount = Command::new(&self.program);
        mount.arg("mount").arg(&data).arg(&path).arg("--detach");
        run_checked(mount.stdout(Stdio::null()))?;
        let pid_file = data.join("run").join(format!("mount-{name}.pid"));
        let pid = fs::read_to_string(&pid_file)
            .with_context(|| format!("read {}", pid_file.display()))?;
        Ok(Mount { cluster: self, path, pid: pid.trim().parse().context("parse the PID file")? })
    }

    /// Returns the output of `plumeria status --json`.
    fn status(&self) -> Result<serde_json::Value> {
        let output = Command::new(&self.program)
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

impl Drop for Mount<'_> {
    fn drop(&mut self) {
        let mut umount = Command::new(&self.cluster.program);
        umount.args(["umount", "--force"]).arg(&self.path).stdout(Stdio::null());
        if let Err(error) = run_checked(&mut umount) {
            eprintln!("warning: {error:#}");
        }
    }
}

impl<'a> TestDir<'a> {
    /// Creates the directory.
    pub(crate) fn new(cluster: &'a Cluster, target: Target, name: &str) -> Result<Self> {
        let test_dir = Self { cluster, target, name: name.to_owned() };
        fs::create_dir(test_dir.dir())
            .with_context(|| format!("create {}", test_dir.dir().display()))?;
        Ok(test_dir)
    }

    pub(crate) fn dir(&self) -> PathBuf {
        let root = match self.target {
            Target::Plumeria => self.cluster.mounted(),
            Target::Bindfs => self.cluster.bindfs_path(),
            Target::Local => self.cluster.root.join("local"),
        };
        root.join(&self.name)
    }

    /// Syncs and drops the kernel's caches. For Plumeria, also creates a fresh mount.
    pub(crate) fn cold(&self) -> Result<ColdDir<'a>> {
        run_checked(Command::new("sync").arg("-f").arg(self.dir()))?;
        let mount =
            (self.target == Target::Plumeria).then(|| self.cluster.mount("cold")).transpose()?;
        run_checked(&mut Command::new("sync"))?;
        fs::write("/proc/sys/vm/drop_caches", "3").context("drop the kernel caches")?;
        let dir = mount.as_ref().map_or_else(|| self.dir(), |mount| mount.path.join(&self.name));
        Ok(ColdDir { dir, _mount: mount })
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let stop = |command: &mut Command| {
            if let Err(error) = run_checked(command) {
                eprintln!("warning: {error:#}");
            }
        };
        let mut plumeria = Command::new(&self.program);
        plumeria.stdout(Stdio::null());
        if let Some(servers) = self.servers.take() {
            stop(plumeria.args(["umount", "--force"]).arg(self.mounted()));
            drop(servers);
        } else {
            stop(Command::new("umount").arg(self.bindfs_path()));
            stop(plumeria.args(["stop", "--force"]).arg(self.root.join("data")));
        }
        remove(&self.root);
    }
}

/// Returns the `plumeria` binary beside this program.
pub(crate) fn find_program() -> Result<PathBuf> {
    let this_program = std::env::current_exe().context("find this program")?;
    let program = this_program.with_file_name("plumeria");
    if !program.is_file() {
        bail!("{} is not built: run `cargo build --release -p plumeria-cli`", program.display());
    }
    Ok(program)
}

/// Removes the scratch directory, unless something is still mounted in it.
fn remove(root: &Path) {
    let mounted = fs::read_to_string("/proc/self/mounts").is_ok_and(|table| {
        table.lines().any(|line| line.contains(&format!("{}/", root.display())))
    });
    if !mounted {
        let _ = fs::remove_dir_all(root);
    }
}

/// Runs a command and fails if it does.
pub(crate) fn run_checked(command: &mut Command) -> Result<()> {
    let status = command.status().with_context(|| format!("start {command:?}"))?;
    if !status.success() {
        bail!("{command:?} failed with {status}");
    }
    Ok(())
}
