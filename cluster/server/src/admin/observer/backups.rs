//! Reads the state of each volume's backups from the registry.

use std::collections::{BTreeMap, BTreeSet};

use backup_service::backup_record::{self as record, Chore};
use client::VolumeRef;
use futures_util::future::try_join_all;
use monitor::{BackupAge, BackupFault, Finding, MAX_SUBJECT_BYTES, Warning, format::time_span};
use nodes::{Catalog, Error};
use world::shell::quoted;

/// How long a chore may go without an end, unless backups may be older than that.
const MAX_CHORE_SECONDS: u64 = 26 * 3600;
/// Without a limit, a nightly backup and its standby should be younger than this.
const USUAL_BACKUP_SECONDS: u64 = 26 * 3600;
const USUAL_STANDBY_SECONDS: u64 = 50 * 3600;

/// The record of one volume in one repository.
pub(super) struct Record {
    volume: String,
    repository_id: String,
    content: record::Record,
    /// When it was read, in seconds since 1970.
    now: i64,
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
    let parse = |(repository_id, value)| {
        let content = serde_json::from_value(value).ok()?;
        Some(Record { volume: volume.clone(), repository_id, content, now })
    };
    Ok(records.into_iter().filter_map(parse).collect())
}

/// An age and its limit, in seconds.
type Age = (u64, Option<u64>);

impl Record {
    fn since(&self, time: i64) -> u64 {
        self.now.saturating_sub(time).max(0).unsigned_abs()
    }

    /// The age of the snapshot of the last finished backup, or else of the first attempt.
    fn backup_age(&self) -> Option<Age> {
        Some((self.since(self.content.good.or(self.content.since)?), self.content.max_age))
    }

    fn standby_age(&self) -> Option<Age> {
        self.content.standby.map(|it| (self.since(it.time), it.max_age))
    }

    /// The subject of its problems.
    pub(super) fn subject(&self) -> String {
        format!("{} of volume {}", self.repository_id, self.volume)
    }

    /// The subject of its warnings. An operator types it, so it names the place if that is short enough.
    pub(super) fn warning_subject(&self) -> String {
        let place = self.content.repository.trim_end_matches('/');
        let subject = format!("backup of {} to {place}", self.volume);
        if subject.len() <= MAX_SUBJECT_BYTES { subject } else { self.subject() }
    }

    fn max_chore(&self) -> u64 {
        self.content.max_age.unwrap_or(0).max(MAX_CHORE_SECONDS)
    }

    /// The last backup has failed, or was killed long ago.
    fn failure(&self, cluster: &str) -> Option<Warning> {
        let record::Attempt { time, error } = self.content.attempt.as_ref()?;
        let (volume, repository, when) =
            (&self.volume, &self.content.repository, client::format_time(*time));
        let outcome = match error {
            Some(error) => format!("has failed at {when}: {error}"),
            None if self.since(*time) > self.max_chore() => {
                format!("has not finished since {when}")
            }
            None => return None,
        };
        let summary = format!("the backup of volume {volume} {outcome} (repository {repository})");
        let remedy = format!(
            "correct that, and run the backup's unit again, or `plumeria backup create {cluster} {} --volume {}`",
            quoted(&repository),
            quoted(&volume)
        );
        Some(
            Warning::new("backup_failed", &self.warning_subject(), summary, remedy)
                .until_acknowledged(time),
        )
    }

    /// A backup without a limit on its age may have been made once, by hand.
    fn old_age(&self) -> Option<Warning> {
        let (what, (age, limit), usual) = match self.standby_age() {
            Some(age) => ("data of the standby", age, USUAL_STANDBY_SECONDS),
            None => (
                "last good backup of",
                self.content.good.and(self.backup_age())?,
                USUAL_BACKUP_SECONDS,
            ),
        };
        (limit.is_none() && age > usual).then(|| {
            let (volume, repository) = (&self.volume, &self.content.repository);
            let summary = format!(
                "the {what} volume {volume} is {} old (repository {repository})",
                time_span(age)
            );
            let remedy =
                "renew it regularly, with --max-age, which makes its age a problem".to_owned();
            Warning::new("backup_old", &self.warning_subject(), summary, remedy)
                .until_acknowledged("")
        })
    }

    /// Without a limit, nothing is overdue: a backup may have been made once, by hand.
    fn findings(&self) -> Vec<Finding> {
        let overdue = |age: Option<Age>| age.filter(|(age, max)| max.is_some_and(|max| *age > max));
        let (volume, repository, repository_id) =
            (&self.volume, &self.content.repository, &self.repository_id);
        let max_chore = self.max_chore();
        let chores = self.content.unfinished.iter();
        let failed = chores.filter(|(_, it)| it.has_failed || self.since(it.since) > max_chore);
        let failed = failed.map(|(chore, _)| match chore {
            Chore::Prune => BackupFault::PruneFailed,
            Chore::Verify => BackupFault::CheckFailed,
            Chore::Restore => BackupFault::RestoreFailed,
        });
        let damaged = Some(self.content.damaged).filter(|it| *it > 0).map(BackupFault::Damaged);
        let standby = overdue(self.standby_age()).map(|(age, _)| BackupFault::StandbyOverdue(age));
        let describe = |fault| Finding::Backups {
            volume: volume.clone(),
            repository: repository.clone(),
            repository_id: repository_id.clone(),
            fault,
        };
        let backup = overdue(self.backup_age()).map(|(age_seconds, _)| Finding::BackupOverdue {
            volume: volume.clone(),
            repository: repository.clone(),
            repository_id: repository_id.clone(),
            age_seconds,
        });
        backup
            .into_iter()
            .chain(damaged.into_iter().chain(failed).chain(standby).map(describe))
            .collect()
    }
}

/// For each volume, the figures of the repository with its oldest backup.
pub(super) fn ages(records: &[Record]) -> BTreeMap<String, BackupAge> {
    oldest(records, Record::backup_age)
}

/// The same for the backups that standbys hold.
pub(super) fn standby_ages(records: &[Record]) -> BTreeMap<String, BackupAge> {
    oldest(records, Record::standby_age)
}

fn oldest(records: &[Record], age: fn(&Record) -> Option<Age>) -> BTreeMap<String, BackupAge> {
    let mut ages: Vec<_> = records.iter().filter_map(|it| Some((age(it)?, &it.volume))).collect();
    ages.sort_unstable();
    ages.into_iter()
        .map(|((age, max), volume)| (volume.clone(), BackupAge::new(age, max)))
        .collect()
}

pub(super) fn findings(records: &[Record]) -> Vec<Finding> {
    records.iter().flat_map(Record::findings).collect()
}

/// The failed and the old backups, and those of `volumes` that have none.
pub(super) fn warnings(records: &[Record], volumes: &[VolumeRef], cluster: &str) -> Vec<Warning> {
    let is_safe = |it: &&Record| it.content.good.is_some() || it.content.standby.is_some();
    let safe: BTreeSet<&String> = records.iter().filter(is_safe).map(|it| &it.volume).collect();
    let lacking = volumes.iter().filter(|it| !safe.contains(&it.name)).map(|volume| {
        let subject = format!("volume {}", volume.name);
        let remedy =
            "set one up with `plumeria backup init`, unless you can do without its data".to_owned();
        Warning::new("no_backup", &subject, format!("{subject} has no backup"), remedy)
            .until_acknowledged("")
    });
    let failed = records.iter().filter_map(|it| it.failure(cluster));
    failed.chain(records.iter().filter_map(Record::old_age)).chain(lacking).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_killed_old_and_missing_backups_are_told_apart() {
        let attempt = |error: Option<&str>| {
            Some(record::Attempt { time: 0, error: error.map(str::to_owned) })
        };
        for (good, attempt, max_age, hours, expected) in [
            (Some(0), None, None, 26, &[][..]),
            (Some(0), None, None, 27, &["backup_old"]),
            (Some(0), None, Some(99 * 3600), 27, &[]),
            (Some(0), attempt(Some("full")), None, 0, &["backup_failed"]),
            (Some(0), attempt(None), None, 26, &[]),
            (Some(0), attempt(None), None, 27, &["backup_failed", "backup_old"]),
            (None, attempt(None), None, 1, &["no_backup"]),
            (None, attempt(Some("full")), None, 1, &["backup_failed", "no_backup"]),
        ] {
            let content = record::Record {
                since: Some(0),
                good,
                attempt,
                max_age,
                ..record::Record::default()
            };
            let volumes = VolumeRef::all(&Default::default());
            let (volume, repository_id) = (volumes[0].name.clone(), String::new());
            let found = warnings(
                &[Record { volume, repository_id, content, now: hours * 3600 }],
                &volumes,
                "c",
            );
            assert_eq!(found.iter().map(|it| it.code).collect::<Vec<_>>(), expected, "{found:?}");
        }
    }

    #[test]
    fn chore_without_an_end_has_failed_after_26_hours_or_the_age_limit() {
        let findings = |hours: i64, max_age| {
            let unfinished =
                [(Chore::Prune, record::Unfinished { since: 0, has_failed: false })].into();
            let content = record::Record { unfinished, max_age, ..record::Record::default() };
            let (volume, repository_id) = (String::new(), String::new());
            Record { volume, repository_id, content, now: hours * 3600 }.findings()
        };
        assert_eq!(findings(26, None), []);
        assert!(matches!(
            findings(27, None)[..],
            [Finding::Backups { fault: BackupFault::PruneFailed, .. }]
        ));
        assert_eq!([48, 49].map(|hours| findings(hours, Some(48 * 3600)).len()), [0, 1]);
    }
}
