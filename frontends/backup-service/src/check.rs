//! Looks at the files in a backup: which of them damage affects, and whether they pass `fsck`.

use backup::{Backup, Damage, Losses, Repository};
use client::failure::{Kind, OrFail as _, Outcome};
use fs::check::Report;

use super::{failure, losses::losses_in};

/// The files that cannot be read from a backup.
#[derive(Clone, Debug, Default)]
pub struct DamagedFiles {
    /// The paths. If a directory is among them, anything below it may be lost too.
    pub paths: Vec<String>,
    /// There is more damage than was traced to files.
    pub is_incomplete: bool,
}

/// Walks the tree of a damaged backup. A raw volume has no files.
pub async fn damaged_files(
    repository: &Repository,
    backup: &Backup,
    damage: &Damage,
) -> Outcome<DamagedFiles> {
    let Losses { files, is_incomplete, .. } = losses_in(repository, backup, damage).await?;
    Ok(DamagedFiles { paths: files, is_incomplete })
}

/// Checks the file system in a backup.
pub async fn fsck(repository: &Repository, backup: &Backup) -> Outcome<Report> {
    let disk = repository.open_disk(backup).await.map_err(failure)?;
    let report = fs::check::check(disk, None).await;
    report.or_fail(Kind::Failed, || format!("cannot check the file system of backup {}", backup.id))
}
