//! `plumeria versions`: the versions of a path in the snapshots, and the deleted entries of a directory.

use std::{
    collections::BTreeSet,
    fs::Metadata,
    os::unix::{ffi::OsStrExt as _, fs::MetadataExt as _},
    path::{Path, PathBuf},
    time::Duration,
};

use client::{
    failure::{Failure, Kind, Outcome},
    format_time,
};
use fs::layout::inode::FileType;
use indicatif::ProgressBar;
use parking_lot::Mutex;
use serde_json::{Value, json};
use undelete_service::{
    Deleted, History, ListedSnapshot, Missing, MissingTree, Node, Subject, Unreadable, Version,
};
use world::shell::quoted;

use super::snapshot::suggested_schedule;
use crate::{
    args::files::Versions,
    file_json::{set_path, type_name},
    local_time,
    output::{self, Output},
};

pub(crate) fn run(request: &Versions, timeout: Duration, output: Output) -> Outcome {
    let path = &request.path;
    let subject = Subject::locate(path, timeout)?;
    suggest_schedule(&subject);
    let in_context = |failure: Failure| {
        failure.context(format!("cannot list the versions of {}", output::path(path)))
    };
    if request.deleted {
        return list_deleted(&subject, path, output).map_err(in_context);
    }
    let mut history = History::read_all(&subject).map_err(in_context)?;
    let deleted = history.deleted().map_err(in_context)?;
    if history.versions.is_empty() && history.current.is_none() {
        return Err(not_found(path, &subject, &history));
    }
    report_gaps(&history);
    output.json(&json!({
        "exists": history.current.is_some(),
        "scheduled": subject.is_scheduled,
        "versions": history.versions.iter().map(version_json).collect::<Value>(),
        "deleted": deleted.iter().map(deleted_json).collect::<Value>(),
        "denied_snapshots": names(&history.denied),
        "unreadable_snapshots": unreadable_names(&history.unreadable),
    }));
    if history.versions.is_empty() {
        output.line(&not_found(path, &subject, &history).to_string());
        return Ok(());
    }
    let header = ["modified", "size", "last snapshot", "taken", "snapshots", ""];
    output.table(&header, history.versions.iter().map(version_cells).collect());
    if !deleted.is_empty() {
        output.heading("deleted entries");
        let header = ["name", "modified", "size", "last snapshot", "taken"];
        output.table(&header, deleted.iter().map(deleted_cells).collect());
    }
    let shown = quoted(path);
    output.line(&match (&history.current, deleted.first()) {
        (None, _) if let Some(undo) = only_for_undoing(&history, &subject) => {
            format!("get it back: plumeria undelete {shown} --snapshot {}", undo.name)
        }
        (None, _) => format!("get it back: plumeria undelete {shown} [--snapshot NAME]"),
        (_, Some(entry)) => {
            format!("get an entry back: plumeria undelete {}", quoted(&path.join(&entry.name)))
        }
        _ => format!("get a copy: plumeria undelete {shown} --snapshot NAME --to NEW_PATH"),
    });
    if history.versions.iter().any(|it| it.metadata.is_dir()) {
        output.line(&format!(
            "list what was deleted at any depth: plumeria versions {shown} --deleted"
        ));
    }
    Ok(())
}

/// The snapshot of the newest version, if `undelete` would not choose it by itself.
fn only_for_undoing<'a>(history: &History<'a>, subject: &Subject) -> Option<&'a ListedSnapshot> {
    let newest = history.versions.first()?;
    newest.snapshots.iter().all(|it| subject.undo_snapshots.contains(it)).then(|| newest.newest())
}

fn list_deleted(subject: &Subject, path: &Path, output: Output) -> Outcome {
    let history = History::read(subject, |all| all.iter().any(|it| it.metadata.is_dir()))?;
    if history.versions.is_empty() && history.current.is_none() {
        return Err(not_found(path, subject, &history));
    }
    let mut all = history
        .versions
        .iter()
        .map(|it| &it.metadata)
        .chain(history.current.iter().map(|it| &it.metadata));
    if !all.any(Metadata::is_dir) {
        return Err(Failure::usage("--deleted needs a directory"));
    }
    world::raise_descriptor_limit();
    let found = find_missing(subject, history.current.as_slice(), output)?;
    let mut entries: Vec<_> = found.entries.iter().collect();
    entries.sort_by_key(|(_, it)| std::cmp::Reverse(it.snapshot.id));
    let gone_by = |it: &Missing<'_>| {
        subject.snapshots.iter().find(|next| next.id > it.snapshot.id).map(|next| next.created)
    };
    let to_json = |(name, it): &(&PathBuf, &Missing<'_>)| {
        let mut value = describe(&it.metadata, it.snapshot);
        set_path(&mut value, "name", name.as_os_str().as_bytes());
        value["gone_by"] = gone_by(it).map(format_time).into();
        value
    };
    output.json(&json!({
        "exists": history.current.is_some(),
        "scheduled": subject.is_scheduled,
        "deleted": entries.iter().map(to_json).collect::<Value>(),
        "partial": found.is_partial || !found.unreadable.0.is_empty(),
        "unreadable_snapshots": unreadable_names(&found.unreadable),
    }));
    let Some((first, _)) = entries.first() else {
        output.line(&format!(
            "no snapshot has anything below {} that is missing now",
            output::path(path)
        ));
        return Ok(());
    };
    let row = |(name, it): &(&PathBuf, &Missing<'_>)| {
        let gone = gone_by(it).map_or_else(|| "now".to_owned(), local_time::format);
        [vec![name.to_string_lossy().into_owned()], cells(&it.metadata, it.snapshot), vec![gone]]
            .concat()
    };
    output.table(
        &["name", "modified", "size", "last snapshot", "taken", "gone by"],
        entries.iter().map(row).collect(),
    );
    output.line(&format!("get an entry back: plumeria undelete {}", quoted(&path.join(first))));
    Ok(())
}

pub(super) fn snapshots_bar(count: usize, output: Output) -> ProgressBar {
    match output.json {
        true => ProgressBar::hidden(),
        false => output::progress_bar(count as u64, "{wide_bar} {pos}/{len} snapshots, {eta} left"),
    }
}

/// Searches all snapshots, with progress, and warns of what the caller may not read.
pub(super) fn find_missing<'a>(
    subject: &'a Subject,
    present: &[Node],
    output: Output,
) -> Outcome<MissingTree<'a>> {
    let bar = snapshots_bar(subject.snapshots.len(), output);
    let found = MissingTree::find(subject, present, &|| bar.inc(1))?;
    drop(bar);
    if found.is_partial {
        output::notice("warning: permission denied in a directory, so snapshots may have more");
    }
    report_unreadable(&found.unreadable);
    Ok(found)
}

/// Warns of each snapshot once, also if several searches meet it.
fn report_unreadable(unreadable: &Unreadable<'_>) {
    static REPORTED: Mutex<BTreeSet<u32>> = Mutex::new(BTreeSet::new());
    for (snapshot, error) in unreadable.0.iter().filter(|(it, _)| REPORTED.lock().insert(it.id)) {
        output::notice(&format!(
            "warning: cannot search all of snapshot {}: {error}; it may have more",
            snapshot.name
        ));
    }
}

fn unreadable_names(unreadable: &Unreadable<'_>) -> Value {
    unreadable.0.iter().map(|(snapshot, _)| snapshot.name.as_str()).collect()
}

/// Says how to get a schedule, if the volume has none.
pub(super) fn suggest_schedule(subject: &Subject) {
    if !subject.is_scheduled {
        output::notice(&format!(
            "note: no snapshots are scheduled for this volume; an administrator can start them with `{}`",
            suggested_schedule(&subject.mountpoint)
        ));
    }
}

/// Warns of the snapshots that `history` lacks.
pub(super) fn report_gaps(history: &History<'_>) {
    report_unreadable(&history.unreadable);
    if let Some(newest) = history.denied.first() {
        let count = output::count(history.denied.len() as u64, "snapshot");
        output::notice(&format!("warning: permission denied in {count}, such as {}", newest.name));
    }
}

/// The failure for a path without versions.
pub(super) fn not_found(path: &Path, subject: &Subject, history: &History<'_>) -> Failure {
    let shown = output::path(path);
    let message = match (subject.snapshots.last(), history.denied.len()) {
        (None, _) => format!("no snapshot has {shown}, because the volume has none"),
        (_, 0) if let Some((snapshot, error)) = history.unreadable.0.first() => {
            format!("no readable snapshot has {shown}; cannot read {}: {error}", snapshot.name)
        }
        (Some(newest), 0) => {
            format!(
                "no snapshot has {}; the newest was taken at {}",
                output::path(&subject.path()),
                local_time::format(newest.created)
            )
        }
        (_, denied) => {
            format!(
                "cannot find {shown}: permission denied in {}",
                output::count(denied as u64, "snapshot")
            )
        }
    };
    Failure::new(Kind::Failed, message)
}

fn names(snapshots: &[&ListedSnapshot]) -> Value {
    snapshots.iter().map(|snapshot| snapshot.name.as_str()).collect()
}

fn kind(metadata: &Metadata) -> &'static str {
    type_name(FileType::of_mode(metadata.mode()).unwrap_or(FileType::Regular))
}

fn describe(metadata: &Metadata, snapshot: &ListedSnapshot) -> Value {
    json!({
        "type": kind(metadata),
        "size": metadata.is_file().then_some(metadata.len()),
        "modified": format_time(metadata.mtime()),
        "snapshot": snapshot.name,
        "taken": format_time(snapshot.created),
    })
}

fn version_json(version: &Version<'_>) -> Value {
    let mut value = describe(&version.metadata, version.newest());
    value["snapshots"] = names(&version.snapshots);
    value["current"] = version.is_current.into();
    value
}

fn deleted_json(entry: &Deleted<'_>) -> Value {
    let mut value = describe(&entry.metadata, entry.snapshot);
    set_path(&mut value, "name", entry.name.as_bytes());
    value
}

fn cells(metadata: &Metadata, snapshot: &ListedSnapshot) -> Vec<String> {
    let size =
        if metadata.is_file() { output::bytes(metadata.len()) } else { kind(metadata).to_owned() };
    let [modified, taken] = [metadata.mtime(), snapshot.created].map(local_time::format);
    vec![modified, size, snapshot.name.clone(), taken]
}

fn version_cells(version: &Version<'_>) -> Vec<String> {
    let state = if version.is_current { "current" } else { "" };
    let more = vec![version.snapshots.len().to_string(), state.to_owned()];
    [cells(&version.metadata, version.newest()), more].concat()
}

fn deleted_cells(entry: &Deleted<'_>) -> Vec<String> {
    [vec![entry.name.to_string_lossy().into_owned()], cells(&entry.metadata, entry.snapshot)]
        .concat()
}
