//! `plumeria fsck`: checks the volume, and with `--repair` repairs it first.
//!
//! The check holds shared locks on everything it reads. So live mounts write back their changes,
//! dead mounts are recovered, and writers wait until the check of the metadata ends.

mod repair;

use std::{cell::Cell, sync::Arc, time::Duration};

use blockstore::VirtualDisk;
use fs::check::{Counts, Report};
use world::World;

use crate::{
    args::check::Fsck,
    config::Client,
    failure::{Failure, Kind, Outcome},
    output::{self, Output, count},
    role::{self, Embedded},
};

/// The result of reading all files.
struct Contents {
    bytes: u64,
    damaged_files: Vec<String>,
}

pub(crate) async fn run(world: &World, fsck: &Fsck, timeout: Duration, output: Output) -> Outcome {
    if !fsck.repair {
        return check(world, fsck, None, timeout, output).await;
    }
    Embedded::run_unmounted(world, &fsck.cluster, async |has_own_servers| {
        let client = Client::find(&fsck.cluster)?;
        let repaired = repair::run(world, &client, (timeout, has_own_servers), output).await?;
        check(world, fsck, Some(repaired), timeout, output).await
    })
    .await
}

async fn check(
    world: &World,
    fsck: &Fsck,
    repaired: Option<repair::Repaired>,
    timeout: Duration,
    output: Output,
) -> Outcome {
    let client = Client::find(&fsck.cluster)?;
    let (mut report, contents) = match &repaired {
        Some(repaired) if !fsck.data => (repaired.report.clone(), None),
        _ => {
            let check =
                role::read_volume(world, &client, ("fsck", timeout), async |disk, locks| {
                    let report = match &repaired {
                        Some(repaired) => repaired.report.clone(),
                        None => fs::check::check(disk.clone(), Some(locks)).await?,
                    };
                    let read = read_contents(disk, report.counts.bytes, output);
                    let contents = if fsck.data { Some(read.await?) } else { None };
                    Ok((report, contents))
                });
            check.await?
        }
    };
    let remedy = match (report.is_clean(), fsck.repair) {
        (true, _) => "replace the files from a backup",
        (false, true) => "the repair could not fix that",
        (false, false) => "nothing was repaired; see `plumeria fsck --repair`",
    };
    report.damage += contents.as_ref().map_or(0, |contents| contents.damaged_files.len() as u64);
    print_report(&report, contents.as_ref(), repaired.map(|repaired| repaired.json), output);
    if report.is_clean() {
        return Ok(());
    }
    Err(Failure::new(
        Kind::Damage,
        format!("the check found {}; {remedy}", count(report.damage, "damaged item")),
    ))
}

async fn read_contents(
    disk: &Arc<dyn VirtualDisk>,
    total_bytes: u64,
    output: Output,
) -> Result<Contents, fs::Error> {
    let (bar, bytes) = (output::bytes_bar(total_bytes, !output.json), Cell::new(0));
    let progress = |length| {
        bytes.set(bytes.get() + length);
        bar.inc(length);
    };
    let damaged_files = fs::salvage::find_unreadable_files(disk, progress).await?;
    Ok(Contents { bytes: bytes.get(), damaged_files })
}

fn print_report(
    report: &Report,
    contents: Option<&Contents>,
    repair: Option<serde_json::Value>,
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
