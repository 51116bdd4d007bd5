//! The cluster's side of a restore.

mod base;
mod consent;
pub(super) mod run;
mod space;

use backup::{Backup, Listing, Losses, Meter, Repository};
use client::{Connector, failure::Outcome};
use runtime::signals::Shutdown;

/// What a restore has done.
#[derive(Clone, Debug)]
pub struct Restored {
    /// The name of the snapshot that equals the backup.
    pub snapshot: String,
    /// The name of the snapshot that keeps what was overwritten.
    pub saved: Option<String>,
    /// The volume held an earlier backup, this one, or a part of its data.
    pub is_incremental: bool,
    /// An earlier restore into the volume has finished.
    pub is_repeated: bool,
    /// The writes and discards.
    pub written: backup::Restored,
    /// What `written` has lost, by file.
    pub losses: Losses,
}

/// What is restored, and where.
#[expect(clippy::struct_excessive_bools, reason = "these are independent flags")]
pub struct Request<'a> {
    /// The backup.
    pub backup: &'a Backup,
    /// The name of the volume to write.
    pub volume: &'a str,
    /// The volume may have other content.
    pub overwrite: bool,
    /// The damaged parts of the backup may become zeros.
    pub accepts_loss: bool,
    /// The operator has chosen this backup, and not just the newest.
    pub is_named: bool,
    /// What the last restore has written is not read again, unless the cluster has accepted a loss.
    pub is_quick: bool,
}

impl<'a> Request<'a> {
    /// A request for a named backup, with all other flags off.
    pub const fn new(backup: &'a Backup, volume: &'a str) -> Self {
        Self {
            backup,
            volume,
            overwrite: false,
            accepts_loss: false,
            is_named: true,
            is_quick: false,
        }
    }
}

/// Restores a backup in the cluster of `connector`. `listing` has the backups of `repository`.
pub async fn restore(
    connector: &Connector,
    repository: &Repository,
    listing: &Listing,
    request: &Request<'_>,
    meter: &Meter,
) -> Outcome<Restored> {
    let mut shutdown = Shutdown::listen()?;
    run::run(connector, (repository, listing), request, meter, Box::pin(shutdown.requested())).await
}
