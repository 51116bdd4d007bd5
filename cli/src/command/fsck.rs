//! `plumeria fsck`: checks the volume, and with `--repair` repairs it first.

use std::time::Duration;

use backup_service::LossyRestore;
use client::failure::{Failure, Kind, Outcome};
use fs::{
    InodeNo,
    check::{Counts, Finding, Report},
};
use runtime::snapshots::Target;
use server::{
    Check, Checked,
    dev::embedded::Embedded,
    repair::{self, Repaired, Step},
};
use world::World;
use world::shell::quoted;

use super::snapshot::find_client;
use crate::{
    args::check::Fsck,
    output::{self, Output, count},
};

/// The most abandoned orphans that are named.
const MAX_LISTED_ORPHANS: usize = 100;
/// The most damaged paths that the terminal shows. The JSON has all.
const MAX_LISTED_PATHS: usize = 100;

pub(crate) async fn run(world: &World, fsck: &Fsck, timeout: Duration, output: Output) -> Outcome {
    if fsck.repair {
        let repair = async |has_own_servers| {
            repair_and_check(world, fsck, (timeout, has_own_servers), output).await
        };
        return Embedded::run_unmounted(world, &fsck.target.cluster, repair).await;
    }
    let client = find_client(&fsck.target)?;
    let progress = |total| show_progress(total, output);
    let check = Check { world, client, timeout, read_files: fsck.data.then_some(&progress) };
    let checked = match &fsck.snapshot {
        Some(name) => check.snapshot(name.as_deref()).await?,
        None => check.volume(&suggest_snapshot).await?,
    };
    print_report(&checked, None, output);
    note_lossy_restore(world, fsck, timeout).await;
    verdict(&checked.report, "nothing was repaired; `plumeria fsck --repair` repairs metadata")
}

async fn repair_and_check(
    world: &World,
    fsck: &Fsck,
    (timeout, has_own_servers): (Duration, bool),
    output: Output,
) -> Outcome {
    let client = find_client(&fsck.target)?;
    let Repaired { report, json, .. } =
        repair::run(world, &client, timeout, has_own_servers, &|step| print_step(step, output))
            .await?;
    let progress = |total| show_progress(total, output);
    let check = Check { world, client, timeout, read_files: fsck.data.then_some(&progress) };
    let checked = check.after_repair(report).await?;
    print_report(&checked, Some(&json), output);
    note_lossy_restore(world, fsck, timeout).await;
    verdict(&checked.report, "the repair cannot fix that")
}

fn suggest_snapshot(inodes: u64) {
    output::notice(&format!(
        "note: the volume has {}, and writers wait until all are checked; `plumeria fsck --snapshot` \
         stops none",
        count(inodes, "inode")
    ));
}

/// No check can tell the zeros that a restore has written from data.
async fn note_lossy_restore(world: &World, fsck: &Fsck, timeout: Duration) {
    let read = async {
        let target = Target::open(world, find_client(&fsck.target)?, timeout).await?;
        Outcome::Ok((LossyRestore::read(&target.connector).await?, target.connector))
    };
    match read.await {
        Ok((Some(LossyRestore { snapshot: Some(snapshot), .. }), connector)) => {
            output::notice(&format!(
                "note: the last restore has left zeros in place of lost data: see `plumeria backup losses {} \
                 --volume {}`. This note ends when you delete the snapshot {snapshot}",
                quoted(&fsck.target.cluster),
                connector.volume().name,
            ));
        }
        Ok(_) => {}
        Err(failure) => tracing::warn!("cannot read the record of the last restore: {failure:#}"),
    }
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

fn show_progress(total: u64, output: Output) -> Box<dyn Fn(u64)> {
    let bar = output::bytes_bar(total, !output.json);
    Box::new(move |bytes| bar.inc(bytes))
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
    });
}
