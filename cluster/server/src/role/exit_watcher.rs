//! A block server's companion process, which tells the coordinators when the server has died.
//!
//! The server writes each of its incarnations to a pipe. The end of that pipe proves that the process
//! is gone, so its chains need not wait for its lease. A server that stops cleanly kills the watcher.

use std::{
    io::{self, BufRead as _, Write as _},
    mem::ManuallyDrop,
    path::Path,
    process::{Child, Stdio},
    time::Duration,
};

use blockstore::ids::{Incarnation, ServerId};
use client::{coordinators::members_file::stored_in, failure::Outcome, remote::Remote};
use runtime::{launch, signals::Shutdown};
use world::World;

use crate::role::disk;

/// How often the server checks whether it has a new incarnation.
const UPDATE_INTERVAL: Duration = Duration::from_secs(1);

/// The server's handle of its watcher. The pipe stays open until the process exits, even if a
/// panic drops the handle while the server still serves.
pub(crate) struct ExitWatcher(Option<ManuallyDrop<Child>>);

impl ExitWatcher {
    /// Starts the watcher of the server with the configuration file `config`.
    pub(crate) fn start(config: &Path) -> Self {
        let spawn = || {
            let mut command = launch::own_command()?;
            command
                .args(["exit-watcher", "--config"])
                .arg(std::path::absolute(config)?)
                .current_dir("/");
            command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()
        };
        let failed = |error: &io::Error| {
            tracing::warn!(%error, "cannot start the exit watcher; after a crash, chains wait for the lease");
        };
        Self(spawn().inspect_err(failed).ok().map(ManuallyDrop::new))
    }

    /// Keeps the watcher informed of the server's `incarnation`. Never returns.
    pub(crate) async fn follow(&mut self, world: &World, incarnation: impl Fn() -> Incarnation) {
        let mut sent = Incarnation(0);
        loop {
            if let Some(pipe) = self.0.as_mut().and_then(|child| child.stdin.as_mut())
                && sent != incarnation()
            {
                sent = incarnation();
                // Without a watcher, the lease still ends.
                let _ = pipe.write_all(format!("{}\n", sent.0).as_bytes());
            }
            world.clock.sleep(UPDATE_INTERVAL).await;
        }
    }

    /// Ends the watcher without a report.
    pub(crate) fn dismiss(self) {
        if let Some(mut child) = self.0 {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// `plumeria exit-watcher`: waits for the end of standard input, and reports the last incarnation.
pub async fn run(world: &World, config: &Path) -> Outcome {
    let (config, _) = disk::load_block(world, config)?;
    // A signal to the server's process group must not end the watcher first.
    let _signals = Shutdown::listen()?;
    let last =
        world.blocking(|| io::stdin().lock().lines().try_fold(None, |_, line| line.map(Some)));
    let Some(incarnation) = last.await.ok().flatten().and_then(|line| line.parse().ok()) else {
        return Ok(());
    };
    let client = stored_in(&config.client, &config.dir);
    let link = Remote::new(world, &client, wire::Role::Block, config.node)?.link(world);
    blockstore::server::report_exit(
        world,
        &*link,
        (ServerId(config.node), Incarnation(incarnation)),
    )
    .await;
    Ok(())
}
