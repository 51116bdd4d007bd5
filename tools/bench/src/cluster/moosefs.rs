//! MooseFS with three copies: a master, three chunk servers and mounts, as processes.
//!
//! Settings are the defaults, except that all processes run at the same priority as Plumeria's.

use std::{
    fs,
    net::TcpStream,
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

use anyhow::{Context as _, Result, ensure};
use launcher::{Launcher, Process};

use crate::network::{Host, Network, wait_for};

const PROGRAMS: [&str; 3] = ["mfsmaster", "mfschunkserver", "mfsmount"];
/// The port on which the master serves mounts.
const CLIENT_PORT: u16 = 9421;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const COPIES: usize = 3;

/// Fails with the remedy if MooseFS cannot run on this machine.
pub(crate) fn check_available() -> Result<()> {
    ensure!(rustix::process::geteuid().is_root(), "its network namespace needs root");
    for program in PROGRAMS {
        let found = Command::new(program).arg("-h").output();
        found.ok().with_context(|| format!("{program} is missing; `make bench` installs it"))?;
    }
    Ok(())
}

/// The installed version, such as `3.0.117`.
pub(crate) fn version() -> Option<String> {
    let output = Command::new("mfsmaster").arg("-v").output().ok()?;
    let text = String::from_utf8_lossy(&output.stdout);
    let word = text.split_whitespace().find(|word| word.contains('.'))?;
    Some(word.split('-').next()?.to_owned())
}

/// Starts the master on the first server host, and a chunk server on each.
pub(super) fn start(launcher: &mut Launcher, network: &Network) -> Result<()> {
    let data = launcher.path("data");
    let [master, ..] = network.servers();
    let dir = data.join("master");
    fs::create_dir_all(&dir)?;
    // The master refuses to start without a metadata file; this content stands for an empty one.
    fs::write(dir.join("metadata.mfs"), "MFSM NEW")?;
    let exports = dir.join("exports.cfg");
    fs::write(&exports, "* / rw,maproot=0\n")?;
    let settings = format!("EXPORTS_FILENAME = {}\n", exports.display());
    launcher.start("master", &mut server_command(&master, "mfsmaster", &dir, &settings)?)?;
    wait_for("the MooseFS master", || {
        let address = (master.address, CLIENT_PORT).into();
        master.enter(|| Ok(TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).is_ok()))
    })?;
    for (number, host) in network.servers().iter().enumerate() {
        let name = format!("chunkserver-{number}");
        let dir = data.join(&name);
        let (chunks, disks) = (dir.join("chunks"), dir.join("disks.cfg"));
        fs::create_dir_all(&chunks)?;
        fs::write(&disks, format!("{}\n", chunks.display()))?;
        let settings = format!(
            "HDD_CONF_FILENAME = {}\nMASTER_HOST = {}\nBIND_HOST = {own}\nCSSERV_LISTEN_HOST = {own}\n",
            disks.display(),
            master.address,
            own = host.address,
        );
        launcher.start(&name, &mut server_command(host, "mfschunkserver", &dir, &settings)?)?;
    }
    Ok(())
}

/// Writes the configuration of a server, and returns the command that runs it.
fn server_command(host: &Host, program: &str, dir: &Path, settings: &str) -> Result<Command> {
    let config = dir.join("server.cfg");
    let shared = "WORKING_USER = root\nWORKING_GROUP = root\nNICE_LEVEL = 0";
    fs::write(&config, format!("{shared}\nDATA_PATH = {}\n{settings}", dir.display()))?;
    let mut command = host.command(program);
    command.arg("-f").arg("-c").arg(config);
    Ok(command)
}

/// Starts a mount's daemon on `host`. The mount appears shortly afterwards.
pub(super) fn mount(host: &Host, network: &Network, path: &Path, log: &Path) -> Result<Process> {
    let master = network.servers()[0].address;
    let mut command = host.command("mfsmount");
    command.arg(path).args(["-f", "-o", &format!("mfsmaster={master},mfsnice=0")]);
    Ok(Process::start(&mut command, log)?)
}

/// Sets three copies for new files, and waits until a new file really gets them.
pub(super) fn require_three_copies(host: &Host, mounted: &Path) -> Result<()> {
    let mut set_goal = host.command("mfssetgoal");
    let status = set_goal.arg(COPIES.to_string()).arg(mounted).stdout(Stdio::null()).status()?;
    ensure!(status.success(), "mfssetgoal failed with {status}");
    let probe = mounted.join("probe");
    wait_for("three copies of a file in MooseFS", || {
        // A write without any chunk server would be retried only after seconds.
        if rustix::fs::statvfs(mounted)?.f_blocks == 0 {
            return Ok(false);
        }
        fs::write(&probe, "probe")?;
        let report = host.command("mfsfileinfo").arg(&probe).output()?;
        fs::remove_file(&probe)?;
        Ok(String::from_utf8_lossy(&report.stdout).matches("status:VALID").count() == COPIES)
    })
}
