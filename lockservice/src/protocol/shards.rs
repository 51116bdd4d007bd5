//! Read-only listings merged across all shards.
//!
//! The shards are read one at a time, so a moving group may appear twice or not at all.

use std::sync::Arc;

use world::Time;

use crate::protocol::{
    error::Error,
    group::Shard,
    message::{GroupRow, LoadRow, LockRows, SessionRow},
    service::{Reports, Service},
};

/// Every shard of the service behind `home`, home first.
async fn all(home: Arc<dyn Service>, deadline: Time) -> Result<Vec<Arc<dyn Service>>, Error> {
    let shards = home.groups(deadline).await?.shards;
    let others = (1..shards).map(|shard| home.shard(Shard(shard)).ok_or(Error::Unreachable));
    let others = others.collect::<Result<Vec<_>, Error>>()?;
    Ok(std::iter::once(home).chain(others).collect())
}

/// Lists the holders and waiters of all shards.
///
/// # Errors
/// If a shard does not reply.
pub async fn locks(home: Arc<dyn Service>, deadline: Time) -> Result<LockRows, Error> {
    let mut rows = LockRows::default();
    for shard in all(home, deadline).await? {
        let more = shard.locks(deadline).await?;
        rows.locks.extend(more.locks);
        rows.waiters.extend(more.waiters);
        rows.claims.extend(more.claims);
        rows.cut |= more.cut;
    }
    rows.locks.sort_by_key(|row| row.span);
    Ok(rows)
}

/// Lists the home shard's sessions, with lock counts summed over all shards.
///
/// # Errors
/// If a shard does not reply.
pub async fn list_sessions(
    home: Arc<dyn Service>,
    reports: Reports,
    deadline: Time,
) -> Result<Vec<SessionRow>, Error> {
    let shards = all(home, deadline).await?;
    let mut rows = Vec::new();
    for (number, shard) in shards.iter().enumerate() {
        let reports = if number == 0 { reports.clone() } else { Reports::Omitted };
        let found = shard.list_sessions(reports, deadline).await?;
        if number == 0 {
            rows = found;
            continue;
        }
        for row in &mut rows {
            let here = found.iter().find(|here| here.session == row.session);
            let counts = here.map_or((0, 0, 0), |h| (h.spans, h.names, h.waiting));
            row.spans += counts.0;
            row.names += counts.1;
            row.waiting += counts.2;
        }
    }
    Ok(rows)
}

/// Returns the number of shards, and the placement and load of each group.
///
/// # Errors
/// If a shard does not reply.
pub async fn groups(
    home: Arc<dyn Service>,
    deadline: Time,
) -> Result<(u32, Vec<(GroupRow, LoadRow)>), Error> {
    let assignment = home.groups(deadline).await?;
    let mut loads = Vec::new();
    for shard in all(home, deadline).await? {
        loads.push(shard.load(deadline).await?);
    }
    let load = |row: &GroupRow| {
        let there = loads.get(row.shard.0 as usize).into_iter().flatten();
        let found = there.copied().find(|load| load.group == row.group);
        found.unwrap_or(LoadRow { group: row.group, spans: 0, waiters: 0, asked: 0 })
    };
    let rows = assignment.groups.iter().map(|row| (*row, load(row))).collect();
    Ok((assignment.shards, rows))
}
