//! Names what a restore has changed and left out, briefly and by directory.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use serde_json::{Value, json};
use undelete_service::{Change, Names, Reason, Restored};
use world::shell::quoted;

use super::Call;
use crate::output::{self, Output};

/// The most lines in each list. The JSON has all.
const MAX_LINES: usize = 20;

/// Unlike `join`, adds no slash for an empty `path`.
pub(super) fn below(top: &Path, path: &Path) -> PathBuf {
    top.iter().chain(path).collect()
}

pub(super) fn shown(top: &Path, path: &Path) -> String {
    output::printable(&below(top, path).to_string_lossy())
}

const fn word(change: Change) -> &'static str {
    match change {
        Change::Added => "added",
        Change::Replaced => "replaced",
        Change::Removed => "removed",
    }
}

fn describe((change, names): (&Change, &Names)) -> String {
    let first: Vec<_> = names.first.iter().map(|it| it.to_string_lossy()).collect();
    let more = names.count - first.len() as u64;
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    format!("{} {}{more}", word(*change), output::printable(&first.join(", ")))
}

/// Passes the first `lines` to `print`, and then the number of the others.
fn print_first(lines: impl ExactSizeIterator<Item = String>, print: impl Fn(&str)) {
    let more = lines.len().saturating_sub(MAX_LINES);
    lines.take(MAX_LINES).for_each(|line| print(&line));
    if more > 0 {
        print(&format!("and {more} more; --json lists all"));
    }
}

pub(super) fn print_changes(restored: &Restored, target: &Path, output: Output) {
    let line = |(directory, changes): (&PathBuf, &BTreeMap<Change, Names>)| {
        let changes: Vec<String> = changes.iter().map(describe).collect();
        format!("{}: {}", shown(target, directory), changes.join("; "))
    };
    print_first(restored.changes.iter().map(line), |line| output.line(line));
}

pub(super) fn changes_json(restored: &Restored, target: &Path) -> Value {
    let entry = |(directory, changes): (&PathBuf, &BTreeMap<Change, Names>)| {
        let mut entry = json!({ "directory": below(target, directory).to_string_lossy() });
        for change in [Change::Added, Change::Replaced, Change::Removed] {
            entry[word(change)] = changes.get(&change).map_or(0, |it| it.count).into();
        }
        entry
    };
    restored.changes.iter().map(entry).collect()
}

pub(super) fn warn_of_newer(directories: &[PathBuf], target: &Path) {
    let line = |directory: &PathBuf| {
        format!(
            "warning: {} gets old files beside newer ones; if they belong to one program, check its data",
            shown(target, directory)
        )
    };
    print_first(directories.iter().map(line), output::notice);
}

impl Call<'_> {
    /// Why `entry` was left out, and the command that restores it from `snapshot` all the same.
    fn explain(
        &self,
        (entry, reason): &(PathBuf, Reason),
        snapshot: &str,
    ) -> (String, Option<String>) {
        let command = |path: &Path, options: &str| {
            format!(
                "plumeria undelete {} --snapshot {snapshot}{options}",
                quoted(&below(path, entry))
            )
        };
        let why = match reason {
            Reason::Database(kind) => format!("the {kind} has been written since the snapshot"),
            Reason::Unsaved => "it was written during the restore".to_owned(),
            Reason::WrittenSince { database, has_existed } => {
                let what = database.map_or_else(|| "it".to_owned(), |kind| format!("the {kind}"));
                let command = has_existed.then(|| command(self.target(), " --replace"));
                return (format!("{what} has been written since the restore"), command);
            }
        };
        let to = self.request.to.as_ref().map(|to| format!(" --to {}", quoted(&below(to, entry))));
        let replace = if self.request.replace { " --replace" } else { "" };
        (why, Some(command(self.path, &(to.unwrap_or_default() + replace))))
    }

    /// Writes to the standard error, so that scripts and failures show it too.
    pub(super) fn print_left_out(&self, restored: &Restored, snapshot: &str) {
        let line = |it: &(PathBuf, Reason)| {
            let (path, (why, command)) = (shown(self.target(), &it.0), self.explain(it, snapshot));
            let advice = command.map(|command| format!("; to restore it anyway: {command}"));
            format!("left out {path}: {why}{}", advice.unwrap_or_default())
        };
        print_first(restored.left_out.iter().map(line), output::notice);
    }

    pub(super) fn left_out_json(&self, restored: &Restored, snapshot: &str) -> Value {
        let entry = |it: &(PathBuf, Reason)| {
            let (path, (why, command)) = (below(self.target(), &it.0), self.explain(it, snapshot));
            json!({ "path": path.to_string_lossy(), "reason": why, "command": command })
        };
        restored.left_out.iter().map(entry).collect()
    }
}
