//! Reads the age of each volume's last good backup from the registry.

use std::collections::BTreeMap;

use client::VolumeRef;
use futures_util::future::try_join_all;
use monitor::{BackupAge, Finding};
use nodes::{Catalog, Error};
use serde_json::Value;

/// The record of one volume in one repository.
pub(super) struct Record {
    volume: String,
    repository_id: String,
    repository: String,
    /// The age of the snapshot of the last finished backup, or else of the first attempt.
    age_seconds: u64,
    max_age_seconds: Option<u64>,
}

/// Reads the records of those `volumes` that have any. `now` is in seconds since 1970.
pub(super) async fn read(
    catalog: &Catalog,
    volumes: Vec<VolumeRef>,
    now: i64,
) -> Result<Vec<Record>, Error> {
    let recorded = catalog.backed_up_volumes().await?;
    let mut reads = Vec::new();
    for volume in volumes {
        if recorded.contains(&volume.name) {
            reads.push(read_volume(catalog, volume.name, now));
        }
    }
    Ok(try_join_all(reads).await?.into_iter().flatten().collect())
}

async fn read_volume(catalog: &Catalog, volume: String, now: i64) -> Result<Vec<Record>, Error> {
    let records = catalog.backup_records(&volume).await?;
    Ok(records.into_iter().filter_map(|(id, record)| parse(&volume, id, &record, now)).collect())
}

fn parse(volume: &str, repository_id: String, record: &Value, now: i64) -> Option<Record> {
    let time = record["good"].as_i64().or_else(|| record["since"].as_i64())?;
    Some(Record {
        volume: volume.to_owned(),
        repository_id,
        repository: record["repository"].as_str()?.to_owned(),
        age_seconds: now.saturating_sub(time).max(0).unsigned_abs(),
        max_age_seconds: record["max_age"].as_u64(),
    })
}

/// For each volume, the figures of the repository with its oldest backup.
pub(super) fn ages(records: &[Record]) -> BTreeMap<String, BackupAge> {
    let mut sorted: Vec<&Record> = records.iter().collect();
    sorted.sort_by_key(|record| record.age_seconds);
    let age = |it: &Record| (it.volume.clone(), BackupAge::new(it.age_seconds, it.max_age_seconds));
    sorted.into_iter().map(age).collect()
}

/// A backup without a limit on its age is never overdue: it may have been made once, by hand.
pub(super) fn findings(records: &[Record]) -> Vec<Finding> {
    let is_overdue = |it: &&Record| it.max_age_seconds.is_some_and(|limit| it.age_seconds > limit);
    let finding = |record: &Record| Finding::BackupOverdue {
        volume: record.volume.clone(),
        repository: record.repository.clone(),
        repository_id: record.repository_id.clone(),
        age_seconds: record.age_seconds,
    };
    records.iter().filter(is_overdue).map(finding).collect()
}
