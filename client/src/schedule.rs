//! Takes the snapshots that the cluster's schedule wants. Every client that can write does this, so
//! the schedule runs whenever the volume can change. The volume map deletes the expired ones.

use std::time::Duration;

use blockstore::snapshot::{Catalog, Series, Snapshot};
use world::{Time, background};

use crate::{
    connect::Connector, error::Error, failure::Failure, snapshot_names::scheduled_name,
    snapshots::Requester,
};

const POLL_INTERVAL: Duration = Duration::from_secs(60);
/// A failed attempt may have stopped the writers, so it is not repeated soon.
const RETRY_INTERVAL: Duration = Duration::from_secs(600);

/// Follows the schedule, and never returns.
#[world::compile_once]
pub async fn run_schedule(connector: Connector) {
    let (clock, mut retry_at) = (&connector.world.clock, Time::ZERO);
    loop {
        // Other parts of the client report an unreachable cluster.
        if let Ok(catalog) = connector.catalog().await
            && (clock.now() >= retry_at
                || due(&connector, &catalog, clock.wall().seconds).is_empty())
        {
            let taken = take_due_snapshots(&connector, &catalog).await;
            for snapshot in taken.iter().flatten() {
                tracing::info!(name = snapshot.name, "took a scheduled snapshot");
            }
            let failure = taken.err().map(|error| format!("{:#}", Failure::from(error)));
            connector.hooks.schedule_checked(failure.as_deref());
            background::record(&failure.as_ref().map_or(Ok(()), Err));
            if let Some(error) = failure {
                tracing::warn!(error, "cannot take a scheduled snapshot; retrying in ten minutes");
                retry_at = clock.now() + RETRY_INTERVAL;
            }
        }
        clock.sleep(POLL_INTERVAL).await;
    }
}

/// Takes the snapshots of the connector's volume that are due according to `catalog`, except those
/// that another client is taking.
///
/// # Errors
/// As for [`crate::SnapshotSession::create`].
pub async fn take_due_snapshots(
    connector: &Connector,
    catalog: &Catalog,
) -> Result<Vec<Snapshot>, Error> {
    let now = connector.world.clock.wall().seconds;
    let mut snapshots = Vec::new();
    for series in due(connector, catalog, now) {
        let mut session = connector.open_snapshot_session(Requester::Mount).await?;
        let taken = session.create_scheduled(&scheduled_name(series, now), series).await;
        session.close().await;
        let Some(snapshot) = taken? else { break };
        snapshots.push(snapshot);
    }
    Ok(snapshots)
}

fn due(connector: &Connector, catalog: &Catalog, now: i64) -> Vec<Series> {
    Series::ALL
        .iter()
        .copied()
        .filter(|series| catalog.wants(connector.volume.handle, *series, now))
        .collect()
}
