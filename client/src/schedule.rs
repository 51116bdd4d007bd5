//! Takes the snapshots that the cluster's schedule wants. Every client that can write does this, so
//! the schedule runs whenever the volume can change. The volume map deletes the expired ones.

use std::time::Duration;

use blockstore::snapshot::{Catalog, Series, Snapshot};
use world::{Time, background};

use crate::{
    connect::Connector,
    error::Error,
    failure::Failure,
    snapshot_names::scheduled_name,
    snapshots::{Requester, Scheduled},
};

const POLL_INTERVAL: Duration = Duration::from_secs(60);
/// A failed attempt may have stopped the writers, so it is not repeated soon.
const RETRY_INTERVAL: Duration = Duration::from_secs(600);

/// The outcome of [`take_due_snapshots`].
#[derive(Debug, Default)]
pub struct DueSnapshots {
    /// The new snapshots.
    pub taken: Vec<Snapshot>,
    /// The others must wait, because a silent mount would lose its session to them.
    pub is_put_off: bool,
}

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
            for snapshot in taken.iter().flat_map(|it| &it.taken) {
                tracing::info!(name = snapshot.name, "took a scheduled snapshot");
            }
            if taken.as_ref().is_ok_and(|it| it.is_put_off) {
                tracing::info!(
                    "a scheduled snapshot is put off, because a silent mount has changes"
                );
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
) -> Result<DueSnapshots, Error> {
    let now = connector.world.clock.wall().seconds;
    let mut snapshots = DueSnapshots::default();
    for series in due(connector, catalog, now) {
        let mut session = connector.open_snapshot_session(Requester::Mount).await?;
        let taken = session.create_scheduled(&scheduled_name(series, now), series).await;
        session.close().await;
        match taken? {
            Scheduled::Taken(snapshot) => snapshots.taken.push(snapshot),
            Scheduled::NotDue => break,
            Scheduled::PutOff => return Ok(DueSnapshots { is_put_off: true, ..snapshots }),
        }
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
