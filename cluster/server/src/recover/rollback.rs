//! An operator's consent to continue with the data of block servers that run on old images.

use std::time::Duration;

use blockstore::{ids::ServerId, map::Setting};
use client::failure::{Failure, Kind, OrFail as _, Outcome};
use world::World;

use crate::admin::{self, Connect};

/// Lets the groups that no running server has continue with the old data of `servers`.
pub async fn accept(
    world: &World,
    cluster: &dyn Connect,
    servers: &[u64],
    timeout: Duration,
) -> Outcome {
    let status = cluster.map(world)?.status(world.clock.now() + timeout).await;
    let waiting =
        status.or_fail(Kind::Unreachable, || "the cluster is unreachable".to_owned())?.rolled_back;
    let needs_consent =
        |id: u64| waiting.iter().any(|it| it.server.0 == id && it.unavailable_groups > 0);
    if let Some(id) = servers.iter().find(|id| !needs_consent(**id)) {
        let message =
            format!("block server {id} does not wait for a consent: see `plumeria health`");
        return Err(Failure::new(Kind::Failed, message));
    }
    let setting = Setting::AcceptRollback(servers.iter().copied().map(ServerId).collect());
    admin::configure(world, cluster, setting, timeout).await
}
