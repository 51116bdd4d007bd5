//! What a recovery will do, and whether the operator has allowed it.

use std::collections::{BTreeMap, BTreeSet};

use blockstore::{
    map::{JournalLoss, MAIN},
    rebuild::{Doubt, Plan, PlannedServer},
};
use client::failure::{Failure, Kind, Outcome};
use fs::layout::geometry::SUPERBLOCK;
use serde_json::{Value, json};

use super::{
    loss::{self, list},
    record::{Label, LossRow},
};

/// A plan, and the losses that the operator accepts.
pub struct Proposal {
    /// The new volume map.
    pub plan: Plan,
    /// The block servers that the operator has given up.
    pub without: BTreeSet<u64>,
    /// The term and the index of the last entry in a surviving coordinator's log.
    pub log_position: Option<(u64, u64)>,
    accept_data_loss: bool,
    /// The host and the owner of each session that a surviving coordinator knows.
    pub(super) clients: BTreeMap<u64, String>,
}

impl Proposal {
    pub(super) fn new(plan: Plan, without: BTreeSet<u64>, accept_data_loss: bool) -> Self {
        Self { plan, without, log_position: None, accept_data_loss, clients: BTreeMap::new() }
    }

    /// The servers that have not reported, and that the operator has not given up.
    pub fn missing(&self) -> Vec<u64> {
        let missing = self.plan.missing.iter().map(|server| server.0);
        missing.filter(|server| !self.without.contains(server)).collect()
    }

    /// The number of groups with each doubt.
    pub fn doubts(&self) -> BTreeMap<Label, usize> {
        let mut counts = BTreeMap::new();
        for doubt in self.plan.doubts.values() {
            *counts.entry(Label::from(*doubt)).or_default() += 1;
        }
        counts
    }

    /// Describes each journal that lacks a read quorum.
    pub fn lost_syncs(&self) -> Vec<String> {
        self.plan.journal_losses.iter().map(|loss| self.describe(loss)).collect()
    }

    pub(super) fn describe(&self, loss: &JournalLoss) -> String {
        let client =
            self.clients.get(&loss.session.0).map(|it| format!(" ({})", it.escape_debug()));
        loss::describe(loss) + &client.unwrap_or_default()
    }

    /// Whether a server that has not reported yet could make the plan acceptable.
    pub(super) fn awaits_servers(&self) -> bool {
        !self.missing().is_empty() || (self.without.is_empty() && self.check().is_err())
    }

    /// Fails unless the plan may be executed.
    pub fn check(&self) -> Outcome {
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
        } else if !plan.journal_losses.is_empty() && !self.accept_data_loss {
            format!(
                "the last syncs of session {} may be only on block servers that are gone: start one of \
                 those if you can. To recover without those syncs, pass --accept-data-loss",
                list(plan.journal_losses.iter().map(|loss| loss.session.0))
            )
        } else {
            return Ok(());
        };
        Err(Failure::new(Kind::Unreachable, format!("nothing was changed; {message}")))
    }

    /// The plan as JSON.
    pub fn json(&self) -> Value {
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
            "log_position": self.log_position.map(|(term, index)| json!({"term": term, "index": index})),
            "doubtful_groups": self.doubts(),
            "journal_losses": self.plan.journal_losses.iter().map(LossRow::new).collect::<Vec<_>>(),
        })
    }
}
