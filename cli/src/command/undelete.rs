//! `plumeria undelete`: brings a file or a tree back from a snapshot.

use std::{
    io::ErrorKind,
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use client::{
    failure::{Failure, Kind, Outcome},
    format_time,
};
use history::{History, ListedSnapshot, Restore, Restored, Subject, Version};
use indicatif::ProgressBar;
use serde_json::json;
use server::shell::quoted;

use super::versions::{not_found, report_denied, suggest_schedule};
use crate::{
    args::files::Undelete,
    output::{self, Output},
};

/// The most failed paths that are named.
const MAX_LISTED_ERRORS: usize = 20;
/// The most earlier snapshots that are suggested.
const MAX_LISTED_SNAPSHOTS: usize = 8;

pub(crate) fn run(request: &Undelete, timeout: Duration, output: Output) -> Outcome {
    let subject = Subject::locate(&request.path, timeout)?;
    suggest_schedule(&subject);
    let (snapshot, size) = choose(&subject, request)?;
    // A deep tree needs descriptors for each level.
    world::raise_descriptor_limit();
    let bar = match size {
        _ if output.json => ProgressBar::hidden(),
        Some(size) => output::bytes_bar(size, true),
        None => output::progress_bar(
            0,
            "{msg} entries, {binary_bytes}, {binary_bytes_per_sec}, {elapsed}",
        ),
    };
    let entries = AtomicU64::new(0);
    let progress = |bytes, new| {
        bar.inc(bytes);
        bar.set_message((entries.fetch_add(new, Ordering::Relaxed) + new).to_string());
    };
    let restore =
        Restore { to: request.to.as_deref(), replaces: request.replace, progress: &progress };
    let restored = restore.run(&subject, snapshot);
    drop(bar);
    let cannot = format!("cannot restore {}", request.path.display());
    report(
        &subject,
        &restored.map_err(|failure| failure.context(cannot))?,
        request,
        snapshot,
        output,
    )
}

/// The snapshot to restore from. Also returns the size, if the path is known to be a file there.
fn choose<'a>(
    subject: &'a Subject,
    request: &Undelete,
) -> Outcome<(&'a ListedSnapshot, Option<u64>)> {
    let (path, shown) = (&request.path, quoted(&request.path));
    if let Some(name) = &request.snapshot {
        let unknown = || {
            Failure::new(
                Kind::Failed,
                format!("there is no snapshot {name}: see `plumeria versions {shown}`"),
            )
        };
        return Ok((
            subject.snapshots.iter().find(|it| it.name == *name).ok_or_else(unknown)?,
            None,
        ));
    }
    // The version of a directory says nothing of the files below it.
    let is_wanted = |it: &Version<'_>| !it.is_current || it.metadata.is_dir();
    let history = History::read(subject, |versions| versions.last().is_some_and(is_wanted));
    let history =
        history.map_err(|failure| failure.context(format!("cannot restore {}", path.display())))?;
    if history.versions.is_empty() {
        return Err(not_found(path, subject, &history));
    }
    report_denied(&history);
    let unchanged = || {
        Failure::new(Kind::Failed, format!("no snapshot has another version of {}", path.display()))
    };
    let version = history.versions.last().filter(|it| is_wanted(it)).ok_or_else(unchanged)?;
    Ok((version.newest(), version.metadata.is_file().then_some(version.metadata.len())))
}

/// Advice that names the snapshots before `snapshot`. `versions` of a directory would not show those
/// that differ only further down.
fn earlier(subject: &Subject, snapshot: &ListedSnapshot) -> String {
    let all = subject.snapshots.iter().rev().skip_while(|it| it.id != snapshot.id).skip(1);
    let names: Vec<&str> = all.take(MAX_LISTED_SNAPSHOTS).map(|it| it.name.as_str()).collect();
    if names.is_empty() {
        return String::new();
    }
    format!(
        ". For what was deleted before, pass an earlier one to --snapshot: {}",
        names.join(", ")
    )
}

fn report(
    subject: &Subject,
    restored: &Restored,
    request: &Undelete,
    snapshot: &ListedSnapshot,
    output: Output,
) -> Outcome {
    let Restored { entries, bytes, kept, partial, errors } = restored;
    let target = request.to.as_ref().unwrap_or(&request.path);
    let (shown, name) = (target.display(), &snapshot.name);
    let full = |path: &Path| {
        output::printable(&target.iter().chain(path).collect::<PathBuf>().to_string_lossy())
    };
    let done = format!("{} ({})", output::count(*entries, "entry"), output::bytes(*bytes));
    if *partial > 0 {
        let count = output::count(*partial, "entry");
        output::notice(&format!(
            "warning: could not set the owner or another attribute of {count}"
        ));
    }
    if let Some((path, error)) = errors.last() {
        for (path, error) in errors[..errors.len() - 1].iter().take(MAX_LISTED_ERRORS) {
            output::notice(&format!("cannot restore {}: {error}", full(path)));
        }
        let failed = output::count(errors.len() as u64, "path");
        let remedy = if error.kind() == ErrorKind::StaleNetworkFileHandle {
            format!("Snapshot {name} or a directory was deleted meanwhile: repeat the command")
        } else {
            format!("To continue, correct that and repeat the command with --snapshot {name}")
        };
        let path = full(path);
        let message = format!(
            "cannot restore {path}: {error}; restored {done}, and failed at {failed}. {remedy}"
        );
        return Err(Failure::new(Kind::Failed, message));
    }
    if *entries == 0 {
        let problem = match kept {
            0 => format!("{shown} has everything that snapshot {name} has of it"),
            _ => format!(
                "{shown} exists, and differs from snapshot {name}; make a copy with --to and a new path, or add --replace"
            ),
        };
        return Err(Failure::new(
            Kind::Failed,
            format!("nothing was restored: {problem}{}", earlier(subject, snapshot)),
        ));
    }
    output.json(&json!({
        "path": target.to_string_lossy(),
        "snapshot": name,
        "taken": format_time(snapshot.created),
        "entries": entries,
        "bytes": bytes,
        "kept": kept,
        "without_attributes": partial,
    }));
    output.line(&format!(
        "restored {shown} from snapshot {name} of {}: {done}",
        format_time(snapshot.created)
    ));
    if *kept > 0 {
        output.line(&format!("kept {}", output::count(*kept, "existing entry")));
    }
    Ok(())
}
