//! `plumeria backup verify`: checks a repository, and names what is damaged.

use std::time::Duration;

use backup::{Backup, Checked, Repository, Verified};
use backup_service::{Chore, Found, Known, check, failure, losses_in};
use client::{failure::Outcome, format_time};
use serde_json::{Value, json};
use world::World;

use super::{
    damage::{add_losses, damage_found, print_losses},
    progress::meter,
    report::Report,
    repository::{describe, title},
};
use crate::{
    args::backup::Verify,
    output::{Output, bytes, count, printable},
};

pub(super) async fn run(
    world: &World,
    request: &Verify,
    timeout: Duration,
    output: Output,
) -> Outcome {
    let (cluster, volume) = (request.report.as_deref(), request.volume.as_deref());
    let report = Report { world, cluster, volume, place: &request.repository, timeout };
    let work = async |repository: &Repository, known| {
        verify(world, repository, request, known, output).await
    };
    match report.run(Chore::Verify, work, |found| *found).await? {
        Found { damaged: 0, .. } => Ok(()),
        Found { damaged, is_unmarked } => {
            let flag = if is_unmarked { " --full" } else { "" };
            let message = format!(
                "found damage in {}. Put good copies of the objects back, or run `plumeria backup \
                 create{flag}`, which sends again what the volume still has. `plumeria backup prune` \
                 replaces what is lost beside its spare, and with --remove ID gives up a backup that \
                 stays damaged",
                count(damaged, "backup")
            );
            Err(damage_found(&message, output))
        }
    }
}

/// Checks the repository, and prints the result.
async fn verify(
    world: &World,
    repository: &Repository,
    request: &Verify,
    known: Known,
    output: Output,
) -> Outcome<Found> {
    let mut only = None;
    if let Some(prefix) = &request.backup {
        only = Some(repository.list().await.and_then(|it| it.find_id(prefix)).map_err(failure)?);
    }
    let meter = meter(world, &request.rate, output);
    let verified = match request.data_every {
        _ if known.has_unmarked_damage => repository.verify(only, true, &meter).await,
        Some(period) => repository.verify_in_turns(period, &meter).await,
        None => repository.verify(only, request.data, &meter).await,
    };
    let verified = verified.map_err(failure)?;
    drop(meter);
    let (mut entries, mut damaged_backups) = (Vec::new(), verified.unreadable.len() as u64);
    damaged_backups += u64::from(verified.lacks_manifests);
    if let Some((volume, time)) = known.last_backup.filter(|_| damaged_backups == 0) {
        let mut summaries = verified.backups.iter().map(|it| &it.backup.summary);
        if !summaries.any(|it| it.volume.name == volume && it.snapshot.created >= time) {
            let time = format_time(time);
            tracing::warn!("the repository lacks the last backup of volume {volume}, from {time}");
            damaged_backups += 1;
        }
    }
    for (position, checked) in verified.backups.iter().enumerate() {
        let Checked { backup, damage, has_damaged_object, .. } = checked;
        let (volume, later) = (&backup.summary.volume, &verified.backups[position + 1..]);
        let is_newest = later.iter().all(|it| it.backup.summary.volume.identity != volume.identity);
        let losses = losses_in(repository, backup, damage).await?;
        let state = match damage.bytes > backup.summary.unreadable_bytes {
            true => "cannot be read",
            false => "could not be read from the volume",
        };
        print_losses(&title(backup), state, &losses, output);
        if *has_damaged_object && damage.bytes == 0 {
            output.line(&format!("{}: whole, but a part is now stored only once", title(backup)));
        }
        let mut findings = None;
        if request.fsck && is_newest && damage.bytes == 0 && volume.raw_bytes.is_none() {
            findings = Some(fsck(repository, backup, output).await?);
        }
        let is_sound = !has_damaged_object && findings.as_ref().is_none_or(Vec::is_empty);
        let is_intact = is_sound && damage.bytes == 0;
        // Nothing can complete a backup, so it raises no alarm once a later one exists.
        damaged_backups += u64::from(if is_newest { !is_intact } else { !is_sound });
        if output.json {
            let mut entry = describe(backup);
            add_losses(&mut entry, &losses);
            entry["intact"] = is_intact.into();
            entry["findings"] = json!(findings);
            entries.push(entry);
        }
    }
    // A lost `config` belongs to no backup.
    damaged_backups = damaged_backups.max((!verified.is_intact()).into());
    print_summary(&verified, &entries, damaged_backups == 0, request, output);
    Ok(Found { damaged: damaged_backups, is_unmarked: verified.has_unmarked_damage })
}

/// Prints and returns the damage of the file system in `backup`.
async fn fsck(repository: &Repository, backup: &Backup, output: Output) -> Outcome<Vec<String>> {
    let report = check::fsck(repository, backup).await?;
    let findings = report.findings.iter().filter(|finding| finding.is_damage());
    let mut findings: Vec<String> = findings.map(ToString::to_string).collect();
    let unlisted = report.damage.saturating_sub(findings.len() as u64);
    findings.extend((unlisted > 0).then(|| count(unlisted, "further damaged item")));
    if !findings.is_empty() {
        output.line(&format!("{}: the file system is damaged", title(backup)));
    }
    for finding in &findings {
        output.line(&format!("  {}", printable(finding)));
    }
    Ok(findings)
}

fn print_summary(
    verified: &Verified,
    entries: &[Value],
    is_intact: bool,
    request: &Verify,
    output: Output,
) {
    let Verified { backups, unreadable, damaged_objects, read_bytes, lacks_manifests, .. } =
        verified;
    output.json(&json!({
        "intact": is_intact,
        "backups": entries,
        "unreadable": unreadable.iter().map(ToString::to_string).collect::<Vec<_>>(),
        "damaged_objects": damaged_objects,
        "lacks_manifests": lacks_manifests,
        "read_bytes": read_bytes,
    }));
    if *lacks_manifests {
        output.line(
            "the repository has data, but no backup: its folder backups is lost, or the first backup \
             has not finished",
        );
    }
    for id in unreadable {
        output.line(&format!("backup {id}: its manifest is damaged"));
    }
    for name in damaged_objects {
        output.line(&format!("missing or damaged: {name}"));
    }
    if is_intact {
        let checked = count(backups.len() as u64, "backup");
        let read = bytes(*read_bytes);
        output.line(&match request {
            Verify { data: true, .. } => format!("no damage in {checked}; read {read}"),
            Verify { data_every: Some(_), .. } => {
                format!(
                    "nothing is missing from {checked}, and this run's share of {read} is intact"
                )
            }
            _ => format!("nothing is missing from {checked}; --data also reads the data"),
        });
    }
}
