//! `plumeria backup verify`: checks a repository, and names what is damaged.

use std::time::Duration;

use backup::{Backup, Checked, Repository, Verified};
use client::failure::Outcome;
use serde_json::{Value, json};
use server::backups::{check, failure};
use world::World;

use super::{
    damage::{Damaged, damage_found},
    progress::meter,
    repository::{describe, open, title},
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
    let repository = open(world, &request.repository, timeout).await?;
    let mut only = None;
    if let Some(prefix) = &request.backup {
        only = Some(repository.list().await.and_then(|it| it.find_id(prefix)).map_err(failure)?);
    }
    let meter = meter(world, &request.rate, output);
    let verified = repository.verify(only, request.data, &meter).await.map_err(failure)?;
    drop(meter);
    let (mut entries, mut damaged_backups) = (Vec::new(), verified.unreadable.len() as u64);
    for (position, Checked { backup, damage, .. }) in verified.backups.iter().enumerate() {
        let (volume, later) = (&backup.summary.volume, &verified.backups[position + 1..]);
        let is_newest = later.iter().all(|it| it.backup.summary.volume.identity != volume.identity);
        let damaged = Damaged::trace(&repository, backup, damage).await?;
        damaged.print(output);
        let mut findings = None;
        if request.fsck && is_newest && damage.bytes == 0 && volume.raw_bytes.is_none() {
            findings = Some(fsck(&repository, backup, output).await?);
        }
        let is_intact = damage.bytes == 0 && findings.as_ref().is_none_or(Vec::is_empty);
        damaged_backups += u64::from(!is_intact);
        if output.json {
            let mut entry = describe(backup);
            damaged.add_to(&mut entry);
            entry["intact"] = is_intact.into();
            entry["findings"] = json!(findings);
            entries.push(entry);
        }
    }
    print_summary(&verified, &entries, damaged_backups == 0, request.data, output);
    if damaged_backups == 0 {
        return Ok(());
    }
    let message = format!(
        "found damage in {}. Later backups may share it: put good copies of the objects back, or \
         run `plumeria backup create --full`",
        count(damaged_backups, "backup")
    );
    Err(damage_found(&message, output))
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
    has_read_data: bool,
    output: Output,
) {
    let Verified { backups, unreadable, damaged_objects, read_bytes, .. } = verified;
    output.json(&json!({
        "intact": is_intact,
        "backups": entries,
        "unreadable": unreadable.iter().map(ToString::to_string).collect::<Vec<_>>(),
        "damaged_objects": damaged_objects,
        "read_bytes": read_bytes,
    }));
    for id in unreadable {
        output.line(&format!("backup {id}: its manifest is damaged"));
    }
    for name in damaged_objects {
        output.line(&format!("missing or damaged: {name}"));
    }
    if is_intact {
        let checked = count(backups.len() as u64, "backup");
        output.line(&match has_read_data {
            true => format!("no damage in {checked}; read {}", bytes(*read_bytes)),
            false => format!("nothing is missing from {checked}; --data also reads the data"),
        });
    }
}
