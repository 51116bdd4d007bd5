//! Reads a volume as it is now, from a hidden snapshot that the publisher of read replicas takes. That
//! needs no session, and the snapshot expires by itself once its reader has ended.

use std::{sync::Arc, time::Duration};

use blockstore::{VirtualDisk, ids::Volume, map::ReplicaReport};
use world::background::Owned;

use crate::{
    connect::Connector,
    error::{Context as _, Error, map_error},
    replica_reports::REPORT_INTERVAL,
};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A snapshot that is kept for as long as this value is.
pub struct CurrentState {
    /// The snapshot's disk.
    pub disk: Arc<dyn VirtualDisk>,
    _reports: Owned,
}

impl CurrentState {
    /// Waits for a snapshot that has every change that was completed before this call.
    ///
    /// # Errors
    /// If none is published within the connector's timeout.
    #[world::compile_once]
    pub async fn open(connector: &Connector) -> Result<Self, Error> {
        connector.volume.require_file_system()?;
        let snapshot = wait_for_snapshot(connector).await?;
        let disk =
            connector.open_waiting_reader(connector.volume.handle).await?.view_snapshot(snapshot);
        let hold = hold(connector.clone(), snapshot);
        let reports =
            Owned::spawn(&connector.world, "hold snapshot", async move { match hold.await {} });
        Ok(Self { disk, _reports: reports })
    }
}

async fn wait_for_snapshot(connector: &Connector) -> Result<Volume, Error> {
    let Connector { world, cluster, volume, config, .. } = connector;
    let started = world.clock.now();
    let deadline = started + config.timeout;
    loop {
        let max_age = world.clock.now().since(started);
        let reply =
            cluster.map.publish(volume.handle, max_age, deadline).await.map_err(map_error)?;
        if let Some(snapshot) = reply.snapshot.filter(|_| reply.age <= max_age) {
            return Ok(snapshot);
        }
        if world.clock.now() + 4 * POLL_INTERVAL >= deadline {
            let unknown = "a mount may be slow to write back or dead: see `plumeria status`, or raise --timeout";
            return Err(reply.problem.as_deref().unwrap_or(unknown))
                .or_unreachable("cannot take a snapshot");
        }
        world.clock.sleep(POLL_INTERVAL).await;
    }
}

async fn hold(connector: Connector, snapshot: Volume) -> ! {
    let Connector { world, cluster, volume, config, .. } = &connector;
    let client = format!("{} on {}", config.session.owner, config.session.host);
    let report = ReplicaReport::new(client, vec![snapshot]);
    loop {
        let next = world.clock.now() + REPORT_INTERVAL;
        // If the snapshot is lost, its reads fail.
        let _ = cluster.map.replicas(volume.handle, Some(&report), next).await;
        world.clock.sleep_until(next).await;
    }
}
