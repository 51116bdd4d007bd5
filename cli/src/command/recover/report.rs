//! The result of a recovery: the journals, the files in doubt, and the next steps.

use std::path::PathBuf;

use client::failure::{Failure, Kind, Outcome};
use serde_json::{Value, json};

use super::{
    directory, loss,
    numbers::Numbers,
    plan::Proposal,
    record::{Label, Record},
    target::Target,
    volume::Findings,
};
use crate::output::Output;

/// The most paths of each label that the terminal shows. The report file has all.
const MAX_SHOWN: usize = 20;

/// A finished recovery.
pub(super) struct Report<'a> {
    proposal: &'a Proposal,
    record: &'a Record,
    findings: Findings,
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

    pub(super) fn json(&self) -> Value {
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

    /// Prints the report. Fails if data is lost or may be wrong.
    pub(super) fn print(&self, target: &Target, output: Output) -> Outcome {
        output.json(&self.json());
        output.heading("Journals");
        let mut journals = self.record.journals.iter();
        let rows = journals.clone().map(|row| {
            let result = row.error.clone().unwrap_or_else(|| "replayed".to_owned());
            let [slot, session] = [row.slot.into(), row.session].map(|number| number.to_string());
            vec![row.volume.clone(), slot, session, row.records.to_string(), result]
        });
        output.table(&["volume", "slot", "session", "records", "result"], rows.collect());
        let losses = self.record.journal_losses.iter().map(|row| loss::describe(&row.loss()));
        let losses: Vec<String> = losses.collect();
        print_list("lost syncs, which `plumeria health` reports too", &losses, output);
        let mut labels: Vec<Label> = self.findings.files.values().copied().collect();
        labels.sort_unstable();
        labels.dedup();
        for label in labels {
            let (name, meaning) = label.describe();
            let files = self.findings.files.iter().filter(|(_, own)| **own == label);
            let paths: Vec<String> =
                files.map(|(path, _)| path.escape_debug().to_string()).collect();
            print_list(&format!("{name}: {meaning}"), &paths, output);
        }
        print_list("damage that `plumeria fsck` reports", &self.findings.damage, output);
        let report = self.dir.join(directory::REPORT);
        output.line(&format!(
            "recovered; files checked: {}; report: {}",
            self.findings.checked_files,
            report.display()
        ));
        for step in target.next_steps() {
            output.line(&format!("next: {step}"));
        }
        // A lost group may have held whole directories or journals, which leave no name behind.
        let is_damaged = self.findings.files.values().any(|label| label.is_damage())
            || !self.findings.damage.is_empty()
            || self.record.worst_doubt() >= Some(Label::Stale)
            || !losses.is_empty()
            || journals.any(|row| row.error.is_some());
        if !is_damaged {
            return Ok(());
        }
        let message = format!(
            "the cluster is recovered, but some data is lost or doubtful: see {}",
            report.display()
        );
        Err(Failure::new(Kind::Damage, message))
    }
}

fn print_list(heading: &str, lines: &[String], output: Output) {
    if lines.is_empty() {
        return;
    }
    output.heading(heading);
    for line in lines.iter().take(MAX_SHOWN) {
        output.line(&format!("  {line}"));
    }
    if lines.len() > MAX_SHOWN {
        output.line(&format!("  and {} more", lines.len() - MAX_SHOWN));
    }
}
