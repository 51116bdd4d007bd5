//! The lifecycle of a job's output directory.
//!
//! The directory is prepared under a hidden staging name that contains the job ID, and is then
//! renamed into place. If the job fails, the directory is renamed back before it is deleted. Users
//! therefore never see a partly created or deleted directory, and a successor coordinator can
//! identify the owner. A directory in which someone else has put files stays, with those files. While the job runs, the directory contains `_temporary` for attempt output
//! and `_journal`. Other jobs ignore both as hidden names.
//!
//! A user may remove or move the directory of a running job and start another job at the same path.
//! Temporary files therefore live in a subdirectory named after the job ID, which serves as the
//! ownership marker: without it, nothing is created, renamed or removed. Cleanup removes the
//! journal before the marker, and makes both removals durable before the job is reported as over.
//! While they exist, a standby can take over.

use bytes::Bytes;

use super::journal;
use crate::{
    data::{codec::Codec, files::Files},
    error::Error,
    protocol::{
        markers::{TEMPORARY, is_owned_by, job_dir, side_file_names_dir},
        spec::{JobSpec, Program},
        task::Task,
    },
};

/// A file that is copied into the file system for the duration of the job.
#[derive(Clone, Debug)]
pub struct Upload {
    /// File name in the job's temporary directory.
    pub name: String,
    /// The file's contents.
    pub bytes: Bytes,
}

/// The placeholder path of an upload in a submitted spec, before the job has an ID.
pub(super) fn upload_path(output: &str, name: &str) -> String {
    format!("{output}/{TEMPORARY}/files/{name}")
}

/// The file that marks an output as complete.
pub(super) fn success(output: &str) -> String {
    format!("{output}/_SUCCESS")
}

/// The directory of the job's uploads.
fn uploads(output: &str, job: u64) -> String {
    format!("{}/files", job_dir(output, job))
}

/// Whether the job may have files that still need cleanup or resumption.
pub(crate) async fn has_leftovers(files: &dyn Files, output: &str, job: u64) -> bool {
    let staging = files.stat(&staging(output, job)).await;
    !matches!((is_owned_by(files, output, job).await, staging), (Ok(false), Ok(None)))
}

/// Whether the output is complete.
pub(crate) async fn is_complete(files: &dyn Files, output: &str) -> Result<bool, fs::Error> {
    Ok(files.stat(&success(output)).await?.is_some())
}

/// Creates the ownership marker of a job that resumes without one.
pub(super) async fn ensure_marker(files: &dyn Files, output: &str, job: u64) -> Result<(), Error> {
    let failed = |error| Error::files(format!("resuming the job in {output}"), error);
    if is_owned_by(files, output, job).await.map_err(failed)? {
        return Ok(());
    }
    files.make_directories(&job_dir(output, job)).await.map_err(failed)
}

/// Replaces the placeholder upload paths in `spec` with the job's own.
pub(super) fn rewrite_upload_paths(spec: &mut JobSpec, job: u64) {
    let Program::Streaming(program) = &mut spec.program else { return };
    for file in &mut program.files {
        if file.path == upload_path(&spec.output, &file.name) {
            file.path = format!("{}/{}", uploads(&spec.output, job), file.name);
        }
    }
}

/// The temporary path of an attempt's output.
pub(super) fn temporary(spec: &JobSpec, job: u64, task: Task, attempt: u32) -> String {
    format!("{}/part-{:05}-{attempt}", job_dir(&spec.output, job), number(task))
}

/// The final path of a task's output.
pub(super) fn part(spec: &JobSpec, task: Task) -> String {
    let extension = spec.output_codec().map_or("", |codec| codec.extension());
    format!("{}/part-{:05}{extension}", spec.output, number(task))
}

fn number(task: Task) -> u32 {
    match task {
        Task::Map(number) | Task::Reduce(number) => number,
    }
}

/// The name of the output directory while it is being prepared or deleted.
pub(super) fn staging(output: &str, job: u64) -> String {
    let (parent, _) = output.trim_end_matches('/').rsplit_once('/').unwrap_or_default();
    format!("{parent}/_job-{job:016x}")
}

/// Creates the staging directory and writes the uploads into it.
pub(super) async fn prepare(
    files: &dyn Files,
    output: &str,
    job: u64,
    files_to_upload: Vec<Upload>,
) -> Result<(), Error> {
    let staging = staging(output, job);
    let failed = |error| Error::files(format!("preparing the output {output} in {staging}"), error);
    let uploads = uploads(&staging, job);
    files.make_private_directory(&uploads).await.map_err(failed)?;
    for Upload { name, bytes } in files_to_upload {
        upload(files, &format!("{uploads}/{name}"), bytes).await.map_err(failed)?;
    }
    Ok(())
}

/// Renames the staging directory to the output path.
pub(super) async fn publish(files: &dyn Files, staging: &str, output: &str) -> Result<(), Error> {
    let failed = |error| Error::files(format!("creating the output {output}"), error);
    if files.stat(output).await.map_err(failed)?.is_some() {
        return Err(Error::OutputExists(output.to_owned()));
    }
    match files.rename(staging, output).await {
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

/// Renames an attempt's output to its final name. Succeeds if a previous coordinator has already
/// done so. With `lazy`, an empty output stays in the temporary directory and is deleted with it.
pub(super) async fn commit_part(
    files: &dyn Files,
    (from, to): (&str, &str),
    lazy: bool,
) -> Result<(), fs::Error> {
    if lazy && files.stat(from).await?.is_some_and(|stat| stat.size == 0) {
        return Ok(());
    }
    let (job_dir, _) = from.rsplit_once('/').unwrap_or_default();
    match files.rename(from, to).await {
        // While the marker exists, only this job can have created the target.
        Err(fs::Error::NotFound)
            if files.stat(job_dir).await?.is_some() && files.stat(to).await?.is_some() =>
        {
            Ok(())
        }
        renamed => renamed,
    }
}

/// Creates `_SUCCESS`. Idempotent.
pub(super) async fn write_success_marker(
    files: &dyn Files,
    output: &str,
    job: u64,
) -> Result<(), Error> {
    let failed = |error| Error::files(format!("finishing the output {output}"), error);
    if !is_owned_by(files, output, job).await.map_err(failed)? {
        return Err(output_gone(files, output, "the output parts are missing".to_owned()).await);
    }
    // A reader may already rely on the marker, so a successor must not replace it.
    let existing = files.stat(&success(output)).await.map_err(failed)?;
    if existing.is_some_and(|found| found.kind == fs::Kind::File && found.size == 0) {
        return files.settle().await.map_err(failed);
    }
    let ino = files.create(&success(output)).await.map_err(failed)?;
    files.finish(ino).await.map_err(failed)
}

/// The error for an output directory that was removed or moved.
async fn output_gone(files: &dyn Files, output: &str, reason: String) -> Error {
    let reason = match files.stat(output).await {
        Ok(Some(_)) => {
            format!("the path is now used by something else, which was left unchanged ({reason})")
        }
        _ => reason,
    };
    Error::OutputGone { output: output.to_owned(), reason }
}

/// Replaces `error` with [`Error::OutputGone`] if the job no longer owns its output directory.
pub(super) async fn explain_failure(
    files: &dyn Files,
    (output, job): (&str, u64),
    error: Error,
) -> Error {
    if matches!(error, Error::Deposed | Error::Killed | Error::OutputGone { .. }) {
        return error;
    }
    match is_owned_by(files, output, job).await {
        Ok(false) => output_gone(files, output, error.to_string()).await,
        _ => error,
    }
}

async fn remove(files: &dyn Files, path: &str) -> Result<(), fs::Error> {
    match files.remove(path).await {
        Err(fs::Error::NotFound) => Ok(()),
        removed => removed,
    }
}

/// Durably removes the staging directory and, if the output is complete, the journal and temporary
/// files. Idempotent.
pub(crate) async fn clean_up(files: &dyn Files, output: &str, job: u64) -> Result<(), Error> {
    let cleaned = async {
        if is_owned_by(files, output, job).await? && is_complete(files, output).await? {
            release(files, output, job).await?;
        }
        remove_staging(files, output, job).await
    };
    cleaned.await.map_err(|error| Error::files(format!("cleaning up the output {output}"), error))
}

/// Removes the journal, and moves the temporary files with the marker to the staging name.
async fn release(files: &dyn Files, output: &str, job: u64) -> Result<(), fs::Error> {
    remove(files, &journal::directory(output)).await?;
    // Rename first: a crash during a recursive delete could remove the marker but not its parent.
    files.rename(&format!("{output}/{TEMPORARY}"), &staging(output, job)).await
}

/// The paths of the job's parts and side files, if the output directory also has other files.
async fn results_among_other_files(
    files: &dyn Files,
    output: &str,
    job: u64,
) -> Result<Option<Vec<String>>, fs::Error> {
    let Some(dir) = files.stat(output).await? else { return Ok(None) };
    let (mut results, mut has_others) = (Vec::new(), false);
    for entry in files.list(dir.ino).await? {
        let name = fs::path::escape(&entry.name);
        let path = format!("{output}/{name}");
        if name == TEMPORARY || path == journal::directory(output) {
            continue;
        }
        let marker = format!("{}/{name}", side_file_names_dir(output, job));
        if is_part_name(&name) || files.stat(&marker).await?.is_some() {
            results.push(path);
        } else {
            has_others = true;
        }
    }
    Ok(has_others.then_some(results))
}

/// Whether [`part`] can give `name`, with any codec.
fn is_part_name(name: &str) -> bool {
    let Some(rest) = name.strip_prefix("part-") else { return false };
    let extension = rest.trim_start_matches(|c: char| c.is_ascii_digit());
    rest.len() - extension.len() >= 5
        && (extension.is_empty() || Codec::ALL.iter().any(|codec| codec.extension() == extension))
}

/// Durably removes the staging directory.
pub(crate) async fn remove_staging(
    files: &dyn Files,
    output: &str,
    job: u64,
) -> Result<(), fs::Error> {
    remove(files, &staging(output, job)).await?;
    files.settle().await
}

/// Durably removes the output of a failed job. An output with `_SUCCESS` is complete and is kept,
/// whatever the state of its journals. Idempotent.
pub(crate) async fn discard(files: &dyn Files, output: &str, job: u64) -> Result<(), Error> {
    retract(files, output, job).await?;
    clean_up(files, output, job).await
}

/// The first step of [`discard`]: frees the output's name, and leaves the rest to [`clean_up`].
pub(crate) async fn retract(files: &dyn Files, output: &str, job: u64) -> Result<(), Error> {
    let moved = async {
        if !is_owned_by(files, output, job).await? || is_complete(files, output).await? {
            return Ok(());
        }
        if let Some(results) = results_among_other_files(files, output, job).await? {
            for path in results {
                remove(files, &path).await?;
            }
            return release(files, output, job).await;
        }
        match files.rename(output, &staging(output, job)).await {
            Err(fs::Error::NotFound) => Ok(()),
            renamed => renamed,
        }
    };
    let failed = |error| Error::files(format!("removing the output {output}"), error);
    moved.await.map_err(failed)
}
