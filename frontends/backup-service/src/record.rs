//! Writes the registry's records of a volume's backups, from which they are monitored.

use std::{collections::BTreeMap, time::Duration};

use backup::Place;
use client::failure::Outcome;
use runtime::snapshots::Target;

use crate::{
    backup_record::{Attempt, Chore, LastBackup, Record, Standby, Unfinished},
    backup_source::BackupSource,
};

/// The registry takes no larger record.
const MAX_RECORD_BYTES: usize = 1024;
const MAX_ERROR_BYTES: usize = 250;
const MAX_NAME_BYTES: usize = 200;
/// The records of repositories that could not be opened, so that their IDs are unknown. They are few,
/// because the role `backup` may have only 16 records for a volume.
const UNOPENED: [&str; 4] = ["0", "1", "2", "3"];

/// The records of one volume, by the IDs of their repositories.
type Records = BTreeMap<String, Record>;

/// Keeps the records of one volume for one place.
pub struct Recorder<'a> {
    target: &'a Target<'a>,
    source: BackupSource<'a>,
    /// The repository's URL or path.
    name: String,
}

/// What a cluster knows about a repository before a chore.
#[derive(Clone, Debug, Default)]
pub struct Known {
    /// The volume's name, and the time of the snapshot of its last good backup.
    pub last_backup: Option<(String, i64)>,
    /// See [`Found::is_unmarked`].
    pub has_unmarked_damage: bool,
}

/// What a chore has found.
#[derive(Clone, Copy, Debug)]
pub struct Found {
    /// The number of damaged backups.
    pub damaged: u64,
    /// The repository has no marker of the damage, so only a check of all data finds it again.
    pub is_unmarked: bool,
}

/// A limit stays until it is changed, and zero ends it.
fn limit(new: Option<Duration>, old: Option<u64>) -> Option<u64> {
    new.map(|age| age.as_secs()).or(old).filter(|seconds| *seconds > 0)
}

fn is_unopened(id: &str) -> bool {
    UNOPENED.contains(&id)
}

/// A free one of [`UNOPENED`], or else the one with the oldest failure, preferably without a limit.
fn least_needed(records: &Records) -> &'static str {
    let need = |it: &Record| (it.max_age.is_some(), it.attempt.as_ref().map(|it| it.time));
    UNOPENED.into_iter().min_by_key(|id| records.get(*id).map(need)).unwrap_or(UNOPENED[0])
}

impl<'a> Recorder<'a> {
    /// For the volume of `target`.
    #[must_use]
    pub fn new(target: &'a Target<'a>, place: &Place) -> Self {
        let mut name = place.absolute_name().replace(char::is_control, "?");
        name.truncate(name.floor_char_boundary(MAX_NAME_BYTES));
        Self { target, source: BackupSource::new(target), name }
    }

    /// Records a backup that could not open its repository, and starts the age of that, unless it has one.
    pub async fn record_unopened(&self, max_age: Option<Duration>, error: &str) -> Outcome {
        let records = self.records().await?;
        let is_known = |(id, it): &(&String, &Record)| {
            !is_unopened(id) && it.since.is_some() && self.is_place_of(it)
        };
        if let Some((id, _)) = records.iter().find(is_known) {
            return self.record_failure(id, error).await;
        }
        let id = if let Some((id, _)) = self.unopened(&records) {
            id
        } else {
            let id = least_needed(&records);
            self.source.delete_record(id).await?;
            id
        };
        self.update(id, |record| self.start_age(record, max_age)).await?;
        self.record_failure(id, error).await?;
        self.stop_stray_ages().await
    }

    /// The record that stands for this place until its repository is opened.
    fn unopened<'r>(&self, records: &'r Records) -> Option<(&'static str, &'r Record)> {
        let mut all = UNOPENED.into_iter().filter_map(|id| Some((id, records.get(id)?)));
        all.find(|(_, it)| self.is_place_of(it))
    }

    /// A place that was never opened and has no limit on its age may be a typing error. Its age must
    /// not stand for that of the volume's working backups.
    async fn stop_stray_ages(&self) -> Outcome {
        let records = self.records().await?;
        let has_working = records.iter().any(|(id, it)| !is_unopened(id) && it.since.is_some());
        for (id, record) in records {
            if has_working && is_unopened(&id) && record.since.is_some() && record.max_age.is_none()
            {
                let record = Record { since: None, ..record };
                self.source.set_record(&id, &serde_json::json!(record)).await?;
            }
        }
        Ok(())
    }

    /// Records that a backup to the repository `id` has failed.
    pub(super) async fn record_failure(&self, id: &str, error: &str) -> Outcome {
        let error =
            error[..error.floor_char_boundary(MAX_ERROR_BYTES)].replace(char::is_control, " ");
        self.update(id, |it| it.attempt = Some(Attempt { time: self.now(), error: Some(error) }))
            .await
    }

    /// Starts the age of the repository `id`, unless it has one. Continues that of the attempts that
    /// could not open it at this place. Returns the volume's last backup there.
    pub(super) async fn record_start(
        &self,
        id: &str,
        max_age: Option<Duration>,
    ) -> Outcome<Option<LastBackup>> {
        let records = self.records().await?;
        let own = records.get(id).filter(|it| it.since.is_some());
        let unopened = self.unopened(&records);
        let start = |record: &mut Record| {
            if let Some((_, unopened)) = unopened.filter(|_| own.is_none()) {
                (record.since, record.max_age) = (unopened.since, unopened.max_age);
                record.attempt.clone_from(&unopened.attempt);
            }
            self.start_age(record, max_age);
            record.attempt.get_or_insert(Attempt { time: self.now(), error: None });
        };
        self.update(id, start).await?;
        if let Some((unopened, _)) = unopened {
            self.source.delete_record(unopened).await?;
        }
        self.stop_stray_ages().await?;
        Ok(own.and_then(|own| own.last.clone().or(own.good.map(LastBackup::At))))
    }

    fn start_age(&self, record: &mut Record, max_age: Option<Duration>) {
        record.since.get_or_insert(self.now());
        record.max_age = limit(max_age, record.max_age);
    }

    /// Records a finished backup of a snapshot that was taken at `time`. One that the user has
    /// chosen may be old, and does not make the last good backup older. An incomplete backup is no
    /// good one, and has no `time`.
    pub(super) async fn record_success(
        &self,
        id: &str,
        (time, is_chosen): (Option<i64>, bool),
        last: Option<LastBackup>,
    ) -> Outcome {
        let finish = |record: &mut Record| {
            record.good = record.good.filter(|_| is_chosen || time.is_none()).max(time);
            let error =
                Some("some files are unreadable; `plumeria backup losses` names them".to_owned());
            record.attempt = time.is_none().then(|| Attempt { time: self.now(), error });
            if last.is_some() {
                // A volume with changes of its own is no standby.
                (record.last, record.standby) = (last, None);
                record.unfinished.remove(&Chore::Restore);
            }
        };
        self.update(id, finish).await
    }

    /// Records that the volume holds a backup of `time` from the repository `id`.
    pub async fn record_standby(&self, id: &str, time: i64, max_age: Option<Duration>) -> Outcome {
        let follow = |record: &mut Record| {
            let max_age = limit(max_age, record.standby.and_then(|it| it.max_age));
            record.standby = Some(Standby { time, max_age });
            record.unfinished.remove(&Chore::Restore);
        };
        self.update(id, follow).await
    }

    /// The ID under which the volume has a record of this place, for when that cannot be opened.
    pub async fn known_id(&self) -> Outcome<Option<String>> {
        let mut records = self.records().await?.into_iter();
        Ok(records.find(|(id, it)| !is_unopened(id) && self.is_place_of(it)).map(|(id, _)| id))
    }

    /// Whether the volume follows the repository `id`.
    pub async fn is_standby(&self, id: &str) -> Outcome<bool> {
        let follows =
            |it: &Record| it.standby.is_some() || it.unfinished.contains_key(&Chore::Restore);
        Ok(self.records().await?.get(id).is_some_and(follows))
    }

    /// Records that `chore` begins on the repository `id`.
    pub async fn record_chore_start(&self, id: &str, chore: Chore) -> Outcome<Known> {
        let (volume, mut known) = (&self.target.connector.volume().name, Known::default());
        let start = |record: &mut Record| {
            let begun = Unfinished { since: self.now(), has_failed: false };
            record.unfinished.entry(chore).or_insert(begun);
            known.last_backup = record.good.map(|time| (volume.clone(), time));
            known.has_unmarked_damage = record.is_unmarked;
        };
        self.update(id, start).await?;
        Ok(known)
    }

    /// Records that `chore` has failed.
    pub async fn record_chore_failure(&self, id: &str, chore: Chore) -> Outcome {
        let failed = Unfinished { since: self.now(), has_failed: true };
        self.update(id, |it| it.unfinished.entry(chore).or_insert(failed).has_failed = true).await
    }

    /// Records that `chore` has ended. Only a check shows that earlier damage is gone.
    pub async fn record_chore_end(&self, id: &str, chore: Chore, found: Found) -> Outcome {
        let end = |record: &mut Record| {
            record.unfinished.remove(&chore);
            if chore == Chore::Verify || record.damaged == 0 {
                (record.damaged, record.is_unmarked) = (found.damaged, found.is_unmarked);
            }
        };
        self.update(id, end).await
    }

    fn is_place_of(&self, record: &Record) -> bool {
        record.repository.trim_end_matches('/') == self.name.trim_end_matches('/')
    }

    fn now(&self) -> i64 {
        self.target.world.clock.wall().seconds
    }

    async fn records(&self) -> Outcome<Records> {
        let parse = |(id, value)| (id, serde_json::from_value(value).unwrap_or_default());
        Ok(self.source.records().await?.into_iter().map(parse).collect())
    }

    async fn update(&self, id: &str, change: impl FnOnce(&mut Record)) -> Outcome {
        let old = self.records().await?.remove(id).unwrap_or_default();
        let mut new = Record { repository: self.name.clone(), ..old.clone() };
        change(&mut new);
        while serde_json::json!(new).to_string().len() > MAX_RECORD_BYTES
            && new.attempt.as_mut().and_then(|it| it.error.as_mut()?.pop()).is_some()
        {}
        if new == old {
            return Ok(());
        }
        self.source.set_record(id, &serde_json::json!(new)).await
    }
}
