//! `plumeria fsck`: checks the volume, and with `--repair` repairs it first.
//!
//! The check holds shared locks on everything it reads. So live mounts write back their changes,
//! dead mounts are recovered, and writers wait until the check of the metadata ends.

mod repair;

use std::{cell::Cell, sync::Arc, time::Duration};

use blockstore::VirtualDisk;
use fs::check::{Counts, Report};
use lockservice::Locks;
use world::World;

use self::repair::Repaired;
use super::snapshot::{Target, find_client};
use crate::{
    args::check::Fsck,
    failure::{Failure, Kind, OrFail as _, Outcome},
    output::{self, Output, count},
    role::{self, Embedded},
};

/// The result of reading all files.
struct Contents {
    bytes: u64,
    damaged_files: Vec<String>,
}

pub(crate) async fn run(world: &World, fsck: &Fsck, timeout: Duration, output: Output) -> Outcome {
    if fsck.repair {
        let repair = async |has_own_servers| {
            repair_and_check(world, fsck, (timeout, has_own_servers), output).await
        };
        return Embedded::run_unmounted(world, &fsck.target.cluster, repair).await;
    }
    let client = find_client(&fsck.target)?;
    let (report, contents) = match &fsck.snapshot {
        Some(name) => {
            let target = Target::open(world, client, timeout).await?;
            target.connector.volume().require_file_system()?;
            let check = async |snapshot: &_| {
                let disk = target.connector.open_snapshot_disk(snapshot).await?;
                let checked = check(&disk, None, fsck, output).await;
                checked.or_fail(Kind::Failed, || "cannot check the snapshot".into())
            };
            target.with_snapshot(name.as_deref(), "fsck", check).await?
        }
        None => {
            let check =
                async |disk: &_, locks: &dyn Locks| check(disk, Some(locks), fsck, output).await;
            role::read_volume(world, &client, ("fsck", timeout), check).await?
        }
    };
    print_report(&report, contents.as_ref(), None, output);
    verdict(&report, "nothing was repaired; `plumeria fsck --repair` repairs metadata")
}

async fn repair_and_check(
    world: &World,
    fsck: &Fsck,
    (timeout, has_own_servers): (Duration, bool),
    output: Output,
) -> Outcome {
    let client = find_client(&fsck.target)?;
    let Repaired { mut report, json } =
        repair::run(world, &client, (timeout, has_own_servers), output).await?;
    let mut contents = None;
    if fsck.data {
        let read = async |disk: &_, _: &dyn Locks| read_contents(disk, &mut report, output).await;
        contents = Some(role::read_volume(world, &client, ("fsck", timeout), read).await?);
    }
    print_report(&report, contents.as_ref(), Some(&json), output);
    verdict(&report, "the repair cannot fix that")
}

fn verdict(report: &Report, remedy: &str) -> Outcome {
    if report.is_clean() {
        return Ok(());
    }
    Err(Failure::new(
        Kind::Damage,
        format!("the check found {}; {remedy}", count(report.damage, "damaged item")),
    ))
}

async fn check(
    disk: &Arc<dyn VirtualDisk>,
    locks: Option<&dyn Locks>,
    fsck: &Fsck,
    output: Output,
) -> Result<(Report, Option<Contents>), fs::Error> {
    let mut report = fs::check::check(disk.clone(), locks).await?;
    if !fsck.data {
        return Ok((report, None));
    }
    let contents = read_contents(disk, &mut report, output).await?;
    Ok((report, Some(contents)))
}

/// Reads all files, and counts the unreadable ones as damage in `report`.
async fn read_contents(
    disk: &Arc<dyn VirtualDisk>,
    report: &mut Report,
    output: Output,
) -> Result<Contents, fs::Error> {
    let (bar, bytes) = (output::bytes_bar(report.counts.bytes, !output.json), Cell::new(0));
    let progress = |length| {
        bytes.set(bytes.get() + length);
        bar.inc(length);
    };
    let damaged_files = fs::salvage::find_unreadable_files(disk, progress).await?;
    report.damage += damaged_files.len() as u64;
    Ok(Contents { bytes: bytes.get(), damaged_files })
}

fn print_report(
    report: &Report,
    contents: Option<&Contents>,
    repair: Option<&serde_json::Value>,
    output: Output,
) {
    let Counts { files, directories, symlinks, others, orphans, entries, bytes, runs, .. } =
        report.counts;
    output.json(&serde_json::json!({
        "clean": report.is_clean(),
        "damage": report.damage,
        "notes": report.notes,
        "findings": report.findings.iter().map(ToString::to_string).collect::<Vec<_>>(),
        "files": files,
        "directories": directories,
        "symlinks": symlinks,
        "others": others,
        "orphans": orphans,
        "entries": entries,
        "bytes": bytes,
        "runs": runs,
        "read_bytes": contents.map(|contents| contents.bytes),
        "damaged_files": contents.map(|contents| &contents.damaged_files),
        "repair": repair,
    }));
    for finding in &report.findings {
        let severity = if finding.is_damage() { "damage" } else { "note" };
        output.line(&format!("{severity}: {finding}"));
    }
    for path in contents.iter().flat_map(|contents| &contents.damaged_files) {
        output
            .line(&format!("damage: no replica has an intact copy of {}", output::printable(path)));
    }
    let size = output::bytes(bytes);
    output.line(&format!(
        "{} ({size}), {}, {}, {}, {}, {}",
        count(files, "file"),
        count(directories, "directory"),
        count(symlinks, "symlink"),
        count(others, "special file"),
        count(entries, "directory entry"),
        count(orphans, "orphan"),
    ));
    output.line(&match contents {
        Some(contents) => {
            format!("checked the metadata, and read {}", output::bytes(contents.bytes))
        }
        None => "checked the metadata; the contents of files were not read".to_owned(),
    });
    if report.is_clean() {
        output.line("clean");
    }
}
