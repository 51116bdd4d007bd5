//! The output directory of a job: what is in it while the job runs, and how it comes and goes. When that is done is not
//! known here.
//!
//! It is prepared under another name, hidden and with the job's number in it, gets its own name in one step, and loses it in
//! one step if the job fails: there is never half of it, and a successor of a lost coordinator knows whose it is. While
//! the job runs there are `_temporary` with what attempts write, and `_journal`; readers see neither, for the names
//! of hidden files begin so.
//!
//! Somebody may remove or move the directory of a job that runs, and begin another job in its place. So what is
//! temporary lies below the job's number, and that is its mark: where it is not, nothing is made, named or removed. The
//! journal goes before the mark, and both for good before anybody hears that the job is over: as long as they are
//! there, a lost coordinator can be replaced.

use bytes::Bytes;

use super::{job::Upload, journal, scheduler::Task};
use crate::{
    data::files::Files,
    error::Error,
    protocol::spec::{JobSpec, Program},
};

/// Where attempts write before their output has its name.
const TEMPORARY: &str = "_temporary";

/// Where a description says that a file lies which is given along; its job puts its own number in.
pub(super) fn upload_path(output: &str, name: &str) -> String {
    format!("{output}/{TEMPORARY}/files/{name}")
}

/// What tells that an output is whole.
fn success(output: &str) -> String {
    format!("{output}/_SUCCESS")
}

/// What only this job has in its output directory.
fn own(output: &str, job: u64) -> String {
    format!("{output}/{TEMPORARY}/{job:016x}")
}

/// Where the files lie that are given along.
fn uploads(output: &str, job: u64) -> String {
    format!("{}/files", own(output, job))
}

/// Whether the output directory is still the job's.
pub(crate) async fn is_of(files: &dyn Files, output: &str, job: u64) -> Result<bool, fs::Error> {
    match files.stat(&own(output, job)).await {
        Ok(found) => Ok(found.is_some()),
        // A file has its name.
        Err(fs::Error::NotDirectory) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Whether anything of the job may be left that somebody has to see to.
pub(crate) async fn is_left(files: &dyn Files, output: &str, job: u64) -> bool {
    let aside = files.stat(&aside(output, job)).await;
    !matches!((is_of(files, output, job).await, aside), (Ok(false), Ok(None)))
}

/// Whether the output is whole.
pub(crate) async fn is_whole(files: &dyn Files, output: &str) -> Result<bool, fs::Error> {
    Ok(files.stat(&success(output)).await?.is_some())
}

/// Where it is noted that somebody wants the job to end.
fn killed(output: &str, job: u64) -> String {
    format!("{}/killed", own(output, job))
}

/// Notes that the job is to end, also if everybody who knows it is lost.
pub(crate) async fn condemn(files: &dyn Files, output: &str, job: u64) -> Result<(), fs::Error> {
    let note = killed(output, job);
    if !is_of(files, output, job).await? || files.stat(&note).await?.is_some() {
        return Ok(());
    }
    let ino = files.create(&note).await?;
    files.finish(ino).await
}

/// Whether somebody wanted the job to end.
pub(crate) async fn is_condemned(
    files: &dyn Files,
    output: &str,
    job: u64,
) -> Result<bool, fs::Error> {
    Ok(files.stat(&killed(output, job)).await?.is_some())
}

/// Marks the output directory of a job that an older release began, which knew no marks.
pub(super) async fn mark(files: &dyn Files, output: &str, job: u64) -> Result<(), Error> {
    let failed = |error| Error::files(format!("going on in the output {output}"), error);
    if is_of(files, output, job).await.map_err(failed)? {
        return Ok(());
    }
    files.make_directories(&own(output, job)).await.map_err(failed)
}

/// Has a description name what is given along where it will lie.
pub(super) fn place_uploads(spec: &mut JobSpec, job: u64) {
    let Program::Streaming(program) = &mut spec.program else { return };
    for file in &mut program.files {
        if file.path == upload_path(&spec.output, &file.name) {
            file.path = format!("{}/{}", uploads(&spec.output, job), file.name);
        }
    }
}

/// Where an attempt writes.
pub(super) fn temporary(spec: &JobSpec, job: u64, task: Task, attempt: u32) -> String {
    format!("{}/part-{:05}-{attempt}", own(&spec.output, job), number(task))
}

/// What its output is called in the end.
pub(super) fn part(spec: &JobSpec, task: Task) -> String {
    let ending = if spec.gzip { ".gz" } else { "" };
    format!("{}/part-{:05}{ending}", spec.output, number(task))
}

fn number(task: Task) -> u32 {
    match task {
        Task::Map(number) | Task::Reduce(number) => number,
    }
}

/// Where the output of a job is before it has its name, and when it has lost it.
pub(super) fn aside(output: &str, job: u64) -> String {
    let (parent, _) = output.trim_end_matches('/').rsplit_once('/').unwrap_or_default();
    format!("{parent}/_job-{job:016x}")
}

/// Makes, under another name, the output directory and what the tasks need in it.
pub(super) async fn prepare(
    files: &dyn Files,
    output: &str,
    job: u64,
    given: Vec<Upload>,
) -> Result<(), Error> {
    let aside = aside(output, job);
    let failed = |error| Error::files(format!("preparing the output {output} in {aside}"), error);
    let uploads = uploads(&aside, job);
    files.make_directories(&uploads).await.map_err(failed)?;
    for Upload { name, bytes } in given {
        upload(files, &format!("{uploads}/{name}"), bytes).await.map_err(failed)?;
    }
    Ok(())
}

/// Gives the output directory its name.
pub(super) async fn place(files: &dyn Files, aside: &str, output: &str) -> Result<(), Error> {
    let failed = |error| Error::files(format!("making the output {output}"), error);
    if files.stat(output).await.map_err(failed)?.is_some() {
        return Err(Error::OutputExists(output.to_owned()));
    }
    match files.rename(aside, output).await {
        Err(fs::Error::NotEmpty) => Err(Error::OutputExists(output.to_owned())),
        renamed => renamed.map_err(failed),
    }
}

async fn upload(files: &dyn Files, path: &str, bytes: Bytes) -> Result<(), fs::Error> {
    let ino = files.create(path).await?;
    let written = files.write(ino, 0, bytes).await;
    let finished = files.finish(ino).await;
    written.and(finished)
}

/// Gives the output of an attempt its name; nothing if it has it already, because a coordinator was lost after that.
/// If the job is `lazy`, an empty output gets none and stays where temporary files go with all others.
pub(super) async fn name(
    files: &dyn Files,
    (from, to): (&str, &str),
    lazy: bool,
) -> Result<(), fs::Error> {
    if lazy && files.stat(from).await?.is_some_and(|stat| stat.size == 0) {
        return Ok(());
    }
    let (own, _) = from.rsplit_once('/').unwrap_or_default();
    match files.rename(from, to).await {
        // Where the mark is, nobody else gives names.
        Err(fs::Error::NotFound)
            if files.stat(own).await?.is_some() && files.stat(to).await?.is_some() =>
        {
            Ok(())
        }
        renamed => renamed,
    }
}

/// Tells the world that the output is whole; may be repeated.
pub(super) async fn succeed(files: &dyn Files, output: &str, job: u64) -> Result<(), Error> {
    let failed = |error| Error::files(format!("finishing the output {output}"), error);
    if !is_of(files, output, job).await.map_err(failed)? {
        return Err(gone(files, output, "its parts are not there".to_owned()).await);
    }
    let ino = files.create(&success(output)).await.map_err(failed)?;
    files.finish(ino).await.map_err(failed)
}

/// Somebody has taken the output away.
async fn gone(files: &dyn Files, output: &str, reason: String) -> Error {
    let reason = match files.stat(output).await {
        Ok(Some(_)) => format!("something else is there now, and stays as it is ({reason})"),
        _ => reason,
    };
    Error::OutputGone { output: output.to_owned(), reason }
}

/// The error of a job that failed; if its output directory is not its own any more, that is why.
pub(super) async fn named(files: &dyn Files, (output, job): (&str, u64), error: Error) -> Error {
    if matches!(error, Error::Deposed | Error::Killed | Error::OutputGone { .. }) {
        return error;
    }
    match is_of(files, output, job).await {
        Ok(false) => gone(files, output, error.to_string()).await,
        _ => error,
    }
}

async fn remove(files: &dyn Files, path: &str) -> Result<(), fs::Error> {
    match files.remove(path).await {
        Err(fs::Error::NotFound) => Ok(()),
        removed => removed,
    }
}

/// Removes, for good, what nobody needs of a job that is over: its journal and what is temporary if its output is
/// whole, and what of its output has no name. May be repeated.
pub(crate) async fn tidy(files: &dyn Files, output: &str, job: u64) -> Result<(), Error> {
    let tidied = async {
        if is_of(files, output, job).await? && is_whole(files, output).await? {
            remove(files, &journal::directory(output)).await?;
            // In one step: a mark that goes before its directory would leave that behind.
            files.rename(&format!("{output}/{TEMPORARY}"), &aside(output, job)).await?;
        }
        forget(files, output, job).await
    };
    tidied.await.map_err(|error| Error::files(format!("tidying up the output {output}"), error))
}

/// Removes, for good, what of the output of a job has no name.
pub(crate) async fn forget(files: &dyn Files, output: &str, job: u64) -> Result<(), fs::Error> {
    remove(files, &aside(output, job)).await?;
    files.settle().await
}

/// Removes, for good, the output of a job that failed or that nobody can go on with. One that has its `_SUCCESS` is
/// whole, whatever is left of its journals, and stays. May be repeated.
pub(crate) async fn discard(files: &dyn Files, output: &str, job: u64) -> Result<(), Error> {
    let moved = async {
        if !is_of(files, output, job).await? || is_whole(files, output).await? {
            return Ok(());
        }
        match files.rename(output, &aside(output, job)).await {
            Err(fs::Error::NotFound) => Ok(()),
            renamed => renamed,
        }
    };
    let failed = |error| Error::files(format!("removing the output {output}"), error);
    moved.await.map_err(failed)?;
    tidy(files, output, job).await
}
