//! `plumeria reload`: replaces a mount's daemon under running programs.

use std::time::Duration;

use client::failure::Outcome;
use mount_service::reload::{self, Reloaded};
use world::World;

use crate::{args::Reload, output::Output};

pub(crate) async fn run(
    world: &World,
    request: &Reload,
    timeout: Duration,
    output: Output,
) -> Outcome {
    let Reloaded { pid, version, old_pid, old_version, pause, .. } =
        reload::reload(world, &request.mountpoint, timeout).await?;
    let shown = request.mountpoint.to_string_lossy();
    output.line(&format!(
        "reloaded {shown}: process {pid} ({version}) replaced process {old_pid} ({old_version}); \
         calls waited for at most {} ms",
        pause.as_micros().div_ceil(1000)
    ));
    output.json(&serde_json::json!({
        "reloaded": shown,
        "pid": pid,
        "version": version,
        "old_pid": old_pid,
        "old_version": old_version,
        "pause_seconds": pause.as_secs_f64(),
    }));
    Ok(())
}
