//! The problems of backups and standbys.

use world::shell::quoted;

use super::problem::{Problem, degraded};
use crate::{finding::BackupFault, format::time_span};

/// The backups of one volume in one repository.
pub(super) struct Backups<'a> {
    /// Quoted for a shell.
    pub(super) cluster: &'a str,
    pub(super) volume: &'a str,
    pub(super) repository: &'a str,
    pub(super) repository_id: &'a str,
}

impl Backups<'_> {
    pub(super) fn overdue(&self, age_seconds: u64) -> Problem {
        let Self { volume, repository, .. } = self;
        let age = time_span(age_seconds);
        degraded(
            "backup_overdue",
            format!("volume {volume} has had no good backup in {repository} for {age}"),
            self.remedy(&format!("see the log of the backup's unit, or run {}", self.create())),
        )
    }

    pub(super) fn problem(&self, fault: BackupFault) -> Problem {
        let Self { volume, repository, .. } = self;
        let failed = |verb: &str| {
            let action = format!("see the log of the backup's unit, or run {}", self.chore(verb));
            let summary = format!("the last `backup {verb}` of {repository} has not succeeded");
            degraded("backup_upkeep_failed", summary, self.remedy(&action))
        };
        match fault {
            BackupFault::PruneFailed => failed("prune"),
            BackupFault::CheckFailed => failed("verify"),
            BackupFault::Damaged(count) => degraded(
                "backup_damaged",
                format!("{repository}, where volume {volume} is backed up, has damaged backups: {count}"),
                self.remedy(&format!(
                    "a new backup repairs what it can, and a check names the rest: run {}, and then {}",
                    self.create(),
                    self.chore("verify")
                )),
            ),
            BackupFault::RestoreFailed => degraded(
                "backup_upkeep_failed",
                format!("the last restore of the standby volume {volume} has not succeeded"),
                self.remedy(&format!("see the log of the restore, or run {}", self.restore())),
            ),
            BackupFault::StandbyOverdue(seconds) => degraded(
                "standby_overdue",
                format!("the standby volume {volume} has data from {} ago", time_span(seconds)),
                self.remedy(&format!("check that the primary makes backups, and run {}", self.restore())),
            ),
        }
    }

    fn restore(&self) -> String {
        let repository = quoted(self.repository);
        let volume = quoted(self.volume);
        format!("`plumeria backup restore {repository} {} --volume {volume}`", self.cluster)
    }

    fn create(&self) -> String {
        let repository = quoted(self.repository);
        let volume = quoted(self.volume);
        format!("`plumeria backup create {} {repository} --volume {volume}`", self.cluster)
    }

    fn chore(&self, verb: &str) -> String {
        let repository = quoted(self.repository);
        let volume = quoted(self.volume);
        format!("`plumeria backup {verb} {repository} --report {} --volume {volume}`", self.cluster)
    }

    fn remedy(&self, action: &str) -> String {
        let record = quoted(&format!("/backups/{}/{}", self.volume, self.repository_id));
        format!(
            "{action} where PLUMERIA_BACKUP_KEY_FILE is set; if the repository is no longer used, run \
             `plumeria registry delete {} {record}`",
            self.cluster
        )
    }
}
