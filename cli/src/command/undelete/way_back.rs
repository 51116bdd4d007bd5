//! The snapshot that is taken before a risky restore, and the return to it.

use client::failure::{Failure, Kind, Outcome};
use serde_json::{Value, json};
use undelete_service::{ListedSnapshot, Saved, Subject, Undo, way_back};
use world::shell::quoted;

use super::{Call, summary};
use crate::output;

impl Call<'_> {
    /// Has the target saved in a snapshot, and prints the command that returns to it. Returns what was
    /// saved, and the same facts as JSON.
    pub(super) fn save(&self, source: &ListedSnapshot) -> (Saved, Value) {
        let take = || {
            let target = Subject::locate(self.target(), self.timeout);
            let target = target.map_err(|failure| format!("{failure:#}"))?;
            let snapshot = way_back(&target, self.now, self.timeout)?;
            let saved = target.find_in(&snapshot).map_err(|error| error.to_string())?;
            Ok::<_, String>((snapshot.name, saved))
        };
        let shown = output::path(self.target());
        match take() {
            Ok((name, saved)) => {
                let to = self.request.to.as_ref().map(|to| format!(" --to {}", quoted(to)));
                let (path, to) = (quoted(self.path), to.unwrap_or_default());
                let command = format!(
                    "plumeria undelete {path} --snapshot {}{to} --undo {name}",
                    source.name
                );
                // Before the first change, so that an interrupted restore has shown it too.
                output::notice(&format!(
                    "note: snapshot {name} keeps {shown} as it was; to go back: {command}"
                ));
                (Saved::As(saved), json!({ "snapshot": name, "command": command }))
            }
            Err(reason) => {
                output::notice(&format!(
                    "warning: there is no way back, because no snapshot can be taken of {shown}: {reason}"
                ));
                (Saved::Unavailable, Value::Null)
            }
        }
    }

    /// Takes back the restore that has taken the snapshot `before`.
    pub(super) fn undo(&self, subject: &Subject, before: &str) -> Outcome<Value> {
        let target = &Subject::locate(self.target(), self.timeout)?;
        let fail = |message: String| Failure::new(Kind::Failed, message);
        let before = target.snapshot(before).ok_or_else(|| {
            fail(format!("there is no snapshot {before}; such a one is kept for three days"))
        })?;
        let name = self.request.snapshot.as_deref().unwrap_or_default();
        let source = subject.snapshot(name).ok_or_else(|| {
            fail(format!(
                "snapshot {name} is gone, so the restored files cannot be told from others. To get all \
                 earlier files back: plumeria undelete {} --snapshot {} --replace",
                quoted(self.target()),
                before.name
            ))
        })?;
        let is_dry_run = self.request.dry_run;
        let undone = self.with_progress(None, |progress| {
            Undo { subject, source, target, before, is_dry_run, progress }.run()
        })?;
        summary::print_changes(&undone, self.target(), self.output);
        self.print_left_out(&undone, &before.name);
        if undone.entries == 0 && undone.errors.is_empty() {
            let shown = output::path(self.target());
            let cause = match undone.left_out.is_empty() {
                true => format!("has no copies from snapshot {name}"),
                false => "has been written since the restore".to_owned(),
            };
            return Err(fail(format!("nothing was undone: {shown} {cause}")));
        }
        self.report(&undone, before)
    }
}
