//! Shows the plan, the progress and the report of a recovery, and asks for confirmation.

use std::io::{IsTerminal as _, Write as _};

use async_trait::async_trait;
use client::failure::{Failure, Kind, OrFail as _, Outcome};
use indicatif::ProgressBar;
use server::recover::{
    Operator,
    directory::has_state,
    plan::Proposal,
    progress::{Meter, Progress, Step, Unit},
    record::Label,
    report::Report,
    target::Target,
};
use world::World;

use crate::output::{self, Output};

/// The most paths of each label that the terminal shows. The report file has all.
const MAX_SHOWN: usize = 20;

/// The operator at this process's terminal.
pub(super) struct Terminal {
    pub(super) output: Output,
    pub(super) is_dry_run: bool,
}

struct Bar(ProgressBar);

impl Meter for Bar {
    fn advance(&self) {
        self.0.inc(1);
    }

    fn set_position(&self, position: u64) {
        self.0.set_position(position);
    }

    fn set_message(&self, message: String) {
        self.0.set_message(message);
    }
}

impl Progress for Terminal {
    fn begin(&self, step: Step<'_>) {
        self.output.line(&match step {
            Step::Surveying(address) => format!("waiting for the block servers at {address}"),
            Step::EndingDryRun => "dry run: nothing was changed".to_owned(),
            Step::Resyncing => "resyncing the chains".to_owned(),
            Step::Replaying(volume) => format!("replaying the journals of volume {volume}"),
            Step::Checking(volume) => format!("checking volume {volume}"),
            Step::AwaitingLeases(left) => {
                format!("waiting {} for the leases of the old mounts to end", output::seconds(left))
            }
        });
    }

    fn meter(&self, unit: Unit, length: u64) -> Box<dyn Meter> {
        let template = match unit {
            Unit::Groups => "{wide_bar} {pos}/{len} groups, {per_sec}, {eta} left",
            Unit::Names => "{wide_bar} {pos}/{len} names, {per_sec}, {eta} left",
            _ => "listing blocks {wide_bar} {percent}%, {eta} left; {msg}",
        };
        Box::new(Bar(output::progress_bar(length, template)))
    }
}

#[async_trait]
impl Operator for Terminal {
    fn show_plan(&self, proposal: &Proposal, target: &Target, survivor: Option<u64>) {
        print_plan(proposal, target, survivor, self.output);
        if self.is_dry_run {
            self.output.json(&proposal.json());
        }
    }

    async fn confirm(&self, world: &World) -> Outcome {
        if !std::io::stdin().is_terminal() {
            return Err(Failure::usage(
                "nothing was changed, because there is no terminal to confirm the plan on: pass --yes",
            ));
        }
        let ask = || {
            write!(std::io::stderr(), "This cannot be undone. Type `yes` to continue: ")?;
            let mut answer = String::new();
            std::io::stdin().read_line(&mut answer).map(|_| answer)
        };
        let answer =
            world.blocking(ask).await.or_fail(Kind::Failed, || "cannot read the answer".into())?;
        if answer.trim().eq_ignore_ascii_case("yes") {
            Ok(())
        } else {
            Err(Failure::new(Kind::Failed, "not confirmed; nothing was changed"))
        }
    }

    fn show_report(&self, report: &Report<'_>, target: &Target) {
        print_report(report, target, self.output);
    }
}

fn print_plan(proposal: &Proposal, target: &Target, survivor: Option<u64>, output: Output) {
    let plan = &proposal.plan;
    let present = plan.servers.iter().map(|row| {
        let counts = [row.blocks, row.current_groups as u64, row.stale_groups as u64];
        let names = [row.server.to_string(), "up".to_owned(), row.address.to_string()];
        names.into_iter().chain(counts.map(|count| count.to_string())).collect()
    });
    let absent = |state: &str, node: u64| vec![node.to_string(), state.to_owned()];
    let missing = proposal.missing().into_iter().map(|node| absent("missing", node));
    let excluded = proposal.without.iter().map(|node| absent("excluded", *node));
    output.heading("Block servers");
    output.table(
        &["server", "state", "address", "blocks", "current groups", "stale groups"],
        present.chain(missing).chain(excluded).collect(),
    );
    if !plan.has_records {
        output.line("These servers have no records of their chains. Check that none is missing from the list.");
    }
    output.heading("Plan");
    let groups = output::count(plan.bits.groups(), "group");
    let copies = output::count(plan.replication, "replica");
    output.line(&format!(
        "- Rebuild the volume map with {groups} of {copies}. Stale replicas are overwritten."
    ));
    for (label, count) in proposal.doubts() {
        let name = label.describe().0;
        output.line(&format!("- Report the files in {count} {name} groups."));
    }
    output.line(
        "- End all sessions and replay their journals. Mounts lose what they have not synced.",
    );
    for loss in proposal.lost_syncs() {
        output.line(&format!("- Accept that {loss}."));
    }
    output.line(&match survivor {
            Some(node) => {
                format!("- Keep the registry, weights and failure domains as coordinator {node} last saw them.")
            }
            None => "- Start with an empty registry, weights by size and no failure domains.".to_owned(),
        });
    if let Some((term, index)) = proposal.log_position {
        output.line(&format!("  Its log ends in term {term} at entry {index}."));
    }
    for config in &target.coordinators {
        let backup =
            if has_state(config) { ", and keep a backup of the old state there" } else { "" };
        output.line(&format!(
            "- Write the state of coordinator {} to {}{backup}.",
            config.node,
            config.dir.display()
        ));
    }
    output.line("- Exclude all other coordinators. Their state can never be used again.");
}

fn print_report(report: &Report<'_>, target: &Target, output: Output) {
    output.json(&report.json());
    output.heading("Journals");
    let rows = report.journals().iter().map(|row| {
        let result = row.error.clone().unwrap_or_else(|| "replayed".to_owned());
        let [slot, session] = [row.slot.into(), row.session].map(|number| number.to_string());
        vec![row.volume.clone(), slot, session, row.records.to_string(), result]
    });
    output.table(&["volume", "slot", "session", "records", "result"], rows.collect());
    print_list("lost syncs, which `plumeria health` reports too", &report.lost_syncs(), output);
    let mut labels: Vec<Label> = report.findings.files.values().copied().collect();
    labels.sort_unstable();
    labels.dedup();
    for label in labels {
        let (name, meaning) = label.describe();
        let files = report.findings.files.iter().filter(|(_, own)| **own == label);
        let paths: Vec<String> = files.map(|(path, _)| path.escape_debug().to_string()).collect();
        print_list(&format!("{name}: {meaning}"), &paths, output);
    }
    print_list("damage that `plumeria fsck` reports", &report.findings.damage, output);
    output.line(&format!(
        "recovered; files checked: {}; report: {}",
        report.findings.checked_files,
        report.file().display()
    ));
    for step in target.next_steps() {
        output.line(&format!("next: {step}"));
    }
    if let Some(command) = report.acknowledgement(target) {
        output.line(&format!(
            "next: check the files that those clients wrote last, then run `{command}`"
        ));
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
