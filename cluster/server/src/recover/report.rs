//! The result of a recovery: the journals, the files in doubt, and the next steps.

use std::path::PathBuf;

use client::failure::{Failure, Kind, Outcome};
use serde_json::{Value, json};
use world::shell::quoted;

use super::{
    directory,
    numbers::Numbers,
    plan::Proposal,
    record::{JournalRow, Label, Record},
    target::Target,
    volume::Findings,
};

/// A finished recovery.
pub struct Report<'a> {
    proposal: &'a Proposal,
    record: &'a Record,
    /// The result of the check of the file systems.
    pub findings: Findings,
    /// The directory with the report and the backup.
    dir: PathBuf,
}

impl<'a> Report<'a> {
    pub(super) fn new(
        proposal: &'a Proposal,
        record: &'a Record,
        findings: Findings,
        target: &Target,
        numbers: Numbers,
    ) -> Self {
        Self { proposal, record, findings, dir: directory::finished(target.coordinator(), numbers) }
    }

    /// The journals that had records.
    pub fn journals(&self) -> &[JournalRow] {
        &self.record.journals
    }

    /// Describes each journal that was replayed without a read quorum.
    pub fn lost_syncs(&self) -> Vec<String> {
        self.record.journal_losses.iter().map(|row| self.proposal.describe(&row.loss())).collect()
    }

    /// The command that removes the lost syncs from `plumeria health`, if there are any.
    pub fn acknowledgement(&self, target: &Target) -> Option<String> {
        let sessions =
            self.record.journal_losses.iter().map(|row| row.loss().session.0.to_string());
        let sessions = sessions.reduce(|all, next| format!("{all} {next}"))?;
        Some(format!("plumeria recover acknowledge-loss {} {sessions}", quoted(&target.path)))
    }

    /// The file that has this report as JSON.
    pub fn file(&self) -> PathBuf {
        self.dir.join(directory::REPORT)
    }

    /// Fails if data is lost or may be wrong.
    pub(super) fn check(&self) -> Outcome {
        // A lost group may have held whole directories or journals, which leave no name behind.
        let is_damaged = self.findings.files.values().any(|label| label.is_damage())
            || !self.findings.damage.is_empty()
            || self.record.worst_doubt() >= Some(Label::Stale)
            || !self.record.journal_losses.is_empty()
            || self.journals().iter().any(|row| row.error.is_some());
        if !is_damaged {
            return Ok(());
        }
        let message = format!(
            "the cluster is recovered, but some data is lost or doubtful: see {}",
            self.file().display()
        );
        Err(Failure::new(Kind::Damage, message))
    }

    /// The report as JSON.
    pub fn json(&self) -> Value {
        let file = |(path, label): (&String, &Label)| json!({"path": path, "state": label});
        let mut report = self.proposal.json();
        report["generation"] = json!(self.record.generation);
        report["backup"] = json!(self.dir.to_string_lossy());
        report["journals"] = json!(self.record.journals);
        report["journal_losses"] = json!(self.record.journal_losses);
        report["checked_files"] = json!(self.findings.checked_files);
        report["files"] = self.findings.files.iter().map(file).collect();
        report["damage"] = json!(self.findings.damage);
        report
    }
}
