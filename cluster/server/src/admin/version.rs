//! Checks that the coordinators have finished an upgrade.

use std::time::Duration;

use client::{
    config::Client,
    failure::{Failure, Kind, Outcome},
    remote::Remote,
};
use replica::Status;
use wire::{Role, Version};
use world::World;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Waits until the coordinators use `version`. They report an earlier one after a restart, until a
/// leader has committed an entry. `ability` completes "a release that cannot".
pub(crate) async fn wait_for(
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
                (false, _) => super::UNREACHABLE,
                (true, false) => "the coordinators have no leader: see `plumeria health`",
                (true, true) => "the upgrade ends when all coordinators run: see `plumeria health`",
            };
            return Err(Failure::new(Kind::Unreachable, message));
        }
        world.clock.sleep(CHECK_INTERVAL).await;
    }
}
