//! Tells what other snapshots have below a restored directory, and how to get that.

use std::{collections::BTreeMap, path::Path};

use client::{
    failure::{Kind, OrFail as _, Outcome},
    format_time,
};
use serde_json::{Value, json};
use undelete_service::{ListedSnapshot, Node, Restore, Subject};
use world::shell::quoted;

use crate::{
    command::versions::{find_missing, snapshots_bar},
    local_time,
    output::{self, Output},
};

/// The most snapshots that are suggested on a terminal.
const MAX_SUGGESTED: usize = 5;

/// The missing entries that a snapshot is the last to have.
pub(super) struct Elsewhere<'a> {
    snapshot: &'a ListedSnapshot,
    entries: u64,
    example: String,
    command: String,
}

/// Finds what neither `target` nor the `chosen` snapshot has. The newest snapshot comes first.
pub(super) fn find<'a>(
    subject: &'a Subject,
    (path, to): (&Path, Option<&Path>),
    (target, chosen): (Option<Node>, &ListedSnapshot),
    output: Output,
) -> Outcome<Vec<Elsewhere<'a>>> {
    let cannot = || format!("cannot read snapshot {}", chosen.name);
    let source = subject.find_in(chosen).or_fail(Kind::Failed, cannot)?;
    let to = match source.as_ref().is_some_and(|it| it.metadata.is_dir()) {
        true => to.map(|to| format!(" --to {}", quoted(to))).unwrap_or_default(),
        // The restored file is in the way of the tree that the path once was.
        false => " --to NEW_PATH".to_owned(),
    };
    let present: Vec<Node> = target.into_iter().chain(source).collect();
    let mut by_snapshot = BTreeMap::new();
    for (entry, missing) in find_missing(subject, &present, output)?.entries {
        let snapshot = missing.snapshot;
        let begin = || Elsewhere {
            snapshot,
            entries: 0,
            example: output::printable(&entry.to_string_lossy()),
            command: format!("plumeria undelete {} --snapshot {}{to}", quoted(path), snapshot.name),
        };
        by_snapshot.entry(snapshot.id).or_insert_with(begin).entries += 1;
    }
    Ok(by_snapshot.into_values().rev().collect())
}

pub(super) fn to_json(all: &[Elsewhere<'_>]) -> Value {
    let describe = |it: &Elsewhere<'_>| {
        let ListedSnapshot { name, created, .. } = it.snapshot;
        json!({ "snapshot": name, "taken": format_time(*created), "entries": it.entries })
    };
    all.iter().map(describe).collect()
}

/// Writes to the standard error, so that scripts and failures show it too.
pub(super) fn suggest(all: &[Elsewhere<'_>], path: &Path) {
    if all.is_empty() {
        return;
    }
    let total = output::count(all.iter().map(|it| it.entries).sum::<u64>(), "more entry");
    output::notice(&format!("note: other snapshots have {total} below {}:", output::path(path)));
    for Elsewhere { snapshot, entries, example, command } in all.iter().take(MAX_SUGGESTED) {
        let time = local_time::format(snapshot.created);
        output::notice(&format!("  {entries} last seen {time}, such as {example}: {command}"));
    }
    output::notice(&format!("  all of them: plumeria versions {} --deleted", quoted(path)));
}

/// Names the newest snapshot before `chosen` from which `restore` would change something.
pub(super) fn suggest_replacement(
    restore: &Restore<'_>,
    (subject, path): (&Subject, &Path),
    chosen: &ListedSnapshot,
    output: Output,
) {
    let earlier = subject.snapshots.iter().rev().filter(|it| it.id < chosen.id);
    let bar = snapshots_bar(earlier.clone().count(), output);
    let found = bar.wrap_iter(earlier).find_map(|snapshot| {
        let entries = restore.plan(subject, snapshot, &mut |_| {}).ok()?.result.entries;
        (entries > 0).then_some((snapshot, entries))
    });
    bar.finish_and_clear();
    if let Some((ListedSnapshot { name, created, .. }, entries)) = found {
        let (time, entries) = (local_time::format(*created), output::count(entries, "entry"));
        output::notice(&format!(
            "note: snapshot {name} of {time} differs in {entries}: plumeria undelete {} \
             --snapshot {name} --replace --dry-run",
            quoted(path)
        ));
    }
}
