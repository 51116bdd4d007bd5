//! Looks at the files in a backup: which of them damage affects, and whether they pass `fsck`.

use std::collections::BTreeSet;

use backup::{Backup, Damage, Repository};
use blockstore::{Offset, PAGE};
use client::failure::{Kind, OrFail as _, Outcome};
use fs::check::Report;

use super::failure;

/// Limit on the damage that is traced to files, which bounds the memory.
const MAX_TRACED_PAGES: usize = 2_000_000;

/// The files that cannot be read from a backup.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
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
    if damage.bytes == 0 || backup.summary.volume.raw_bytes.is_some() {
        return Ok(DamagedFiles::default());
    }
    let pages = damage.ranges.iter().flat_map(|it| it.clone().step_by(PAGE as usize));
    let pages: BTreeSet<Offset> = pages.take(MAX_TRACED_PAGES).map(Offset).collect();
    let is_incomplete = (pages.len() as u64) < damage.bytes / PAGE;
    let disk = repository.open_disk(backup).await.map_err(failure)?;
    let paths = match fs::salvage::find_files_with_pages(&disk, &pages).await {
        // The superblock is lost.
        Err(fs::Error::Disk(blockstore::Error::Damaged { .. })) => vec!["/".to_owned()],
        found => found.or_fail(Kind::Failed, || "cannot find the damaged files".into())?,
    };
    Ok(DamagedFiles { paths, is_incomplete })
}

/// Checks the file system in a backup.
pub async fn fsck(repository: &Repository, backup: &Backup) -> Outcome<Report> {
    let disk = repository.open_disk(backup).await.map_err(failure)?;
    let report = fs::check::check(disk, None).await;
    report.or_fail(Kind::Failed, || format!("cannot check the file system of backup {}", backup.id))
}
