//! Tells `plumeria umount` the result of the write-back that follows the unmount.
//!
//! A program can write and close between the command's sync and its unmount. The kernel passes no
//! error from the daemon to `umount(2)`, so the result goes through the control socket.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use client::failure::Failure;
use fuse::Mounted;
use mount::Mount;
use runtime::control;
use world::{Task, World};

use super::{channel::Channel, message::Message, socket};

/// What became of the changes that a daemon had at the unmount.
pub enum Report {
    Saved,
    /// They may be lost, for this reason.
    Failed(String),
    /// Another daemon may have taken the mount over.
    Unknown,
}

/// The command's side.
pub struct Watch(Channel);

impl Watch {
    /// Returns `None` if the daemon gives no report, as before release 0.4.
    #[world::compile_once]
    pub async fn begin(world: &World, mounted: &Mounted, timeout: Duration) -> Option<Self> {
        let exchange = async {
            let daemon = socket::connect(world, mounted).await.ok()?;
            daemon.send(&Message::Watch).await.ok()?;
            let answer = daemon.receive().await.ok()?.message;
            (answer == Message::Watching).then_some(Self(daemon))
        };
        world.until(world.clock.now() + timeout, exchange).await.ok()?
    }

    /// Asks for the report. Call this after the unmount.
    pub async fn report(self, world: &World, timeout: Duration) -> Report {
        self.0.notify(world, &Message::WriteBack).await;
        let answer = async { self.0.receive().await.map(|frame| frame.message) };
        match world.until(world.clock.now() + timeout, answer).await {
            Ok(Ok(Message::Unmounted { loss })) => loss.map_or(Report::Saved, Report::Failed),
            Ok(Ok(_)) => Report::Unknown,
            Ok(Err(_)) => Report::Failed("the daemon has died".to_owned()),
            Err(_) => Report::Failed("write-back has not finished within --timeout".to_owned()),
        }
    }
}

/// A command that waits for its report.
struct Watcher {
    command: Channel,
    has_loss: Box<dyn Fn() -> bool + Send + Sync>,
}

impl Watcher {
    async fn report(&self, world: &World, error: Option<String>) {
        let lost_session = (self.has_loss)().then(|| "the mount has lost its session".to_owned());
        self.command.notify(world, &Message::Unmounted { loss: lost_session.or(error) }).await;
    }
}

/// The daemon's side. A task owns each watcher, until it has answered or the command has gone.
#[derive(Default)]
pub(crate) struct Watchers(Vec<(Weak<Watcher>, Task)>);

impl Watchers {
    pub(crate) async fn add(&mut self, world: &World, mount: &Mount, command: Channel) {
        self.0.retain(|(watcher, _)| watcher.strong_count() > 0);
        let has_loss = Box::new(mount.loss_check());
        // The command may abort the connection next.
        mount.collect_mapped_pages().await;
        let watcher = Arc::new(Watcher { command, has_loss });
        let task = world.spawn("write-back for umount", {
            let (world, watcher) = (world.clone(), Arc::clone(&watcher));
            let write_back = mount.write_back();
            async move {
                if watcher.command.receive().await.is_ok_and(|it| it.message == Message::WriteBack)
                {
                    let error = write_back.await.err().map(control::Error::WriteBack);
                    watcher.report(&world, error.map(|error| error.to_string())).await;
                }
            }
        });
        self.0.push((Arc::downgrade(&watcher), task));
        watcher.command.notify(world, &Message::Watching).await;
    }

    /// Ends the tasks, so that the caller answers instead.
    pub(crate) fn take(&mut self) -> Unanswered {
        let take =
            |(watcher, task): (Weak<Watcher>, Task)| watcher.upgrade().inspect(|_| task.abort());
        Unanswered(self.0.drain(..).filter_map(take).collect())
    }
}

/// The commands that still wait when the daemon stops or begins a handover.
pub(crate) struct Unanswered(Vec<Arc<Watcher>>);

impl Unanswered {
    /// `failure` is the error that has left changes unsaved.
    pub(crate) async fn report(self, world: &World, failure: Option<&Failure>) {
        for watcher in self.0 {
            watcher.report(world, failure.map(|failure| format!("{failure:#}"))).await;
        }
    }

    /// Says that no report will come, because another daemon may receive the last writes.
    pub(crate) async fn dismiss(self, world: &World) {
        let refusal = Message::Refused { reason: "the daemon is being replaced".to_owned() };
        for watcher in self.0 {
            watcher.command.notify(world, &refusal).await;
        }
    }
}
