//! `plumeria disk set`.

use std::{path::Path, time::Duration};

use client::failure::{Failure, Kind, Outcome};
use serde_json::json;
use server::{
    FastHalf, half_bytes,
    node::setup::disks::{Disk, Disks},
};

use super::Context;
use crate::output;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

impl Context<'_> {
    /// Moves the index and the journals of `disk` to `fast`, or back to the disk.
    pub(super) async fn set(&self, disk: &Path, fast: Option<&Path>) -> Outcome {
        let server = self.block_server(disk)?;
        let Some((disks, disk)) = self.local(server) else {
            let message =
                format!("block server {server} is not on this node: run this on its machine");
            return Err(Failure::usage(message));
        };
        let before = disks.fast_half(&disk);
        disks.set_fast(&disk, fast).await?;
        let half = disks.fast_half(&disk);
        let wanted = half.configured.as_deref().map(|it| blockstore::half_in(it, server));
        let place = wanted.as_deref().unwrap_or(&disk.path);
        let shown = place.display();
        let (state, text) = if let Some(problem) = &half.problem {
            (
                "missing",
                format!(
                    "waits, because {problem}: mount it, or run `plumeria disk replace {server}`"
                ),
            )
        } else if !half.is_pending {
            ("moved", format!("has its index, journals and metadata in {shown}"))
        } else if !disks.is_running() {
            (
                "pending",
                format!(
                    "moves its index, journals and metadata to {shown} when `plumeria run` starts"
                ),
            )
        } else {
            if let Err(failure) = self.wait_for_move(&disks, &disk, &before, place).await {
                return Err(
                    failure.context(format!("block server {server} has not moved to {shown}"))
                );
            }
            disks.wait_until_up(server).await?;
            ("moved", format!("now has its index, journals and metadata in {shown}"))
        };
        self.output.json(&json!({ "server": server.0, "fast": wanted, "state": state }));
        let message = format!("block server {server} {text}");
        if half.problem.is_some() {
            return Err(Failure::new(
                Kind::Failed,
                format!("the setting is stored, but {message}"),
            ));
        }
        self.output.line(&message);
        Ok(())
    }

    /// Waits for as long as the copy in `to` keeps growing.
    async fn wait_for_move(
        &self,
        disks: &Disks<'_>,
        disk: &Disk,
        old: &FastHalf,
        to: &Path,
    ) -> Outcome {
        let total = half_bytes(old.path.as_deref().unwrap_or(&disk.path));
        let (bar, clock) = (output::bytes_bar(total, !self.output.json), &self.world.clock);
        let (mut copied, mut grown_at) = (0, clock.now());
        while disks.fast_half(disk).is_pending {
            if std::mem::replace(&mut copied, half_bytes(to)) != copied {
                grown_at = clock.now();
                bar.set_position(copied);
            } else if clock.now().since(grown_at) > self.timeout {
                let remedy = format!(
                    "remove the cause that `plumeria doctor` names, and restart `plumeria run`, which \
                     tries again. Only if the old SSD has failed, mount an empty one in its place and \
                     run `plumeria disk replace {}`",
                    disk.server
                );
                return Err(Failure::new(Kind::Failed, remedy));
            }
            clock.sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}
