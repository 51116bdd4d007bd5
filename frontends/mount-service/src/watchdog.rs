//! The daemon's side of the watchdog: starts the process, sends it heartbeats, and restarts it if
//! it is killed. `fuse::watchdog` implements the other side.

use std::{
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::{Child, Stdio},
    sync::Arc,
    time::Duration,
};

use fuse::watchdog::{HeartbeatSender, clock};
use lockservice::{Clerk, Locks as _};
use runtime::launch;
use world::{Task, World, background};

/// Stands for the lease of a mount that has none: how long its daemon may be frozen.
const LEASE_WITHOUT_SESSION: Duration = Duration::from_secs(30);

/// Keeps a watchdog running for the kernel connection `connection` until the task is aborted. With
/// `config`, a client configuration file, it reports a crash of this process to that cluster.
pub(crate) fn spawn(
    world: &World,
    clerk: Arc<Clerk>,
    connection: u32,
    config: Option<PathBuf>,
) -> Task {
    background::spawn(world, "watchdog", supervise(world.clone(), Some(clerk), connection, config))
}

/// Keeps a watchdog running for the mount of a snapshot or a backup, until the task is aborted.
pub fn spawn_without_lease(world: &World, connection: u32) -> Task {
    background::spawn(world, "watchdog", supervise(world.clone(), None, connection, None))
}

async fn supervise(
    world: World,
    clerk: Option<Arc<Clerk>>,
    connection: u32,
    config: Option<PathBuf>,
) {
    loop {
        let process = match start_process(connection, config.as_deref()) {
            Ok(process) => process,
            Err(error) => {
                return tracing::warn!(%error, "cannot start the watchdog; the mount runs without one");
            }
        };
        send_heartbeats(&world, clerk.as_deref(), &process.heartbeats).await;
        if !process.was_killed() {
            // The watchdog has logged why it exited, and a new one would exit for the same reason.
            return tracing::warn!(connection, "the watchdog exited; the mount runs without one");
        }
        tracing::warn!(connection, "the watchdog was killed; restarting it");
    }
}

/// Sends heartbeats until the watchdog closes its pipe.
async fn send_heartbeats(world: &World, clerk: Option<&Clerk>, sender: &HeartbeatSender) {
    while sender.send(heartbeat_deadline(world, clerk)).is_ok() {
        world.clock.sleep(clerk.map_or(LEASE_WITHOUT_SESSION, Clerk::lease) / 10).await;
    }
}

/// The time by which the next heartbeat must arrive: half a lease after the kernel's caches expire.
/// A live daemon uses that time to invalidate those caches, and then goes on sending heartbeats.
fn heartbeat_deadline(world: &World, clerk: Option<&Clerk>) -> Duration {
    let now = clock();
    let Some(clerk) = clerk else { return now + LEASE_WITHOUT_SESSION };
    now + clerk.valid_until().since(world.clock.now()) + clerk.lease() / 2
}

/// A watchdog process. Dropping this kills the process.
struct WatchdogProcess {
    heartbeats: HeartbeatSender,
    child: Child,
}

/// Starts a watchdog for the kernel connection `connection`. It shares this process's log.
fn start_process(connection: u32, config: Option<&Path>) -> std::io::Result<WatchdogProcess> {
    let mut child = launch::own_command()?
        .args(["watchdog", &connection.to_string()])
        .args(config)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        // A signal from the daemon's terminal must not kill the watchdog first.
        .process_group(0)
        .spawn()?;
    let pipe = child.stdin.take().ok_or(std::io::ErrorKind::BrokenPipe)?;
    Ok(WatchdogProcess { heartbeats: HeartbeatSender::new(pipe.into())?, child })
}

impl WatchdogProcess {
    /// Whether a signal killed the process. If it exited by itself, a restart would not help.
    fn was_killed(mut self) -> bool {
        self.child.wait().is_ok_and(|status| status.code().is_none())
    }
}

impl Drop for WatchdogProcess {
    fn drop(&mut self) {
        // While the daemon lives the watchdog only reads heartbeats, so killing it is safe.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
