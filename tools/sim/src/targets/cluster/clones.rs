//! A client that writes to a clone, crashes, and finds its file again after the recovery.

use std::time::Duration;

use blockstore::snapshot::Snapshot;
use bytes::Bytes;
use client::{Connection, Connector};
use fs::{Caller, Error, path};
use world::World;

use super::observers::Observers;

/// The invariant's name in reports.
const NAME: &str = "F1 what was synced in a clone survives";
const FILE: &str = "/file of the clone";
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(60);

/// Clones `snapshot`, uses the clone, and deletes it. Gives up after a failed request.
pub(super) async fn exercise(
    world: World,
    connector: Connector,
    snapshot: Snapshot,
    observers: Observers,
) {
    let Ok(volume) = connector.clone_volume(&snapshot, &snapshot.name).await else { return };
    let clone = connector.with_volume(volume);
    let content = Bytes::from(snapshot.name.repeat(300));
    let first = connect(&world, &clone).await;
    let write = async {
        let ino = path::write_file(first.fs(), FILE, content.clone(), Caller::default()).await?;
        first.fs().fsync(ino).await
    };
    let is_synced = write.await.is_ok();
    first.abandon();

    let second = connect(&world, &clone).await;
    let verdict = match path::read_file(second.fs(), FILE).await {
        Ok(found) => Some((found != content).then(|| "the file has other content".to_owned())),
        Err(error @ (Error::NotFound | Error::Damaged(_))) => Some(Some(error.to_string())),
        Err(_) => None,
    };
    if let Some(violation) = verdict.filter(|_| is_synced) {
        observers.blocks.lock().results.record(NAME, violation);
    }
    if second.close(&world, CLOSE_TIMEOUT).await.is_ok()
        && let Ok(mut session) = clone.snapshot_session().await
    {
        let deleted = session.delete_volume(false).await;
        session.close().await;
        tracing::info!(?deleted, "clone");
    }
}

async fn connect(world: &World, connector: &Connector) -> Connection {
    loop {
        match connector.connect().await {
            Ok(connection) => return connection,
            Err(error) => tracing::info!(?error, "cannot mount the clone yet; retrying"),
        }
        world.clock.sleep(RETRY_INTERVAL).await;
    }
}
