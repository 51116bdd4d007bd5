//! Hands a machine's work to the others before it is switched off, and gives it back afterwards.

use std::time::Duration;

use blockstore::{
    ids::ServerId,
    map::{Maintenance, MapError, ServerInfo, ServerState, Setting},
};
use client::{
    config::Client,
    failure::{Failure, Kind, Outcome},
};
use lockservice::message::Kind as SessionKind;
use nodes::NodeRecord;
use wire::{NodeId, auth::Grant};
use world::World;

use super::removal::select;
use crate::{
    admin::{
        self, Connect, cluster_state::ClusterState, leaving::Departure, raft_admin::RaftAdmin,
        remaining::check_without_node,
    },
    drain::describe_backlog,
};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long one request to begin the maintenance is retried.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

/// The node that a command acts on.
pub struct Target<'a> {
    world: &'a World,
    client: Client,
    /// The node's entry in the catalog.
    pub record: NodeRecord,
    /// For example, `node 2 (host2)`.
    pub title: String,
    timeout: Duration,
}

impl<'a> Target<'a> {
    /// Looks up `node`, a number or a name.
    pub async fn find(
        world: &'a World,
        client: Client,
        node: &str,
        timeout: Duration,
    ) -> Outcome<Self> {
        if let Some(credentials) = wire::tls::credentials(world) {
            let allowed =
                credentials.principal().require(wire::rights::OPERATORS, "maintain nodes");
            allowed.map_err(|denied| Failure::new(Kind::Failed, denied.to_string()))?;
        }
        let record = select(admin::catalog(world, &client, timeout)?.nodes().await?, node)?;
        let title = format!("node {} ({})", record.node, record.machine.name);
        Ok(Self { world, client, record, title, timeout })
    }

    /// Moves leadership and chains to the other machines, stops the worker, and holds off
    /// re-replication for `duration`. Succeeds if the machine can be switched off then.
    pub async fn begin(&self, duration: Duration, on_wait: impl Fn(&str)) -> Outcome<Maintenance> {
        let Self { world, client, record, title, timeout } = self;
        let not_safe = |failure: Failure| failure.context(format!("do not switch {title} off"));
        if record.removed {
            return Err(Failure::usage(format!("{title} was removed")));
        }
        let (others, earlier) = self.check_majority().await.map_err(not_safe)?;
        let handed_over = async {
            self.hand_over_leadership(&others).await?;
            let servers: Vec<ServerId> = record.block_servers().into_iter().map(ServerId).collect();
            take_out(world, client, (record.node, &servers), duration, *timeout, &on_wait).await?;
            // Another machine may have failed, or begun its maintenance.
            let (_, own) = self.check_majority().await?;
            own.ok_or_else(|| Failure::new(Kind::Failed, "its maintenance has already ended"))
        };
        let maintenance = match handed_over.await {
            Ok(maintenance) => maintenance,
            Err(failure) => {
                if earlier.is_none() && failure.kind != Kind::Unreachable {
                    let _ = self.end().await;
                }
                return Err(not_safe(failure));
            }
        };
        self.wait_for_clients(&on_wait).await.map_err(not_safe)?;
        // An election or another command may have given it a group meanwhile.
        self.hand_over_leadership(&others).await.map_err(not_safe)?;
        // The waits can take seconds, in which the others may have found a fault.
        self.check_majority().await.map_err(not_safe)?;
        Ok(maintenance)
    }

    async fn hand_over_leadership(&self, away: &[NodeId]) -> Outcome {
        let Some(id) = self.record.coordinator() else { return Ok(()) };
        let raft = RaftAdmin::new(self.world, &self.client, self.timeout)?;
        raft.hand_over_all(&raft.groups().await, NodeId(id), away).await
    }

    /// Checks that the coordinators keep a working majority without this machine and the others that are in
    /// maintenance. Returns the coordinators of those, and this machine's maintenance.
    async fn check_majority(&self) -> Outcome<(Vec<NodeId>, Option<Maintenance>)> {
        let Self { world, client, record, timeout, .. } = self;
        let all = admin::map_status(world, client, *timeout).await?.maintenance;
        let (mut own, others): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|it| it.machine == record.node);
        let nodes = admin::catalog(world, client, *timeout)?.nodes().await?;
        let in_maintenance = |node: &&NodeRecord| others.iter().any(|it| it.machine == node.node);
        let away: Vec<u64> =
            nodes.iter().filter(in_maintenance).filter_map(NodeRecord::coordinator).collect();
        check_without_node(world, client, (record, Departure::Maintenance), *timeout).await?;
        Ok((away.into_iter().map(NodeId).collect(), own.pop()))
    }

    /// Waits until the machine's worker has stopped, and checks that it has no mounts.
    async fn wait_for_clients(&self, on_wait: &impl Fn(&str)) -> Outcome {
        let Self { world, client, record, timeout, .. } = self;
        let (deadline, mut has_waited) = (world.clock.now() + *timeout, false);
        let has_worker = record.grants.iter().any(|grant| matches!(grant, Grant::Worker(_)));
        loop {
            let state = ClusterState::read(world, client, *timeout).await?;
            let mounts = state.mounts_of(record.node);
            let mut sessions = state.sessions_of(record.node);
            let obstacle = if !mounts.is_empty() {
                format!("it has mounted {}: unmount that", mounts.join(", "))
            } else if !has_worker || sessions.all(|row| row.kind != SessionKind::Worker) {
                return Ok(());
            } else if world.clock.now() >= deadline {
                "its worker has not stopped: stop `plumeria run` there".to_owned()
            } else {
                if !std::mem::replace(&mut has_waited, true) {
                    on_wait("the worker is stopping");
                }
                world.clock.sleep(POLL_INTERVAL).await;
                continue;
            };
            let message =
                format!("its servers are in maintenance, but {obstacle}, and repeat this");
            return Err(Failure::new(Kind::Failed, message));
        }
    }

    /// Ends the maintenance, if there is one.
    pub async fn end(&self) -> Outcome {
        let setting = Setting::EndMaintenance(self.record.node);
        admin::configure(self.world, &self.client, setting, self.timeout).await
    }

    /// Waits until the machine's servers are up and have caught up. Fails if nothing changes for the
    /// timeout.
    pub async fn wait_until_back(&self, on_wait: impl Fn(&str)) -> Outcome {
        let Self { world, client, record, title, timeout } = self;
        let (mut last, mut changed_at) = (String::new(), world.clock.now());
        loop {
            let state = ClusterState::read(world, client, *timeout).await?;
            let Some(obstacle) = absence(record, &state) else { return Ok(()) };
            if obstacle != last {
                on_wait(&obstacle);
                (last, changed_at) = (obstacle, world.clock.now());
            }
            if world.clock.now().since(changed_at) > *timeout {
                let message = format!(
                    "the maintenance of {title} has ended, but {last}: see `plumeria health`"
                );
                return Err(Failure::new(Kind::Failed, message));
            }
            world.clock.sleep(POLL_INTERVAL).await;
        }
    }
}

/// Begins the maintenance of a machine, and waits until its block `servers` have left their chains.
/// That takes as long as a group would be left with fewer than half of its copies.
pub async fn take_out(
    world: &World,
    cluster: &dyn Connect,
    (machine, servers): (u64, &[ServerId]),
    duration: Duration,
    timeout: Duration,
    on_wait: &impl Fn(&str),
) -> Outcome {
    let (map, deadline) = (cluster.map(world)?, world.clock.now() + timeout);
    let setting = Setting::BeginMaintenance { machine, servers: servers.to_vec(), duration };
    let mut obstacle = Failure::new(Kind::Unreachable, "the cluster is unreachable");
    let is_out = |info: &ServerInfo| {
        !servers.contains(&info.server)
            || matches!(info.state, ServerState::Down | ServerState::Expected)
    };
    let mut last_reason = None;
    while world.clock.now() < deadline {
        let limit = world.clock.now() + ATTEMPT_TIMEOUT;
        match map.configure(setting.clone(), limit).await {
            Ok(()) if map.servers(limit).await.is_ok_and(|all| all.iter().all(is_out)) => {
                return Ok(());
            }
            Ok(()) => obstacle = Failure::new(Kind::Failed, "its block servers are still serving"),
            Err(MapError::Refused(reason)) => return Err(Failure::new(Kind::Failed, reason)),
            Err(MapError::NotYet(reason)) => {
                obstacle = Failure::new(Kind::Failed, format!("{reason}; see `plumeria health`"));
                if last_reason.replace(reason.clone()).as_ref() != Some(&reason) {
                    on_wait(&reason);
                }
            }
            Err(_) => {}
        }
        world.clock.sleep(POLL_INTERVAL).await;
    }
    Err(obstacle)
}

/// What the machine of `record` lacks to serve in full, if anything.
fn absence(record: &NodeRecord, state: &ClusterState) -> Option<String> {
    if let Some(id) = record.coordinator().filter(|id| state.coordinators.get(id) == Some(&false)) {
        return Some(format!("coordinator {id} does not vote yet"));
    }
    let ids = record.block_servers();
    let own = || state.servers.iter().filter(|info| ids.contains(&info.server.0));
    if let Some(info) = own().find(|info| !admin::is_up(info)) {
        return Some(format!("block server {} is not up", info.server));
    }
    let groups: u32 = own().map(|info| info.missing + info.unequal).sum();
    if groups > 0 {
        let backlog = describe_backlog(groups, own().map(|info| info.owed).sum());
        return Some(format!("its block servers are catching up, with {backlog}"));
    }
    let has_worker = record.grants.iter().any(|grant| matches!(grant, Grant::Worker(_)));
    let is_working = state.sessions_of(record.node).any(|row| row.kind == SessionKind::Worker);
    (has_worker && !is_working).then(|| "its worker has not started".to_owned())
}
