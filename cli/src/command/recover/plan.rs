//! Shows what a recovery will do, refuses what the operator has not allowed, and asks for
//! confirmation.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
    io::{IsTerminal as _, Write as _},
};

use blockstore::{
    map::MAIN,
    rebuild::{Doubt, Plan, PlannedServer},
};
use client::failure::{Failure, Kind, OrFail as _, Outcome};
use fs::layout::geometry::SUPERBLOCK;
use serde_json::{Value, json};
use world::World;

use super::{
    directory::{self, Survivor},
    record::Label,
    target::Target,
};
use crate::output::{self, Output};

/// A plan, and the losses that the operator accepts.
pub(super) struct Proposal {
    pub(super) plan: Plan,
    without: BTreeSet<u64>,
    accept_data_loss: bool,
}

/// Formats numbers as `--without` takes them.
pub(super) fn list(numbers: impl IntoIterator<Item = impl Display>) -> String {
    numbers.into_iter().map(|number| number.to_string()).collect::<Vec<_>>().join(",")
}

impl Proposal {
    pub(super) fn new(plan: Plan, without: BTreeSet<u64>, accept_data_loss: bool) -> Self {
        Self { plan, without, accept_data_loss }
    }

    /// The servers that have not reported, and that the operator has not given up.
    fn missing(&self) -> Vec<u64> {
        let missing = self.plan.missing.iter().map(|server| server.0);
        missing.filter(|server| !self.without.contains(server)).collect()
    }

    /// The number of groups with each doubt.
    fn doubts(&self) -> BTreeMap<Label, usize> {
        let mut counts = BTreeMap::new();
        for doubt in self.plan.doubts.values() {
            *counts.entry(Label::from(*doubt)).or_default() += 1;
        }
        counts
    }

    /// Whether a server that has not reported yet could make the plan acceptable.
    pub(super) fn awaits_servers(&self) -> bool {
        !self.missing().is_empty() || (self.without.is_empty() && self.check().is_err())
    }

    /// Fails unless the plan may be executed.
    pub(super) fn check(&self) -> Outcome {
        let (plan, missing) = (&self.plan, self.missing());
        let lacking = plan.doubts.values().filter(|doubt| **doubt >= Doubt::Stale).count();
        let message = if !missing.is_empty() {
            format!(
                "block server {} has not reported: start it with this coordinator's address in its \
                 configuration. If it is lost for good, pass --without {}",
                list(&missing),
                list(self.without.iter().chain(&missing))
            )
        } else if plan.doubts.get(&plan.bits.of(MAIN, SUPERBLOCK.0)) == Some(&Doubt::Lost) {
            "no block server that has reported holds the superblock, without which no file can be \
             read: start the other block servers"
                .to_owned()
        } else if lacking > 0 && !self.accept_data_loss {
            format!(
                "{lacking} of {} groups have no current replica: start the other block servers. To \
                 recover the rest and get a list of the affected files, pass --accept-data-loss",
                plan.bits.groups()
            )
        } else {
            return Ok(());
        };
        Err(Failure::new(Kind::Unreachable, format!("nothing was changed; {message}")))
    }

    pub(super) fn json(&self) -> Value {
        let server = |row: &PlannedServer| {
            json!({
                "node": row.server.0,
                "address": row.address.to_string(),
                "blocks": row.blocks,
                "current_groups": row.current_groups,
                "stale_groups": row.stale_groups,
            })
        };
        json!({
            "block_servers": self.plan.servers.iter().map(server).collect::<Vec<_>>(),
            "missing_servers": self.missing(),
            "excluded_servers": self.without,
            "groups": self.plan.bits.groups(),
            "copies": self.plan.replication,
            "doubtful_groups": self.doubts(),
        })
    }

    pub(super) fn print(&self, target: &Target, survivor: Option<&Survivor>, output: Output) {
        let plan = &self.plan;
        let present = plan.servers.iter().map(|row| {
            let counts = [row.blocks, row.current_groups as u64, row.stale_groups as u64];
            let names = [row.server.to_string(), "up".to_owned(), row.address.to_string()];
            names.into_iter().chain(counts.map(|count| count.to_string())).collect()
        });
        let absent = |state: &str, node: u64| vec![node.to_string(), state.to_owned()];
        let missing = self.missing().into_iter().map(|node| absent("missing", node));
        let excluded = self.without.iter().map(|node| absent("excluded", *node));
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
        for (label, count) in self.doubts() {
            let name = label.describe().0;
            output.line(&format!("- Report the files in {count} {name} groups."));
        }
        output.line(
            "- End all sessions and replay their journals. Mounts lose what they have not synced.",
        );
        output.line(&match survivor {
            Some(Survivor { node, .. }) => {
                format!("- Keep the registry, weights and failure domains as coordinator {node} last saw them.")
            }
            None => "- Start with an empty registry, equal weights and no failure domains.".to_owned(),
        });
        for config in &target.coordinators {
            let backup = if directory::has_state(config) {
                ", and keep a backup of the old state there"
            } else {
                ""
            };
            output.line(&format!(
                "- Write the state of coordinator {} to {}{backup}.",
                config.node,
                config.dir.display()
            ));
        }
        output.line("- Exclude all other coordinators. Their state can never be used again.");
    }
}

/// Asks the operator on the terminal.
pub(super) async fn confirm(world: &World) -> Outcome {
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
