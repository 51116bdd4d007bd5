//! The markers in a running job's output directory, which both workers and coordinators access:
//! the ownership marker and the kill marker.

use crate::data::files::Files;

/// The directory for uncommitted attempt output.
pub(crate) const TEMPORARY: &str = "_temporary";

/// The job's temporary directory, which marks the output directory as owned by the job.
pub(crate) fn job_dir(output: &str, job: u64) -> String {
    format!("{output}/{TEMPORARY}/{job:016x}")
}

/// The directory that holds the side files of each attempt, under the attempt's label.
pub(crate) fn side_files_dir(output: &str, job: u64) -> String {
    format!("{}/side", job_dir(output, job))
}

/// The directory that has an entry for each name that side files have taken in the output directory.
pub(crate) fn side_file_names_dir(output: &str, job: u64) -> String {
    format!("{}/side-names", job_dir(output, job))
}

/// Whether the output directory still belongs to the job.
pub(crate) async fn is_owned_by(
    files: &dyn Files,
    output: &str,
    job: u64,
) -> Result<bool, fs::Error> {
    match files.stat(&job_dir(output, job)).await {
        Ok(found) => Ok(found.is_some()),
        // The output path is now a regular file.
        Err(fs::Error::NotDirectory) => Ok(false),
        Err(error) => Err(error),
    }
}

/// The file that records a kill request.
fn kill_marker(output: &str, job: u64) -> String {
    format!("{}/killed", job_dir(output, job))
}

/// Durably records a kill request, so that it survives the loss of all of the job's processes.
pub(crate) async fn write_kill_marker(
    files: &dyn Files,
    output: &str,
    job: u64,
) -> Result<(), fs::Error> {
    let marker = kill_marker(output, job);
    if !is_owned_by(files, output, job).await? || files.stat(&marker).await?.is_some() {
        return Ok(());
    }
    let ino = files.create(&marker).await?;
    files.finish(ino).await
}

/// Whether a kill request has been recorded.
pub(crate) async fn has_kill_marker(
    files: &dyn Files,
    output: &str,
    job: u64,
) -> Result<bool, fs::Error> {
    Ok(files.stat(&kill_marker(output, job)).await?.is_some())
}
