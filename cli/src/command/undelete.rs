//! `plumeria undelete`: brings a file or a tree back from a snapshot.

mod choice;
mod elsewhere;
mod summary;
mod way_back;

use std::{
    io,
    path::Path,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use client::{
    failure::{Failure, Kind, Outcome},
    format_time,
};
use indicatif::ProgressBar;
use rustix::io::Errno;
use serde_json::{Value, json};
use undelete_service::{ListedSnapshot, Plan, Progress, Restore, Restored, Saved, Subject};
use world::World;

use self::summary::{below, shown};
use super::versions::suggest_schedule;
use crate::{
    args::files::Undelete,
    local_time,
    output::{self, Output},
};

/// The most failed paths that are named.
const MAX_LISTED_ERRORS: usize = 20;

pub(crate) fn run(world: &World, request: &Undelete, timeout: Duration, output: Output) -> Outcome {
    let now = world.clock.wall().seconds;
    let parse = |text| local_time::parse_past(text, now);
    let before = request.before.as_deref().map(parse).transpose();
    let before = before.map_err(|problem| Failure::usage(format!("--before: {problem}")))?;
    let restore = |path| Call { path, request, now, timeout, output }.restore(before);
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

/// The command, for one of its paths.
struct Call<'a> {
    path: &'a Path,
    request: &'a Undelete,
    /// Seconds since 1970.
    now: i64,
    timeout: Duration,
    output: Output,
}

impl Call<'_> {
    /// Where the copy goes.
    fn target(&self) -> &Path {
        self.request.to.as_deref().unwrap_or(self.path)
    }

    /// Restores the path, prints the result as text, and returns it as JSON.
    fn restore(&self, before: Option<i64>) -> Outcome<Value> {
        let Self { path, request, output, .. } = *self;
        let subject = Subject::locate(path, self.timeout)?;
        if let Some(before) = &request.undo {
            return self.undo(&subject, before);
        }
        if request.paths.first().is_some_and(|first| first == path) {
            suggest_schedule(&subject);
        }
        let (snapshot, size) = choice::choose(&subject, path, request, before)?;
        let mut details = json!({});
        let restored = self.plan_and_run(&subject, (snapshot, size), &mut details);
        let restored =
            restored.map_err(|it| it.context(format!("cannot restore {}", output::path(path))))?;
        self.print_left_out(&restored, &snapshot.name);
        let result = self.report(&restored, snapshot);

        let to = request.to.as_deref();
        let restore = Restore::new(to, request.replace, &|_, _| {});
        let now = restore.target(&subject).ok().flatten();
        let elsewhere = elsewhere::find(&subject, (path, to), (now, snapshot), output);
        elsewhere::suggest(elsewhere.as_deref().unwrap_or_default(), path);
        if request.replace && to.is_none() && restored.entries == 0 && restored.errors.is_empty() {
            elsewhere::suggest_replacement(&restore, (&subject, path), snapshot, output);
        }
        let mut json = result?;
        let step = "the restore is finished, but other snapshots may have more";
        json["other_snapshots"] = elsewhere::to_json(&elsewhere.map_err(|it| it.context(step))?);
        for (key, value) in details.as_object().into_iter().flatten() {
            json[key] = value.clone();
        }
        Ok(json)
    }

    /// Saves the target if the plan is risky, and restores. Adds to the JSON object `details`.
    fn plan_and_run(
        &self,
        subject: &Subject,
        (snapshot, size): (&ListedSnapshot, Option<u64>),
        details: &mut Value,
    ) -> Outcome<Restored> {
        let Self { request, output, .. } = *self;
        let (to, target, mut planned) = (request.to.as_deref(), self.target(), Vec::new());
        let restore = Restore::new(to, request.replace, &|_, _| {});
        // A tree that is gone can harm nothing, and a walk of it would only delay the restore.
        let is_new_tree = restore.source(subject, snapshot)?.metadata.is_dir()
            && matches!(restore.target(subject), Ok(None));
        let plan = match is_new_tree && !request.dry_run {
            true => Plan::default(),
            false => restore.plan(subject, snapshot, &mut |entry| {
                let shown = || below(target, entry).to_string_lossy().into_owned();
                planned.extend(request.dry_run.then(shown));
            })?,
        };
        summary::warn_of_newer(&plan.beside_newer, target);
        warn_of_space(target, plan.result.bytes);
        let has_work = plan.result.entries > 0 || is_new_tree;
        let database = has_work.then(|| restore.database(subject, snapshot)).flatten();
        if let Some(kind) = database {
            output::notice(&format!(
                "warning: the {kind} of {} has been written since the snapshot, and old files can \
                 destroy that work; copy it before a program opens it, or go back",
                output::path(target)
            ));
        }
        let beside = plan.beside_newer.iter().map(|it| below(target, it));
        details["beside_newer"] = beside.map(|it| it.to_string_lossy().into_owned()).collect();
        if request.dry_run {
            planned.iter().for_each(|path| output.line(&output::printable(path)));
            details["planned"] = planned.into();
            return Ok(plan.result);
        }
        let mut saved = Saved::As(None);
        details["way_back"] = Value::Null;
        if plan.replaces || database.is_some() || has_work && restore.has_newer(subject, snapshot) {
            (saved, details["way_back"]) = self.save(snapshot);
        }
        let restored = self.with_progress(size, |progress| {
            let mut restore = Restore::new(to, request.replace, progress);
            restore.saved = saved;
            restore.run(subject, snapshot)
        })?;
        summary::print_changes(&restored, target, output);
        Ok(restored)
    }

    /// Shows the progress of `work`, which copies `size` bytes if that is known.
    fn with_progress<T>(&self, size: Option<u64>, work: impl FnOnce(Progress<'_>) -> T) -> T {
        let bar = match size {
            _ if self.output.json => ProgressBar::hidden(),
            Some(size) => output::bytes_bar(size, true),
            None => output::progress_bar(
                0,
                "{msg} entries, {binary_bytes}, {binary_bytes_per_sec}, {elapsed}",
            ),
        };
        let entries = AtomicU64::new(0);
        let result = work(&|bytes, new| {
            bar.inc(bytes);
            bar.set_message((entries.fetch_add(new, Ordering::Relaxed) + new).to_string());
        });
        bar.finish_and_clear();
        result
    }

    fn report(&self, restored: &Restored, snapshot: &ListedSnapshot) -> Outcome<Value> {
        let Restored { entries, bytes, kept, partial, left_out, errors, .. } = restored;
        let (target, is_dry_run, name) = (self.target(), self.request.dry_run, &snapshot.name);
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
                output::notice(&format!("cannot restore {}: {error}", shown(target, path)));
            }
            let failed = output::count(errors.len() as u64, "path");
            let (remedy, path) = (self.remedy(error, name), shown(target, path));
            let message = format!(
                "cannot restore {path}: {error}; {verb} {done}, and failed at {failed}. {remedy}"
            );
            return Err(Failure::new(Kind::Failed, message));
        }
        let shown = output::path(target);
        if *entries == 0 {
            let problem = match kept {
                _ if !left_out.is_empty() => format!("all that {shown} lacks was left out"),
                0 => format!("{shown} has everything that snapshot {name} has of it"),
                _ => format!(
                    "{shown} exists, and differs from snapshot {name}; make a copy with --to and a new path, or add --replace"
                ),
            };
            return Err(Failure::new(Kind::Failed, format!("nothing was restored: {problem}")));
        }
        let taken = local_time::format(snapshot.created);
        self.output.line(&format!("{verb} {shown} from snapshot {name} of {taken}: {done}"));
        if *kept > 0 {
            self.output.line(&format!("kept {}", output::count(*kept, "existing entry")));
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
            "changes": summary::changes_json(restored, target),
            "left_out": self.left_out_json(restored, name),
        }))
    }

    fn remedy(&self, error: &io::Error, snapshot: &str) -> String {
        match Errno::from_io_error(error) {
            Some(Errno::STALE) => {
                format!(
                    "Snapshot {snapshot} or a directory was deleted meanwhile: repeat the command"
                )
            }
            _ if self.request.undo.is_some() => {
                "To continue, correct that and repeat the command".to_owned()
            }
            Some(Errno::IO) => format!(
                "If `plumeria health` shows an outage, repeat the command with --snapshot {snapshot} \
                 afterwards. Otherwise that is damaged: look for other copies with `plumeria versions`, \
                 or in a backup"
            ),
            _ => format!(
                "To continue, correct that and repeat the command with --snapshot {snapshot}"
            ),
        }
    }
}

/// Warns if copies of `bytes` exceed what `df` shows for `target`, which includes a quota.
fn warn_of_space(target: &Path, bytes: u64) {
    let target = Path::new(".").join(target);
    let stat = target.ancestors().find_map(|it| rustix::fs::statvfs(it).ok());
    if let Some(free) = stat.map(|it| it.f_bavail * it.f_frsize).filter(|free| *free < bytes) {
        output::notice(&format!(
            "warning: the copies need up to {}, and only {} are free; restore a part, or use --to with \
             a path on another disk",
            output::bytes(bytes),
            output::bytes(free)
        ));
    }
}
