//! A file system under test: Plumeria, MooseFS, CephFS, JuiceFS, bindfs or a local directory.
//!
//! Each lives in its own directory, and is unmounted, stopped and removed on drop.

pub(crate) mod cephfs;
pub(crate) mod juicefs;
pub(crate) mod moosefs;
pub(crate) mod seaweedfs;
mod tcp;

use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::Arc,
    thread,
    time::Duration,
};

use anyhow::{Context as _, Result, bail};
use launcher::{Launcher, Process, detach, is_mounted};
use rustix::process::{Pid, Signal, kill_process};

pub(crate) use self::tcp::Layout;
use crate::{
    measure::scratch_in,
    network::{Host, Network, wait_for},
    user,
};

/// The number of lines of each server's log that a failed start shows.
const LOG_LINES: usize = 3;
/// How long the daemon of a peer may take to exit after its unmount, before it is killed.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// The software that serves a [`Cluster`].
pub(crate) enum Backend {
    /// The path is that of the `plumeria` binary.
    Plumeria(PathBuf),
    MooseFs,
    CephFs,
    JuiceFs(juicefs::Storage),
    Bindfs,
    Local,
}

/// A mounted file system with its servers.
pub(crate) struct Cluster {
    backend: Backend,
    // Fields are dropped in this order: the mount needs its servers, and both need the network.
    first_mount: Option<Mount>,
    launcher: Launcher,
    network: Arc<Network>,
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
    Child(Process),
}

/// A fresh directory on a file system.
pub(crate) struct TestDir<'a> {
    cluster: &'a Cluster,
    name: String,
}

/// A view of a [`TestDir`] with cold caches.
pub(crate) struct ColdDir {
    pub(crate) dir: PathBuf,
    mount: Option<Mount>,
}

impl Cluster {
    /// Starts and mounts Plumeria with one coordinator on loopback, in a new directory in `parent`.
    pub(crate) fn start_tcp(parent: &Path, program: PathBuf, tls: bool) -> Result<Self> {
        let layout = Layout { coordinators: 1, tls, ..Layout::USUAL };
        Self::start(parent, Backend::Plumeria(program), Arc::new(Network::loopback()), layout)
    }

    /// Starts and mounts a file system, in a new directory in `parent`.
    pub(crate) fn start(
        parent: &Path,
        backend: Backend,
        network: Arc<Network>,
        layout: Layout,
    ) -> Result<Self> {
        let program = match &backend {
            Backend::Plumeria(program) => program.clone(),
            // The launcher only tries it on mounts that are left over.
            _ => PathBuf::from("plumeria"),
        };
        let launcher = Launcher::new(program, scratch_in(parent)?);
        for dir in ["data", "mnt"] {
            fs::create_dir(launcher.path(dir))?;
        }
        let mut cluster = Self { backend, first_mount: None, launcher, network };
        cluster.launch(layout).inspect_err(|_| cluster.print_logs())?;
        fs::set_permissions(cluster.mounted(), fs::Permissions::from_mode(0o777))?;
        Ok(cluster)
    }

    fn launch(&mut self, layout: Layout) -> Result<()> {
        let [client, _] = self.network.clients();
        match self.backend {
            Backend::Plumeria(_) => {
                tcp::start(&mut self.launcher, &self.network.servers(), layout)?;
            }
            Backend::MooseFs => moosefs::start(&mut self.launcher, &self.network)?,
            Backend::CephFs => cephfs::start(&mut self.launcher, &self.network)?,
            Backend::JuiceFs(storage) => juicefs::start(&mut self.launcher, &client, storage)?,
            Backend::Bindfs => {}
            Backend::Local => return Ok(()),
        }
        self.first_mount = Some(self.mount_on(&client, "mnt", "")?);
        if let Backend::MooseFs = self.backend {
            moosefs::require_three_copies(&client, &self.mounted())?;
        }
        Ok(())
    }

    /// Prints the end of each log, because the logs are removed with the cluster.
    pub(crate) fn print_logs(&self) {
        self.launcher.print_logs(LOG_LINES);
    }

    /// Writes everything that the first mount and the servers have cached to the disk.
    pub(crate) fn sync(&self) -> Result<()> {
        let _root = user::root()?;
        if let Backend::Plumeria(program) = &self.backend {
            let output = Command::new(program).arg("sync").arg(self.mounted()).output()?;
            if !output.status.success() {
                bail!("plumeria sync: {}", String::from_utf8_lossy(&output.stderr));
            }
        }
        Ok(rustix::fs::syncfs(fs::File::open(self.launcher.root())?)?)
    }

    /// Suspends one of Plumeria's block servers for `duration`. Its connections stay open.
    pub(crate) fn freeze_block_server(&self, duration: Duration) -> Result<()> {
        let _root = user::root()?;
        let id = self.launcher.process_id(&format!("block-{}", tcp::FIRST_BLOCK_SERVER))?;
        let pid = Pid::from_raw(id.cast_signed()).context("the block server has no process")?;
        kill_process(pid, Signal::STOP)?;
        thread::sleep(duration);
        Ok(kill_process(pid, Signal::CONT)?)
    }

    /// Where the file system is mounted.
    pub(crate) fn mounted(&self) -> PathBuf {
        self.launcher.path("mnt")
    }

    /// Creates an additional mount, on the second client host.
    pub(crate) fn mount(&self, name: &str) -> Result<Mount> {
        self.mount_with(name, "")
    }

    /// As [`Self::mount`], with mount options for Plumeria.
    pub(crate) fn mount_with(&self, name: &str, options: &str) -> Result<Mount> {
        self.mount_on(&self.network.clients()[1], name, options)
    }

    /// A path on the local disk, which is removed with the cluster.
    pub(crate) fn local_path(&self, name: &str) -> PathBuf {
        self.launcher.path(name)
    }

    /// Takes a snapshot of Plumeria.
    pub(crate) fn create_snapshot(&self, name: &str) -> Result<()> {
        let _root = user::root()?;
        let mut create = self.network.clients()[0].command(self.program()?);
        create.args(["snapshot", "create"]).arg(self.launcher.path("data")).arg(name);
        run_checked(create.stdout(Stdio::null()))
    }

    fn mount_on(&self, host: &Host, name: &str, options: &str) -> Result<Mount> {
        let _root = user::root()?;
        let path = self.launcher.path(name);
        fs::create_dir_all(&path).with_context(|| format!("create {}", path.display()))?;
        let log = path.with_extension("log");
        let process = match &self.backend {
            Backend::Plumeria(program) => {
                self.start_daemon(host, name, options)?;
                let mut mount = Mount { path, pid: 0, daemon: Daemon::Plumeria(program.clone()) };
                mount.pid = self.launcher.detached_process_id("data", &format!("mount-{name}"))?;
                return Ok(mount);
            }
            Backend::MooseFs => moosefs::mount(host, &self.network, &path, &log)?,
            Backend::CephFs => cephfs::mount(&self.launcher, host, &path, &log)?,
            Backend::JuiceFs(_) => juicefs::mount(&self.launcher, host, &path, &log)?,
            Backend::Bindfs => Process::start(
                Command::new("bindfs").arg("-f").arg(self.launcher.path("data")).arg(&path),
                &log,
            )?,
            Backend::Local => bail!("a local directory has no second mount"),
        };
        wait_for(&format!("a mount on {}", path.display()), || Ok(is_mounted(&path)?))?;
        Ok(Mount { path, pid: process.id(), daemon: Daemon::Child(process) })
    }

    /// Mounts Plumeria with a detached daemon.
    fn start_daemon(&self, host: &Host, name: &str, options: &str) -> Result<()> {
        let mut mount = self.launcher.mount_command(self.launcher.path("data"), name);
        if !options.is_empty() {
            mount.args(["-o", options]);
        }
        run_checked(host.wrap(&mount).stdout(Stdio::null()))
    }

    fn program(&self) -> Result<&Path> {
        match &self.backend {
            Backend::Plumeria(program) => Ok(program),
            _ => bail!("only Plumeria has counters and snapshots"),
        }
    }

    /// Returns the output of `plumeria status --json`.
    fn status(&self) -> Result<serde_json::Value> {
        let _root = user::root()?;
        let output = self.network.clients()[0]
            .command(self.program()?)
            .args(["status", "--json"])
            .arg(self.launcher.path("data"))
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
        let _root = user::root();
        let result = match &mut self.daemon {
            Daemon::Plumeria(program) => {
                let umount = |flags: &[&str]| {
                    let mut umount = Command::new(&*program);
                    run_checked(
                        umount.arg("umount").args(flags).arg(&self.path).stdout(Stdio::null()),
                    )
                };
                umount(&[]).or_else(|_| umount(&["--force"]))
            }
            Daemon::Child(process) => detach(&self.path)
                .and_then(|()| process.wait_for_exit(EXIT_TIMEOUT))
                .map(drop)
                .map_err(Into::into),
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

    /// See [`Cluster::sync`].
    pub(crate) fn sync(&self) -> Result<()> {
        self.cluster.sync()
    }

    /// Syncs and drops the kernel's caches. A distributed file system also gets a fresh mount.
    pub(crate) fn cold(&self) -> Result<ColdDir> {
        run_checked(Command::new("sync").arg("-f").arg(self.dir()))?;
        let is_distributed = !matches!(self.cluster.backend, Backend::Bindfs | Backend::Local);
        let mount = is_distributed.then(|| self.cluster.mount("cold")).transpose()?;
        drop_kernel_caches()?;
        let dir = mount.as_ref().map_or_else(|| self.dir(), |mount| mount.path.join(&self.name));
        Ok(ColdDir { dir, mount })
    }

    /// Takes a snapshot, and returns the directory in it with cold caches. Only Plumeria has one.
    pub(crate) fn cold_snapshot(&self) -> Result<Option<ColdDir>> {
        let Backend::Plumeria(_) = &self.cluster.backend else { return Ok(None) };
        self.cluster.create_snapshot(&self.name)?;
        let mount = self.cold()?.mount.context("Plumeria has no mount")?;
        let dir = mount.path.join(".snapshots").join(&self.name).join(&self.name);
        Ok(Some(ColdDir { dir, mount: Some(mount) }))
    }
}

/// Syncs, and drops all that the kernel caches.
pub(crate) fn drop_kernel_caches() -> Result<()> {
    let _root = user::root()?;
    run_checked(&mut Command::new("sync"))?;
    fs::write("/proc/sys/vm/drop_caches", "3").context("drop the kernel caches (needs root)")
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

/// Runs a command and fails if it does.
pub(crate) fn run_checked(command: &mut Command) -> Result<()> {
    let status = command.status().with_context(|| format!("start {command:?}"))?;
    if !status.success() {
        bail!("{command:?} failed with {status}");
    }
    Ok(())
}
