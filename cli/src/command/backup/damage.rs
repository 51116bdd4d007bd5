//! Shows which files, or which bytes of a raw volume, a backup or a restored volume lacks.

use std::time::Duration;

use backup::Losses;
use backup_service::LossyRestore;
use client::failure::{Failure, Kind, Outcome};
use runtime::snapshots::Target;
use serde_json::{Value, json};
use world::World;

use crate::{
    args::volume::ClusterVolume,
    command::snapshot::find_client,
    exit,
    output::{Output, bytes, printable},
};

/// The most ranges of a raw volume that a command prints beside its other results.
const MAX_PRINTED_RANGES: usize = 100;

/// `subject` is what has the `losses`, and `state` what has become of their bytes.
pub(super) fn print_losses(subject: &str, state: &str, losses: &Losses, output: Output) {
    print_list(subject, state, losses, MAX_PRINTED_RANGES, output);
}

fn print_list(subject: &str, state: &str, losses: &Losses, max_ranges: usize, output: Output) {
    if losses.bytes == 0 {
        return;
    }
    output.line(&format!("{subject}: {} {state}", bytes(losses.bytes)));
    for path in &losses.files {
        output.line(&format!("  {}", printable(path)));
    }
    for (offset, length) in losses.ranges.iter().take(max_ranges) {
        output.line(&format!("  bytes {offset} to {}", offset.saturating_add(*length).max(1) - 1));
    }
    if losses.is_incomplete || losses.ranges.len() > max_ranges {
        output.line("  and more");
    } else if losses.files.is_empty() && losses.ranges.is_empty() {
        output.line("  none of that is in a file");
    }
    if losses.files.iter().any(|path| path.starts_with('#')) {
        output.line("`plumeria fsck --repair` puts what is left of those with # into /lost+found");
    }
}

pub(super) fn add_losses(object: &mut Value, losses: &Losses) {
    let range = |(offset, length): &(u64, u64)| json!({ "offset": offset, "length": length });
    object["damaged_bytes"] = losses.bytes.into();
    object["damaged_files"] = json!(losses.files);
    object["damaged_ranges"] = losses.ranges.iter().map(range).collect();
    object["has_more_damage"] = losses.is_incomplete.into();
}

/// `plumeria backup losses`.
pub(super) async fn show_last(
    world: &World,
    request: &ClusterVolume,
    timeout: Duration,
    output: Output,
) -> Outcome {
    let target = Target::open(world, find_client(request)?, timeout).await?;
    let volume = &target.connector.volume().name;
    let (id, losses) = match LossyRestore::read(&target.connector).await? {
        None => {
            output.line(&format!("volume {volume} has no restore with losses"));
            (None, Losses::default())
        }
        Some(LossyRestore { backup, losses: Some(losses), .. }) => {
            let subject = format!("the restore of backup {} into {volume}", printable(&backup));
            print_list(&subject, "became zeros", &losses, usize::MAX, output);
            (Some(backup), losses)
        }
        Some(LossyRestore { backup, .. }) => {
            let message = format!(
                "the restore of backup {} had losses, but has left no list: `plumeria backup verify \
                 --data` names the damaged files of that backup",
                printable(&backup)
            );
            return Err(Failure::new(Kind::Failed, message));
        }
    };
    let mut json = json!({ "id": id, "volume": volume });
    add_losses(&mut json, &losses);
    output.json(&json);
    Ok(())
}

/// With `--json`, the command's result has said it all.
pub(super) fn damage_found(message: &str, output: Output) -> Failure {
    if output.json { exit::reported(Kind::Damage) } else { Failure::new(Kind::Damage, message) }
}
