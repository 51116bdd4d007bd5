//! The daemon's side of the watchdog: starts the process, sends it heartbeats, and restarts it if
//! it is killed. `fuse::watchdog` implements the other side.

use std::{path::PathBuf, sync::Arc, time::Duration};

use fuse::watchdog::{HeartbeatSender, clock};
use lockservice::{Clerk, Locks as _};
use world::{Task, World};

use crate::process::launch;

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
    world.spawn("watchdog", supervise(world.clone(), Some(clerk), connection, config))
}

/// As [`spawn`], for the mount of a snapshot.
pub(crate) fn spawn_without_lease(world: &World, connection: u32) -> Task {
    world.spawn("watchdog", supervise(world.clone(), None, connection, None))
}

async fn supervise(
    world: World,
    clerk: Option<Arc<Clerk>>,
    connection: u32,
    config: Option<PathBuf>,
) {
    loop {
        let process = match launch::watchdog(connection, config.as_deref()) {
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
