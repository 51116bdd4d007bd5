//! `plumeria fsck`: checks the volume, and with `--repair` repairs it first.
//!
//! The check holds shared locks on everything it reads. So live mounts write back their changes,
//! dead mounts are recovered, and writers wait until the check of the metadata ends.

use std::{cell::Cell, sync::Arc, time::Duration};

use blockstore::VirtualDisk;
use client::failure::{Failure, Kind, OrFail as _, Outcome};
use fs::{
    InodeNo,
    check::{Counts, Finding, Report},
};
use lockservice::Locks;
use server::{
    dev::embedded::Embedded,
    repair::{self, Repaired, Step},
    session::{reader, snapshots::Target},
};
use world::World;

use super::snapshot::find_client;
use crate::{
    args::check::Fsck,
    output::{self, Output, count},
};

/// The most abandoned orphans that are named.
const MAX_LISTED_ORPHANS: usize = 100;
/// The most damaged paths that the terminal shows. The JSON has all.
const MAX_LISTED_PATHS: usize = 100;

/// The results of all steps of a check.
struct Checked {
    report: Report,
    /// The files and directories whose metadata is damaged.
    damaged_paths: Vec<String>,
    /// The orphans that no mount has open or is freeing. Known only for a live volume.
    abandoned: Option<Vec<InodeNo>>,
    contents: Option<Contents>,
}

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
    let checked = match &fsck.snapshot {
        Some(name) => {
            let target = Target::open(world, client, timeout).await?;
            target.connector.volume().require_file_system()?;
            let check = async |snapshot: &_| {
                let disk = target.connector.open_snapshot_disk(snapshot).await?;
                let checked = check(world, &disk, None, fsck, output).await;
                checked.or_fail(Kind::Failed, || "cannot check the snapshot".into())
            };
            target.with_snapshot(name.as_deref(), "fsck", check).await?
        }
        None => {
            let check = async |disk: &_, locks: &dyn Locks| {
                check(world, disk, Some(locks), fsck, output).await
            };
            reader::read_volume(world, &client, "fsck", timeout, check).await?
        }
    };
    print_report(&checked, None, output);
    verdict(&checked.report, "nothing was repaired; `plumeria fsck --repair` repairs metadata")
}

async fn repair_and_check(
    world: &World,
    fsck: &Fsck,
    (timeout, has_own_servers): (Duration, bool),
    output: Output,
) -> Outcome {
    let client = find_client(&fsck.target)?;
    let Repaired { mut report, json, .. } =
        repair::run(world, &client, timeout, has_own_servers, &|step| print_step(step, output))
            .await?;
    let mut contents = None;
    if fsck.data {
        let read = async |disk: &_, _: &dyn Locks| read_contents(disk, &mut report, output).await;
        contents = Some(reader::read_volume(world, &client, "fsck", timeout, read).await?);
    }
    let checked = Checked { report, damaged_paths: Vec::new(), abandoned: None, contents };
    print_report(&checked, Some(&json), output);
    verdict(&checked.report, "the repair cannot fix that")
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
    world: &World,
    disk: &Arc<dyn VirtualDisk>,
    locks: Option<&dyn Locks>,
    fsck: &Fsck,
    output: Output,
) -> Result<Checked, fs::Error> {
    let mut report = fs::check::check(disk.clone(), locks).await?;
    let damaged_paths = fs::salvage::find_damaged_paths(disk, &report).await?;
    let abandoned = match locks {
        Some(_) if report.counts.orphans == 0 => Some(Vec::new()),
        Some(locks) => match fs::orphans::abandoned(world, &**disk, locks).await {
            // The report has the unreadable bitmap.
            Err(fs::Error::Disk(blockstore::Error::Damaged { .. })) => None,
            abandoned => Some(abandoned?),
        },
        None => None,
    };
    report.notes += abandoned.as_ref().map_or(0, Vec::len) as u64;
    let contents =
        if fsck.data { Some(read_contents(disk, &mut report, output).await?) } else { None };
    Ok(Checked { report, damaged_paths, abandoned, contents })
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

fn describe_abandoned(ino: InodeNo) -> String {
    format!("inode {ino} is deleted and not open on any mount, but its space is not freed yet")
}

fn print_report(checked: &Checked, repair: Option<&serde_json::Value>, output: Output) {
    let (report, contents) = (&checked.report, checked.contents.as_ref());
    let abandoned = checked.abandoned.iter().flatten().take(MAX_LISTED_ORPHANS);
    let abandoned = abandoned.copied().map(describe_abandoned);
    let findings = report.findings.iter().map(ToString::to_string).chain(abandoned.clone());
    let Counts { files, directories, symlinks, others, orphans, entries, bytes, runs, .. } =
        report.counts;
    output.json(&serde_json::json!({
        "clean": report.is_clean(),
        "damage": report.damage,
        "notes": report.notes,
        "findings": findings.collect::<Vec<_>>(),
        "damaged_paths": checked.damaged_paths,
        "files": files,
        "directories": directories,
        "symlinks": symlinks,
        "others": others,
        "orphans": orphans,
        "abandoned_orphans": checked.abandoned.as_ref().map(Vec::len),
        "entries": entries,
        "bytes": bytes,
        "runs": runs,
        "read_bytes": contents.map(|contents| contents.bytes),
        "damaged_files": contents.map(|contents| &contents.damaged_files),
        "repair": repair,
    }));
    // A check under locks has made the mounts write back, so their journals say nothing to the user.
    let is_shown =
        |it: &&Finding| checked.abandoned.is_none() || !matches!(it, Finding::LogInUse { .. });
    for finding in report.findings.iter().filter(is_shown) {
        let severity = if finding.is_damage() { "damage" } else { "note" };
        output.line(&format!("{severity}: {finding}"));
    }
    for path in checked.damaged_paths.iter().take(MAX_LISTED_PATHS) {
        output.line(&format!("damaged: {}", output::printable(path)));
    }
    if let Some(more @ 1..) = checked.damaged_paths.len().checked_sub(MAX_LISTED_PATHS) {
        output.line(&format!("and {more} more; --json lists all"));
    }
    for note in abandoned {
        output.line(&format!("note: {note}"));
    }
    if let Some(all) = checked.abandoned.as_ref().filter(|all| !all.is_empty()) {
        output.line(&format!(
            "the leading coordinator frees such files within a minute ({} in all); if they stay, \
             see its log",
            all.len()
        ));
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

fn print_step(step: Step<'_>, output: Output) {
    output.line(&match step {
        Step::AwaitingLeases(lease) => format!("waiting for the leases of killed clients ({})", output::seconds(lease)),
        Step::FoundNothing => "nothing to repair".to_owned(),
        Step::Found(finding) => format!("found: {finding}"),
        Step::TookSnapshot(volume, name) => {
            let flag = if volume.is_main() { String::new() } else { format!(" --volume {}", volume.name) };
            format!(
                "took snapshot {name}; `plumeria snapshot revert CLUSTER {name}{flag}` undoes the repair"
            )
        }
        Step::Applied(action, path) => {
            let suffix = path.map(|path| format!(" ({})", output::printable(path)));
            format!("repair: {action}{}", suffix.unwrap_or_default())
        }
        _ => return,
    });
}
