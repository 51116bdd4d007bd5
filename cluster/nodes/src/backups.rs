//! The role `backup`, and the registry's records of backups.
//!
//! Taking a snapshot needs exclusive locks and may replay a journal, so a node that may change no
//! file cannot do that itself. Its certificate has `mount-ro`, the registry lists it below
//! `/cluster/backup-nodes`, and the coordinators take and delete its snapshots for it.

use std::collections::BTreeSet;

use async_trait::async_trait;
use serde_json::Value;

use crate::{
    catalog::{Catalog, Writer},
    error::Error,
};

/// One child for each node that has the role.
const BACKUP_NODES: &str = "/cluster/backup-nodes";
/// One child for each volume, with one record for each repository.
const RECORDS: &str = "/backups";

const MAX_RECORD_BYTES: usize = 1024;
const MAX_REPOSITORY_DIGITS: usize = 32;
/// The most snapshots, and the most records, that the role may have for one volume.
pub const MAX_BACKUPS_OF_ROLE: usize = 16;

/// A change that a backup makes in the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupAction {
    /// Takes the snapshot with this name, unless it exists.
    CreateSnapshot(String),
    /// Deletes the snapshot with this name, if it exists.
    DeleteSnapshot(String),
    /// Sets the record of a repository.
    SetRecord(String, Value),
    /// Deletes the record of a repository, if it exists.
    DeleteRecord(String),
}

/// Takes and deletes snapshots with a coordinator's rights. Both methods are safe to repeat.
#[async_trait]
pub trait BackupSnapshots: Send + Sync {
    /// Takes the snapshot `name` of `volume`, unless it exists.
    async fn create(&self, volume: &str, name: &str) -> Result<(), Error>;
    /// Deletes the snapshot `name` of `volume`, if it exists.
    async fn delete(&self, volume: &str, name: &str) -> Result<(), Error>;
}

/// Whether the role may create and delete a snapshot with this name: `backup-`, eight hexadecimal
/// digits, a hyphen, and anything else.
#[must_use]
pub fn is_backup_snapshot(name: &str) -> bool {
    let digits = name.strip_prefix("backup-").and_then(|rest| rest.split_once('-'));
    digits.is_some_and(|(digits, _)| digits.len() == 8 && is_hexadecimal(digits))
}

fn is_hexadecimal(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn check_repository(id: &str) -> Result<(), Error> {
    if (1..=MAX_REPOSITORY_DIGITS).contains(&id.len()) && is_hexadecimal(id) {
        return Ok(());
    }
    Err(Error::Invalid("the ID of the repository is malformed".to_owned()))
}

fn records_of(volume: &str) -> Result<String, Error> {
    wire::auth::check_volume_name(volume).map_err(Error::Invalid)?;
    Ok(format!("{RECORDS}/{volume}"))
}

impl Catalog {
    /// Lists the nodes that have the role `backup`.
    ///
    /// # Errors
    /// If the registry is unreachable or refuses.
    pub async fn backup_nodes(&self) -> Result<BTreeSet<u64>, Error> {
        Ok(self.children(BACKUP_NODES).await?.iter().filter_map(|it| it.parse().ok()).collect())
    }

    /// Lists the names of the volumes that have records of backups. Some may have been deleted.
    ///
    /// # Errors
    /// If the registry is unreachable or refuses.
    pub async fn backed_up_volumes(&self) -> Result<BTreeSet<String>, Error> {
        Ok(self.children(RECORDS).await?.into_iter().collect())
    }

    /// Lists the records of the backups of `volume`, each with its repository.
    ///
    /// # Errors
    /// If the registry is unreachable or refuses.
    pub async fn backup_records(&self, volume: &str) -> Result<Vec<(String, Value)>, Error> {
        let (parent, mut records) = (records_of(volume)?, Vec::new());
        for repository in self.children(&parent).await? {
            let record: Option<Value> = self.get(&parent, &repository).await?;
            records.extend(record.map(|record| (repository, record)));
        }
        Ok(records)
    }

    /// Sets the record of the backups of `volume` in `repository`, which is a hexadecimal number.
    ///
    /// # Errors
    /// If an argument is invalid, or the registry is unreachable or refuses.
    pub async fn set_backup_record(
        &self,
        volume: &str,
        repository: &str,
        record: &Value,
    ) -> Result<(), Error> {
        check_repository(repository)?;
        if record.to_string().len() > MAX_RECORD_BYTES {
            return Err(Error::Invalid("the record of the backup is too large".to_owned()));
        }
        self.update(&records_of(volume)?, repository, |_| Ok(record.clone())).await
    }

    /// Deletes the record of the backups of `volume` in `repository`, if it exists.
    ///
    /// # Errors
    /// If an argument is invalid, or the registry is unreachable or refuses.
    pub async fn delete_backup_record(&self, volume: &str, repository: &str) -> Result<(), Error> {
        check_repository(repository)?;
        let (parent, writer) = (records_of(volume)?, self.writer().await?);
        let deleted = writer.delete(&parent, repository).await;
        writer.close().await;
        deleted.map(drop)
    }
}

impl Writer {
    /// Gives `node` the role `backup`.
    pub(crate) async fn add_backup_node(&self, node: u64) -> Result<(), Error> {
        self.update(BACKUP_NODES, &node.to_string(), |_| Ok(true)).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::is_backup_snapshot;

    #[test]
    fn role_is_limited_to_the_names_of_backups() {
        assert!(is_backup_snapshot("backup-0123abcd-2030-01-31-235959"));
        for name in
            ["backup-2030-01-31", "backup-0123abcd", "backup-0123abcx-1", "daily-0123abcd-1"]
        {
            assert!(!is_backup_snapshot(name), "{name}");
        }
    }
}
