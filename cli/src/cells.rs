//! The table cells of coordinators, block servers, sessions and registrations.

use std::time::Duration;

use runtime::membership::Registration;
use serde_json::Value;
use server::admin::rows::{CoordinatorRow, ServerRow, SessionRow};

use crate::output;

/// A row of a table of `plumeria status`.
pub(crate) trait Cells {
    fn cells(&self) -> Vec<String>;
}

impl Cells for CoordinatorRow {
    fn cells(&self) -> Vec<String> {
        let number = |field: &dyn Fn(&replica::Status) -> u64| {
            self.status.as_ref().map_or_else(|| "-".to_owned(), |status| field(status).to_string())
        };
        vec![
            self.node.to_string(),
            self.group.clone(),
            self.state().to_owned(),
            number(&|status| status.term.0),
            number(&|status| status.applied.0),
            self.address.clone(),
        ]
    }
}

impl Cells for ServerRow {
    fn cells(&self) -> Vec<String> {
        let space = self.0.space;
        vec![
            self.0.server.0.to_string(),
            self.state_cell(),
            output::bytes(space.free),
            output::bytes(space.total),
            output::seconds(self.0.lease_left),
            self.0.incarnation.0.to_string(),
            self.address(),
        ]
    }
}

impl Cells for SessionRow {
    fn cells(&self) -> Vec<String> {
        let dirty = self.stats["dirty_bytes"].as_u64();
        vec![
            self.session.to_string(),
            self.state().name().to_owned(),
            output::seconds(self.lease_left),
            dirty.map_or_else(|| "-".to_owned(), output::bytes),
            self.locks.to_string(),
            self.location.clone(),
        ]
    }
}

impl Cells for Registration {
    /// The node, host, process ID, and mount point or address.
    fn cells(&self) -> Vec<String> {
        let field = |key: &str| match &self.info[key] {
            Value::String(text) => text.clone(),
            Value::Null => "-".to_owned(),
            other => other.to_string(),
        };
        vec![self.node.clone(), field("host"), field("pid"), field("what")]
    }
}

/// The cells of `plumeria server ls`: replicas, pending backfill and space.
pub(crate) fn placement(row: &ServerRow) -> Vec<String> {
    let (backlog, rate) = (row.0.owed, row.0.pace);
    let eta = match (backlog, rate) {
        (0, _) => "-".to_owned(),
        (_, 0) => "?".to_owned(),
        (backlog, rate) => output::seconds(Duration::from_secs_f64(backlog as f64 / rate as f64)),
    };
    vec![
        row.0.server.0.to_string(),
        row.state_cell(),
        row.0.groups.to_string(),
        row.0.missing.to_string(),
        output::bytes(backlog),
        eta,
        row.0.weight.to_string(),
        if row.0.domain.is_empty() { "-".to_owned() } else { row.0.domain.clone() },
        output::bytes(row.0.space.free),
        output::bytes(row.0.space.total),
        row.address(),
    ]
}
