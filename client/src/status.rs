//! Polls the status of the volume map, so that a client that cannot connect reports the cause
//! instead of a timeout.

use std::time::Duration;

use blockstore::{map::MapClient, protocol::identity::MapStatus};
use world::{Time, World};

use crate::error::{Context as _, Error};

/// The pause between two status requests.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long a client waits for missing block servers before it logs their IDs.
const QUIET_WAIT: Duration = Duration::from_secs(2);
/// The timeout of one status request.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs `work`, and cancels it as soon as the block servers suspend the volume map.
///
/// # Errors
/// [`Error::Refused`] with the block servers' reason if the map is suspended; otherwise the error
/// of `work`.
pub async fn abort_if_suspended<T, E: From<Error>>(
    world: &World,
    map: &MapClient,
    work: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    let work = Box::pin(work);
    let suspended = async {
        let mut warn_at = Some(world.clock.now() + QUIET_WAIT);
        loop {
            world.clock.sleep(POLL_INTERVAL).await;
            let status = fetch_or_default(world, map).await;
            if let Err(error) = check_not_suspended(&status) {
                break error;
            }
            if let Some(reason) = missing_servers(&status)
                && warn_at.take_if(|at| *at <= world.clock.now()).is_some()
            {
                tracing::warn!("waiting: {reason}");
            }
        }
    };
    tokio::select! {
        biased;
        result = work => {
            if result.is_err() {
                check_not_suspended(&fetch_or_default(world, map).await)?;
            }
            result
        }
        error = suspended => Err(error.into()),
    }
}

pub(crate) async fn fetch(map: &MapClient, deadline: Time) -> Result<MapStatus, Error> {
    map.status(deadline).await.or_unreachable("cannot read the volume map")
}

/// The status for a diagnosis; an empty one if the map does not reply.
async fn fetch_or_default(world: &World, map: &MapClient) -> MapStatus {
    map.status(world.clock.now() + STATUS_TIMEOUT).await.unwrap_or_default()
}

pub(crate) fn check_not_suspended(status: &MapStatus) -> Result<(), Error> {
    status.suspension().map_or(Ok(()), |reason| Err(Error::Refused(reason.to_owned())))
}

/// Names the block servers that keep a new volume from being formatted, if there are any.
fn missing_servers(status: &MapStatus) -> Option<String> {
    let absent: Vec<String> = status.absent.iter().map(ToString::to_string).collect();
    (!status.formatted && !absent.is_empty()).then(|| {
        format!(
            "a new volume is formatted only after all of its block servers have registered; start \
             these or remove them with `plumeria server remove`: {}",
            absent.join(", ")
        )
    })
}

/// The error context for a timeout while opening the volume.
pub(crate) async fn explain_timeout(world: &World, map: &MapClient) -> String {
    let missing = missing_servers(&fetch_or_default(world, map).await);
    missing.unwrap_or_else(|| "cannot start the file system".to_owned())
}

/// Waits until every block server of a new map has registered. A missing server may hold the data
/// of the cluster whose map this one has replaced by mistake.
pub(crate) async fn wait_for_servers(
    world: &World,
    map: &MapClient,
    deadline: Time,
) -> Result<(), Error> {
    while missing_servers(&fetch(map, deadline + STATUS_TIMEOUT).await?).is_some() {
        world.clock.sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
