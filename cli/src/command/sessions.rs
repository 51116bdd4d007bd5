//! `plumeria sessions`: shows the clients of the lock service.

use std::time::Duration;

use client::failure::{Kind, OrFail as _, Outcome};
use lockservice::message::SessionRow;
use serde_json::{Value, json};
use world::World;

use super::locks::{UNREACHABLE, millis, service};
use crate::{
    args::Cluster,
    output::{self, Output},
};

/// Prints the sessions, including expired ones that have not been recovered yet.
pub(crate) async fn run(
    world: &World,
    cluster: &Cluster,
    timeout: Duration,
    output: Output,
) -> Outcome {
    let service = service(world, cluster)?;
    let rows = lockservice::shards::list_sessions(
        service,
        lockservice::Reports::Fresh,
        world.clock.now() + timeout,
    )
    .await
    .or_fail(Kind::Unreachable, || UNREACHABLE.into())?;
    output.json(&json!({ "sessions": rows.iter().map(session_json).collect::<Vec<_>>() }));
    output.table(
        &[
            "session",
            "kind",
            "state",
            "lease left",
            "lock ranges",
            "locks",
            "waiting",
            "revoking",
            "owner",
        ],
        rows.iter().map(session_cells).collect(),
    );
    Ok(())
}

const fn state(row: &SessionRow) -> &'static str {
    match (row.live, row.lease_left.is_zero(), row.recoverer.is_some()) {
        (true, false, _) => "live",
        (true, true, _) => "silent",
        (false, _, true) => "recovering",
        (false, _, false) => "expired",
    }
}

fn session_cells(row: &SessionRow) -> Vec<String> {
    vec![
        row.session.0.to_string(),
        row.client.kind.to_string(),
        state(row).to_owned(),
        output::seconds(row.lease_left),
        row.spans.to_string(),
        row.names.to_string(),
        row.waiting.to_string(),
        row.flushing.to_string(),
        format!("{}:{}", row.client.host, row.client.owner),
    ]
}

fn session_json(row: &SessionRow) -> Value {
    json!({
        "session": row.session.0,
        "kind": row.client.kind.to_string(),
        "owner": row.client.owner,
        "host": row.client.host,
        "state": state(row),
        "recoverer": row.recoverer.map(|by| by.0),
        "lease_left_ms": millis(row.lease_left),
        "spans": row.spans,
        "names": row.names,
        "waiting": row.waiting,
        "flushing": row.flushing,
    })
}
