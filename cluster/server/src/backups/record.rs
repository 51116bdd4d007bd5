//! The registry's records of a volume's backups, from which their age is monitored.

use std::time::Duration;

use client::failure::Outcome;
use serde_json::{Value, json};

use crate::session::{backup_source::BackupSource, snapshots::Target};

/// A record has at most 1 KiB.
const MAX_NAME_CHARS: usize = 120;
/// The record of a repository that could not be opened, so that its ID is unknown.
const UNOPENED: &str = "0";

/// Keeps the record of one volume in one repository.
pub(super) struct Recorder<'a> {
    target: &'a Target<'a>,
    source: BackupSource<'a>,
    /// The repository's URL or path.
    name: String,
    max_age: Option<Duration>,
}

impl<'a> Recorder<'a> {
    pub(super) fn new(target: &'a Target<'a>, name: &str, max_age: Option<Duration>) -> Self {
        let name = name.chars().take(MAX_NAME_CHARS).collect();
        Self { target, source: BackupSource::new(target), name, max_age }
    }

    /// Starts the age of a repository that cannot be opened, unless it has one. A mistyped command
    /// without a limit on the age leaves no record beside those of working backups.
    pub(super) async fn record_unopened(&self) -> Outcome {
        let records = self.source.records().await?;
        let is_known = records.iter().any(|(id, it)| id != UNOPENED && self.has_name(it));
        if is_known || (self.max_age.is_none() && !records.is_empty()) {
            return Ok(());
        }
        self.update(UNOPENED, records.get(UNOPENED), |good| good).await
    }

    /// Starts the age of the repository `id`, unless it has one. Continues that of the attempts that
    /// could not open it, whose path may have been wrong.
    pub(super) async fn record_start(&self, id: &str) -> Outcome {
        let records = self.source.records().await?;
        let own = records.get(id);
        let unopened = records.get(UNOPENED).filter(|it| own.is_none() || self.has_name(it));
        if let Some(unopened) = unopened {
            if own.is_none() {
                self.source.set_record(id, unopened).await?;
            }
            self.source.delete_record(UNOPENED).await?;
        }
        self.update(id, own.or(unopened), |good| good).await
    }

    /// Records a finished backup of a snapshot that was taken at `time`. One that the user has
    /// chosen may be old, and does not make the last good backup older.
    pub(super) async fn record_success(&self, id: &str, time: i64, is_chosen: bool) -> Outcome {
        let records = self.source.records().await?;
        self.update(id, records.get(id), |good| good.filter(|_| is_chosen).max(Some(time))).await
    }

    fn has_name(&self, record: &Value) -> bool {
        record["repository"].as_str() == Some(&self.name)
    }

    /// `good` maps the time of the last good backup to the new one.
    async fn update(
        &self,
        id: &str,
        old: Option<&Value>,
        good: impl FnOnce(Option<i64>) -> Option<i64>,
    ) -> Outcome {
        let old = old.cloned().unwrap_or_default();
        let max_age = self.max_age.map(|age| age.as_secs()).or(old["max_age"].as_u64());
        let new = json!({
            "repository": self.name,
            "since": old["since"].as_i64().unwrap_or(self.target.world.clock.wall().seconds),
            "good": good(old["good"].as_i64()),
            "max_age": max_age.filter(|seconds| *seconds > 0),
        });
        if new == old {
            return Ok(());
        }
        self.source.set_record(id, &new).await
    }
}
