//! Brings a repository to the current version, and gives its backups their spares.

use super::{
    PruneSession,
    repack::{self, Goal},
    revisions,
};
use crate::{
    error::Result, format::names::BackupId, meter::Meter, packs::Packs, repository::Backup,
};

/// What an upgrade has done.
#[derive(Clone, Debug, Default)]
pub struct Upgraded {
    /// The repository had the first version.
    pub was_old: bool,
    /// The number of backups that have got their spares.
    pub backups: usize,
    /// The size of the new packs.
    pub sent_bytes: u64,
    /// The backups whose manifests cannot be read.
    pub unreadable: Vec<BackupId>,
}

/// Upgrades the repository of `session`. `is_metadata` is what [`crate::Source::is_metadata`] says for
/// a file system. The future may be dropped at any time, and a second call does the rest.
///
/// # Errors
/// If the storage fails or the lock was lost.
#[world::compile_once]
pub async fn upgrade(
    session: &PruneSession,
    is_metadata: fn(u64) -> bool,
    meter: &Meter,
) -> Result<Upgraded> {
    let (was_old, lock) = (!session.repository.is_upgraded, &session.lock);
    let repository = &mut session.repository.clone();
    repository.is_upgraded = true;
    // First, so that no earlier release meets what follows.
    if was_old {
        repository.write_config().await?;
    }
    let mut packs = Packs::list(repository, drop).await?;
    revisions::settle(repository, lock, &packs, meter).await?;
    let listing = repository.list().await?;
    let (backups, mut unreadable) = repository.split_loadable(listing.backups).await?;
    unreadable.extend(listing.unreadable);
    let count = backups.iter().filter(|it| !it.summary.has_spares).count();
    let mut upgraded = Upgraded { was_old, backups: count, sent_bytes: 0, unreadable };
    let (raw, with_files): (Vec<Backup>, Vec<Backup>) =
        backups.into_iter().partition(|it| it.summary.volume.raw_bytes.is_some());
    for (backups, is_metadata) in [(with_files, is_metadata), (raw, |_| false)] {
        let (manifests, goal) =
            (backups.iter().map(|it| it.object).collect(), Goal::AddSpares(is_metadata));
        upgraded.sent_bytes +=
            repack::run(repository, lock, manifests, &mut packs, goal, meter).await?;
    }
    Ok(upgraded)
}
