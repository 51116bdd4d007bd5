//! Which grants may send each request to the volume map of a secured cluster.

use std::{sync::Arc, time::Duration};

use wire::{
    NodeId,
    auth::{Denied, Grant, GrantKind, Principal, Rule, Rules},
    rights::{self, Access, MAIN_VOLUME, OPERATORS, WRITERS},
};
use world::World;

use crate::{
    disk::Fence,
    ids::Volume,
    map::api::MapService,
    pb::{self, ask::What, change::What as Change, checked_ask::Call, map_server::SERVICE_NAME},
};

/// How long a fence waits for this coordinator to learn who recovers the session.
const ASSIGNMENT_TIMEOUT: Duration = Duration::from_secs(1);
const ASSIGNMENT_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Returns the node that is assigned to recover a dead session. The answer may lag.
pub type RecoveringNode = Arc<dyn Fn(Fence) -> Option<u64> + Send + Sync>;

/// The rules of [`MapRpc`](crate::map::MapRpc), for [`wire::Server::rules`]. All requests share one
/// method, so the service checks each request itself.
#[must_use]
pub fn rules() -> Rules {
    Rules::new().allow(SERVICE_NAME, &["Call"], Rule::AnyNode)
}

/// Checks that `principal` may send `ask`.
pub(super) async fn check(
    world: &World,
    principal: &Principal,
    ask: &pb::Ask,
    map: &dyn MapService,
    recovering_node: &RecoveringNode,
) -> Result<(), Denied> {
    let server = match &ask.what {
        Some(What::Confirm(x)) => x.server,
        Some(What::Notice(x)) => x.server,
        Some(What::CheckDisk(x)) => x.server,
        Some(What::ReportUsage(x)) => x.server,
        Some(What::ReportMachine(x)) => return check_machine(principal, x),
        Some(What::ReplaceDisk(_) | What::Change(_)) if principal.has_any(OPERATORS) => {
            return Ok(());
        }
        // A machine manages its own disks.
        Some(
            What::ReplaceDisk(server)
            | What::Change(pb::Change {
                what: Some(Change::Drain(server) | Change::Undrain(server) | Change::Remove(server)),
            }),
        ) => *server,
        Some(What::Checked(pb::CheckedAsk { call: Some(call), .. })) => match call {
            Call::Register(x) => x.server,
            Call::Heartbeat(x) => x.server,
            Call::News(x) => x.server,
        },
        Some(What::Chart(_) | What::Servers(_) | What::Status(_) | What::Catalog(_)) => {
            return Ok(());
        }
        Some(What::Snapshot(x)) => {
            check_snapshot(principal, x)?;
            return check_volume(principal, Volume(x.volume), Access::ReadWrite, map);
        }
        Some(
            What::Follow(pb::FollowAsk { volume, .. })
            | What::Replicas(pb::ReplicasAsk { volume, .. }),
        ) => {
            principal.require(rights::READERS, "follow a volume")?;
            return check_volume(principal, Volume(*volume), Access::ReadOnly, map);
        }
        Some(What::Reserve(x)) => {
            return rights::require_writable_session(principal, x.session, "reserve space");
        }
        Some(What::MarkFormatted(_)) => {
            principal.require(WRITERS, "format the volume")?;
            return rights::require_volume(principal, MAIN_VOLUME, Access::ReadWrite);
        }
        Some(
            What::Fence(session)
            | What::Loss(pb::LossAsk {
                what: Some(pb::loss_ask::What::Report(pb::LossReport { session, .. })),
            }),
        ) => {
            let wait = Duration::from_nanos(ask.wait).min(ASSIGNMENT_TIMEOUT);
            return check_fence(world, principal, Fence(*session), wait, recovering_node).await;
        }
        _ => return principal.require(OPERATORS, "change the volume map"),
    };
    check_server(principal, server)
}

fn check_server(principal: &Principal, server: u64) -> Result<(), Denied> {
    if principal.grants.contains(&Grant::Block(NodeId(server))) {
        return Ok(());
    }
    Err(Denied(format!("{principal} may not act as block server {server}")))
}

/// A machine with servers reports only on itself.
fn check_machine(principal: &Principal, report: &pb::MachineReport) -> Result<(), Denied> {
    const SERVERS: &[GrantKind] = &[GrantKind::Coordinator, GrantKind::Block, GrantKind::Worker];
    principal.require(SERVERS, "report on servers")?;
    if principal.node != report.machine {
        return Err(Denied(format!("{principal} may not report on node {}", report.machine)));
    }
    let mut servers = report.failures.iter().filter_map(|failure| failure.server);
    servers.try_for_each(|server| check_server(principal, server))
}

/// Any writer may take a snapshot that the schedule wants, or one for undoing. All other changes need
/// an operator, so a mount can neither delete nor displace a snapshot before its time.
fn check_snapshot(principal: &Principal, command: &pb::SnapshotCommand) -> Result<(), Denied> {
    use pb::snapshot_command::What;
    let (needs_operator, has_session) = match &command.what {
        Some(What::Begin(begin)) => (begin.period.is_none(), true),
        Some(
            What::BeginQuarterHourly(_) | What::BeginUndo(_) | What::Complete(_) | What::Abort(_),
        ) => (false, true),
        Some(What::Revert(_) | What::DeleteVolume(_)) => (true, true),
        Some(What::MarkFormatted(_)) => return principal.require(WRITERS, "format a volume"),
        _ => (true, false),
    };
    if needs_operator {
        principal.require(OPERATORS, "manage snapshots and volumes")?;
    }
    if has_session {
        rights::require_writable_session(principal, command.session, "take snapshots")?;
    }
    Ok(())
}

/// Checks the right to use `volume` in this replica's catalog.
fn check_volume(
    principal: &Principal,
    volume: Volume,
    access: Access,
    map: &dyn MapService,
) -> Result<(), Denied> {
    if principal.has_any(OPERATORS) {
        return Ok(());
    }
    let catalog = map.local_catalog();
    let name = catalog.name_of(volume).ok_or_else(|| Denied("the volume is unknown".to_owned()))?;
    rights::require_volume(principal, name, access)
}

/// A client may fence only a session whose recovery the lock service has assigned to its node. The
/// client may learn that before this coordinator does, so the check waits.
async fn check_fence(
    world: &World,
    principal: &Principal,
    session: Fence,
    wait: Duration,
    recovering_node: &RecoveringNode,
) -> Result<(), Denied> {
    if principal.has_any(OPERATORS) {
        return Ok(());
    }
    principal.require(WRITERS, "fence sessions")?;
    let deadline = world.clock.now() + wait;
    while recovering_node(session) != Some(principal.node) {
        if world.clock.now() >= deadline {
            let session = session.0;
            return Err(Denied(format!(
                "{principal} is not assigned to recover session {session}"
            )));
        }
        world.clock.sleep(ASSIGNMENT_POLL_INTERVAL).await;
    }
    Ok(())
}
