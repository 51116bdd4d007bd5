//! Tells `plumeria umount` the result of the write-back that follows the unmount.
//!
//! A program can write and close between the command's sync and its unmount. The kernel passes no
//! error from the daemon to `umount(2)`, so the result goes through the control socket.

use std::time::Duration;

use client::failure::Failure;
use fuse::Mounted;
use futures_util::FutureExt as _;
use mount::Mount;
use world::World;

use super::{channel::Channel, message::Message, socket};

/// What became of the changes that a daemon had at the unmount.
pub enum Report {
    Saved,
    /// They may be lost, for this reason.
    Failed(String),
    /// Another daemon has taken the mount over, or this one has not answered in time.
    Unknown,
}

/// The command's side.
pub struct Watch(Channel);

impl Watch {
    /// Returns `None` if the daemon gives no report, as before release 0.4.
    #[world::internal::compile_once]
    pub async fn begin(world: &World, mounted: &Mounted, timeout: Duration) -> Option<Self> {
        let exchange = async {
            let daemon = socket::connect(world, mounted).await.ok()?;
            daemon.send(&Message::Watch).await.ok()?;
            let answer = daemon.receive().await.ok()?.message;
            (answer == Message::Watching).then_some(Self(daemon))
        };
        world.until(world.clock.now() + timeout, exchange).await.ok()?
    }

    /// Waits for the report.
    pub async fn report(self, world: &World, timeout: Duration) -> Report {
        let answer = async { self.0.receive().await.map(|frame| frame.message) };
        match world.until(world.clock.now() + timeout, answer).await {
            Ok(Ok(Message::Unmounted { loss })) => loss.map_or(Report::Saved, Report::Failed),
            Ok(Err(_)) => Report::Failed("the daemon has died".to_owned()),
            Ok(Ok(_)) | Err(_) => Report::Unknown,
        }
    }
}

/// The daemon's side. Each command comes with the number of lost sessions at its request.
#[derive(Default)]
pub(crate) struct Watchers(Vec<(Channel, u64)>);

impl Watchers {
    pub(crate) async fn add(&mut self, world: &World, mount: &Mount, command: Channel) {
        // A command sends nothing more, so its channel is readable only when it has gone.
        self.0.retain(|(earlier, _)| earlier.receive().now_or_never().is_none());
        let lost_sessions = mount.status().losses.sessions;
        command.notify(world, &Message::Watching).await;
        self.0.push((command, lost_sessions));
    }

    /// `failure` is the error that has left changes unsaved.
    pub(crate) async fn report(&mut self, world: &World, mount: &Mount, failure: Option<&Failure>) {
        for (command, lost_sessions) in std::mem::take(&mut self.0) {
            let has_lost_session = mount.status().losses.sessions > lost_sessions;
            let loss = failure
                .map(|failure| format!("{failure:#}"))
                .or_else(|| has_lost_session.then(|| "the mount has lost its session".to_owned()));
            command.notify(world, &Message::Unmounted { loss }).await;
        }
    }

    /// Says that no report will come, because another daemon serves the mount.
    pub(crate) async fn dismiss(&mut self, world: &World) {
        let refusal = Message::Refused { reason: "the daemon was replaced".to_owned() };
        for (command, _) in std::mem::take(&mut self.0) {
            command.notify(world, &refusal).await;
        }
    }
}
