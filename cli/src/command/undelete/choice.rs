//! Chooses the snapshot from which a path is restored.

use std::path::Path;

use client::failure::{Failure, Kind, Outcome};
use undelete_service::{History, ListedSnapshot, Restore, Subject, Version};
use world::shell::quoted;

use crate::{
    args::files::Undelete,
    command::versions::{not_found, report_gaps},
    local_time, output,
};

/// The snapshot to restore from. Also returns the size, if the path is known to be a file there.
pub(super) fn choose<'a>(
    subject: &'a Subject,
    path: &Path,
    request: &Undelete,
    before: Option<i64>,
) -> Outcome<(&'a ListedSnapshot, Option<u64>)> {
    let fail = |message: String| Failure::new(Kind::Failed, message);
    let versions = format!("`plumeria versions {}`", quoted(path));
    if let Some(name) = &request.snapshot {
        let found = subject.snapshot(name);
        return Ok((
            found.ok_or_else(|| fail(format!("there is no snapshot {name}: see {versions}")))?,
            None,
        ));
    }
    // A later snapshot may have the half-restored tree.
    let restore = Restore::new(request.to.as_deref(), request.replace, &|_, _| {});
    if before.is_none()
        && let Some(snapshot) = restore.unfinished(subject)
    {
        output::notice(&format!(
            "continuing an unfinished restore from snapshot {}",
            snapshot.name
        ));
        return Ok((snapshot, None));
    }
    let is_early = |it: &&ListedSnapshot| before.is_none_or(|time| it.created < time);
    let newest = |it: &Version<'a>| it.snapshots.iter().copied().rfind(is_early);
    // The version of a directory says nothing of the files below it.
    let is_wanted = |it: &Version<'a>| {
        newest(it).is_some() && (before.is_some() || !it.is_current || it.metadata.is_dir())
    };
    // Otherwise each repetition would replace the file with another version.
    let checks_repetition = request.replace && before.is_none() && request.to.is_none();
    let suffice = |all: &[Version<'a>]| {
        all.last().is_some_and(|it| is_wanted(it) && (it.metadata.is_dir() || !checks_repetition))
    };
    let history = History::read(subject, suffice);
    let history =
        history.map_err(|it| it.context(format!("cannot restore {}", output::path(path))))?;
    if history.versions.is_empty() {
        return Err(not_found(path, subject, &history));
    }
    report_gaps(&history);
    let version = history.versions.iter().find(|it| is_wanted(it));
    if checks_repetition && let Some(copied) = history.restored()? {
        // A copy that another program has made looks the same.
        let other = version.map(Version::newest).filter(|it| it.id != copied.newest().id);
        let advice = match other {
            Some(it) => format!(
                "For the newest other one, add --snapshot {}; {versions} lists all",
                it.name
            ),
            None => format!("For another one, see {versions}, and add --snapshot or --before"),
        };
        return Err(fail(format!(
            "nothing was restored: {} is a copy of its version in snapshot {} already. {advice}",
            output::path(path),
            copied.newest().name
        )));
    }
    let found = version
        .and_then(|it| Some((newest(it)?, it.metadata.is_file().then_some(it.metadata.len()))));
    found.ok_or_else(|| {
        fail(match before {
            Some(time) => {
                let time = local_time::format(time);
                format!("no snapshot from before {time} has {}: see {versions}", output::path(path))
            }
            None => format!("no snapshot has another version of {}", output::path(path)),
        })
    })
}
