//! Asks a mount's daemon to replace itself, and supervises the daemons that follow.

use std::{os::fd::AsFd as _, path::Path, time::Duration};

use client::failure::{Failure, Kind, OrFail as _, Outcome};
use runtime::signals::Shutdown;
use rustix::process::{WaitOptions, wait};
use tokio::signal::unix::{SignalKind, signal};
use world::World;

use super::{
    handover::{channel::Channel, message::Message, socket, supervision},
    mountpoint,
};

/// How much longer than its timeout the daemon may take to answer. The switch, once begun, ends
/// within a lease.
const ANSWER_MARGIN: Duration = Duration::from_secs(60);

/// A completed reload.
#[derive(Clone, Debug)]
pub struct Reloaded {
    /// The process id of the new daemon, in its own PID namespace.
    pub pid: u32,
    /// The release of the new daemon.
    pub version: String,
    /// The process id of the old daemon.
    pub old_pid: u32,
    /// The release of the old daemon.
    pub old_version: String,
    /// The longest time for which calls waited.
    pub pause: Duration,
}

/// Makes the daemon of `path` start the installed program, and hand the mount to it. The daemon gives
/// up after `timeout`, and goes on serving.
#[world::compile_once]
pub async fn reload(world: &World, path: &Path, timeout: Duration) -> Outcome<Reloaded> {
    let shown = path.display();
    let Some(mounted) = mountpoint::plumeria_mount(path)? else {
        return Err(Failure::usage(format!("{shown} is not a Plumeria mount point")));
    };
    let reloaded =
        async { request(world, &socket::connect(world, &mounted).await?, timeout).await };
    reloaded.await.map_err(|failure| failure.context(format!("cannot reload {shown}")))
}

async fn request(world: &World, daemon: &Channel, timeout: Duration) -> Outcome<Reloaded> {
    let exchange = async {
        daemon.send(&Message::Reload { timeout }).await?;
        daemon.receive().await
    };
    let deadline = world.clock.now() + timeout.saturating_add(ANSWER_MARGIN);
    let answer = world.until(deadline, exchange).await;
    let answer = answer.or_fail(Kind::Unreachable, || "its daemon does not answer".into())?;
    let gone = || "its daemon has exited or was replaced meanwhile; see its log".to_owned();
    match answer.or_fail(Kind::Failed, gone)?.message {
        Message::Reloaded { pid, version, old_pid, old_version, pause } => {
            // The old daemon closes the connection when it has ended its session.
            let _ = world.until(world.clock.now() + timeout, daemon.receive()).await;
            Ok(Reloaded { pid, version, old_pid, old_version, pause })
        }
        Message::Refused { reason } => Err(Failure::new(Kind::Failed, reason)),
        _ => Err(Failure::new(Kind::Failed, "its daemon has sent an unexpected message")),
    }
}

/// What the process of a foreground mount runs after a reload. Standard input is the socket to the
/// daemons. Standard output is the connection of `plumeria reload`, which waits for it to be closed.
#[world::compile_once]
pub async fn supervise(world: &World) -> Outcome {
    let cannot = || "cannot supervise the mount".to_owned();
    let link = std::io::stdin().as_fd().try_clone_to_owned().and_then(Channel::from_descriptor);
    let (link, mut shutdown) = (link.or_fail(Kind::Failed, cannot)?, Shutdown::listen()?);
    let mut exits = signal(SignalKind::child()).or_fail(Kind::Failed, cannot)?;
    // Process 1 of a container also inherits all orphans.
    world.spawn("reaper", async move {
        loop {
            while let Ok(Some(_)) = wait(WaitOptions::NOHANG) {}
            exits.recv().await;
        }
    });
    let null = std::fs::File::options().write(true).open("/dev/null");
    null.and_then(|null| Ok(rustix::stdio::dup2_stdout(null)?)).or_fail(Kind::Failed, cannot)?;
    supervision::supervise(&link, &mut shutdown).await
}
