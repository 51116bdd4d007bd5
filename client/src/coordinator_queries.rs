//! Asks the coordinators for their members, their version and the catalog of nodes.

use std::time::Duration;

use nodes::Catalog;
use replica::Status;
use wire::{NodeId, Role, Version};
use world::World;

use crate::{
    config::{Client, Peer},
    failure::{Failure, Kind, OrFail as _, Outcome},
    remote::Remote,
};

const UNREACHABLE: &str = "the cluster is unreachable";
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Waits until the coordinators use `version`. They report an earlier one after a restart, until a
/// leader has committed an entry. `ability` completes "a release that cannot".
pub async fn wait_for_version(
    world: &World,
    client: &Client,
    version: Version,
    ability: &str,
    timeout: Duration,
) -> Outcome {
    let remote = Remote::new(world, client, Role::Tool, 0)?;
    let deadline = world.clock.now() + timeout;
    loop {
        let survey = remote.survey(deadline).await;
        let groups = survey.replies().flat_map(|(_, _, report)| &report.groups);
        let statuses: Vec<_> = groups.map(|group| &group.status).collect();
        if statuses.iter().any(|status| status.version >= version) {
            return Ok(());
        }
        let members = survey.members();
        let is_old = |it: &&&Status| it.versions.newest < version && members.contains(&it.me);
        if let Some(old) = statuses.iter().find(is_old) {
            let message = format!(
                "coordinator {} runs a release that cannot {ability}: finish the upgrade",
                old.me
            );
            return Err(Failure::new(Kind::Failed, message));
        }
        if !survey.has_replies() || world.clock.now() + 2 * CHECK_INTERVAL >= deadline {
            let message = match (survey.has_replies(), survey.has_leaders()) {
                (false, _) => UNREACHABLE,
                (true, false) => "the coordinators have no leader: see `plumeria health`",
                (true, true) => "the upgrade ends when all coordinators run: see `plumeria health`",
            };
            return Err(Failure::new(Kind::Unreachable, message));
        }
        world.clock.sleep(CHECK_INTERVAL).await;
    }
}

/// The nodes and tokens of the cluster.
pub fn catalog(world: &World, client: &Client, timeout: Duration) -> Outcome<Catalog> {
    let locks = Remote::new(world, client, Role::Tool, 0)?.access(world).services.locks;
    Ok(Catalog::new(world, locks, timeout))
}

/// A copy of `client` with the cluster's current coordinators, lease and number of lock shards.
pub async fn current_client(world: &World, client: &Client, timeout: Duration) -> Outcome<Client> {
    let remote = Remote::new(world, client, Role::Tool, 0)?;
    let deadline = world.clock.now() + timeout;
    // Waits for a leader, without which the membership may be out of date.
    remote.map(world).servers(deadline).await.or_fail(Kind::Unreachable, || UNREACHABLE.into())?;
    let survey = remote.survey(deadline).await;
    let peer = |node: NodeId| Some(Peer::new(node.0, survey.address(node)?.clone()));
    let mut current = client.without_members_file();
    current.coordinators = survey.members().into_iter().filter_map(peer).collect();
    current.lease = survey.lease().unwrap_or(client.lease);
    current.lock_shards = survey.lock_shards().unwrap_or(client.lock_shards);
    Ok(current)
}
