//! `plumeria undelete`: brings a file or a tree back from a snapshot.

mod choice;
mod elsewhere;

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
use indicatif::ProgressBar;
use serde_json::{Value, json};
use undelete_service::{ListedSnapshot, Restore, Restored, Subject};
use world::World;

use super::versions::suggest_schedule;
use crate::{
    args::files::Undelete,
    local_time,
    output::{self, Output},
};

/// The most failed paths that are named.
const MAX_LISTED_ERRORS: usize = 20;

pub(crate) fn run(world: &World, request: &Undelete, timeout: Duration, output: Output) -> Outcome {
    let parse = |text| local_time::parse_past(text, world.clock.wall().seconds);
    let before = request.before.as_deref().map(parse).transpose();
    let before = before.map_err(|problem| Failure::usage(format!("--before: {problem}")))?;
    let restore = |path| restore(path, (request, before), timeout, output);
    // A deep tree needs descriptors for each level.
    world::raise_descriptor_limit();
    if let [path] = &request.paths[..] {
        return restore(path).map(|json| output.json(&json));
    }
    if request.to.is_some() {
        return Err(Failure::usage("--to names the copy of one path: pass only one"));
    }
    let (mut results, mut failed) = (Vec::new(), 0);
    for path in &request.paths {
        match restore(path) {
            Ok(json) => results.push(json),
            Err(failure) if failure.kind == Kind::Unreachable => return Err(failure),
            Err(failure) => {
                output::notice(&format!("error: {failure:#}"));
                failed += 1;
            }
        }
    }
    if failed > 0 {
        let all = output::count(request.paths.len() as u64, "path");
        return Err(Failure::new(Kind::Failed, format!("failed at {failed} of {all}")));
    }
    output.json(&json!({ "paths": results }));
    Ok(())
}

/// Restores one path, prints the result as text, and returns it as JSON.
fn restore(
    path: &Path,
    (request, before): (&Undelete, Option<i64>),
    timeout: Duration,
    output: Output,
) -> Outcome<Value> {
    let subject = Subject::locate(path, timeout)?;
    if request.paths.first().is_some_and(|first| first == path) {
        suggest_schedule(&subject);
    }
    let (snapshot, size) = choice::choose(&subject, path, request, before)?;
    let bar = match size {
        _ if output.json || request.dry_run => ProgressBar::hidden(),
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
    let (to, mut planned) = (request.to.as_deref(), Vec::new());
    let restore = Restore { to, replaces: request.replace, progress: &progress };
    let target = to.unwrap_or(path);
    let restored = match request.dry_run {
        true => restore.plan(&subject, snapshot, &mut |entry| {
            planned.push(below(target, entry).to_string_lossy().into_owned());
        }),
        false => restore.run(&subject, snapshot),
    };
    bar.finish_and_clear();
    let restored =
        restored.map_err(|it| it.context(format!("cannot restore {}", path.display())))?;
    planned.iter().for_each(|path| output.line(&output::printable(path)));
    let result = report(&restored, (target, request.dry_run), snapshot, output);

    let now = restore.target(&subject).ok().flatten();
    let elsewhere = elsewhere::find(&subject, (path, to), (now, snapshot), output);
    elsewhere::suggest(elsewhere.as_deref().unwrap_or_default(), path);
    if request.replace && to.is_none() && restored.entries == 0 && restored.errors.is_empty() {
        elsewhere::suggest_replacement(&restore, (&subject, path), snapshot, output);
    }
    let mut json = result?;
    let step = "the restore is finished, but other snapshots may have more";
    json["other_snapshots"] = elsewhere::to_json(&elsewhere.map_err(|it| it.context(step))?);
    if request.dry_run {
        json["planned"] = planned.into();
    }
    Ok(json)
}

/// Unlike `join`, adds no slash for an empty `path`.
fn below(top: &Path, path: &Path) -> PathBuf {
    top.iter().chain(path).collect()
}

fn report(
    restored: &Restored,
    (target, is_dry_run): (&Path, bool),
    snapshot: &ListedSnapshot,
    output: Output,
) -> Outcome<Value> {
    let Restored { entries, bytes, kept, partial, errors } = restored;
    let (shown, name) = (target.display(), &snapshot.name);
    let full = |path: &Path| output::printable(&below(target, path).to_string_lossy());
    let verb = if is_dry_run { "would restore" } else { "restored" };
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
            "cannot restore {path}: {error}; {verb} {done}, and failed at {failed}. {remedy}"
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
        return Err(Failure::new(Kind::Failed, format!("nothing was restored: {problem}")));
    }
    let taken = local_time::format(snapshot.created);
    output.line(&format!("{verb} {shown} from snapshot {name} of {taken}: {done}"));
    if *kept > 0 {
        output.line(&format!("kept {}", output::count(*kept, "existing entry")));
    }
    Ok(json!({
        "path": target.to_string_lossy(),
        "snapshot": name,
        "taken": format_time(snapshot.created),
        "entries": entries,
        "bytes": bytes,
        "kept": kept,
        "without_attributes": partial,
        "dry_run": is_dry_run,
    }))
}
