//! What a coordinator tells operators: its report, and the log of elections.

use std::{sync::Arc, time::Duration};

use blockstore::map::Map;
use lockservice::{Server, Table};
use monitor::{Peer, Report, Reporter, format};
use replica::{Host, Role, Runtime, Status};
use runtime::{membership, reporting};
use tokio::sync::watch;
use world::{
    World, background,
    notes::{Topic, note},
};

use super::coordinator_disk::DiskWatch;
use crate::admin::raft_groups::{self, LOCKS};

/// A longer time without a leader is more than an election.
const MIN_OUTAGE: Duration = Duration::from_secs(10);

/// The parts of a coordinator. `lock_hosts` and `locks` are indexed by shard.
pub(crate) struct CoordinatorReporter {
    world: World,
    runtime: Runtime,
    disk: Arc<DiskWatch>,
    lock_hosts: Vec<Host<Table>>,
    locks: Vec<Arc<Server>>,
    map_host: Host<Map>,
}

impl CoordinatorReporter {
    /// Also logs each change of this coordinator's role in a group, until the group stops.
    pub(super) fn start(
        world: &World,
        runtime: &Runtime,
        disk: &Arc<DiskWatch>,
        lock_hosts: &[Host<Table>],
        locks: &[Arc<Server>],
        map_host: &Host<Map>,
    ) -> Arc<dyn Reporter> {
        let groups = lock_hosts.iter().map(|host| (host.status(), host.role()));
        for (status, role) in groups.chain([(map_host.status(), map_host.role())]) {
            let name = raft_groups::name(status.group);
            background::spawn(
                world,
                "election log",
                log_roles(world.clone(), status.me.0, name, role),
            );
        }
        Arc::new(Self {
            world: world.clone(),
            runtime: runtime.clone(),
            disk: disk.clone(),
            lock_hosts: lock_hosts.to_vec(),
            locks: locks.to_vec(),
            map_host: map_host.clone(),
        })
    }

    fn peers(&self) -> Vec<Peer> {
        let peer = |role, node, address: &world::Address| Peer {
            role,
            node,
            address: address.to_string(),
        };
        let mut peers: Vec<Peer> = self.map_host.with(|map| {
            map.addresses().map(|(id, address)| peer(monitor::Role::Block, id.0, address)).collect()
        });
        let workers = self.lock_hosts[0].with(|table| membership::workers_in(table.tree()));
        peers.extend(
            workers.iter().map(|(node, address)| peer(monitor::Role::Worker, *node, address)),
        );
        peers
    }
}

impl Reporter for CoordinatorReporter {
    fn report(&self) -> Report {
        let statuses = self.lock_hosts.iter().map(Host::status).chain([self.map_host.status()]);
        let groups: Vec<_> =
            statuses.map(|status| (raft_groups::name(status.group), status)).collect();
        let not_ready = groups
            .iter()
            .find_map(|(name, status)| Some(format!("group {name} {}", fault(status)?)));
        let report = reporting::report(&self.world, not_ready, |into| {
            self.runtime.collect_metrics(into);
            self.disk.collect_metrics(into);
            for (name, status) in &groups {
                status.collect_metrics(name, into);
            }
            for (server, (name, _)) in self.locks.iter().zip(&groups) {
                server.collect_metrics(name, into);
            }
        });
        Report { peers: self.peers(), ..report }
    }
}

/// Why this coordinator cannot take part in the group.
fn fault(status: &Status) -> Option<&'static str> {
    match status.role {
        Role::Stopped => Some("has stopped"),
        _ if status.rebuilding => Some("is being rebuilt"),
        Role::Candidate | Role::Follower { leader: None } => Some("has no leader"),
        Role::Follower { .. } | Role::Leader { .. } => None,
    }
}

async fn log_roles(world: World, node: u64, group: String, mut roles: watch::Receiver<Role>) {
    let (mut had_leader, mut lost_at) = (false, world.clock.now());
    loop {
        let role = *roles.borrow_and_update();
        let has_leader =
            matches!(role, Role::Leader { ready: true, .. } | Role::Follower { leader: Some(_) });
        let gap = world.clock.now().since(lost_at);
        if has_leader && !had_leader && gap >= MIN_OUTAGE && group == raft_groups::name(LOCKS) {
            let gap = format::time_span(gap.as_secs());
            note(Topic::Election, format!("coordinator {node} had no leader for {gap}"));
        }
        match role {
            Role::Leader { term, ready: true } => {
                tracing::info!(node, group, term = term.0, "elected leader");
                note(
                    Topic::Election,
                    format!("coordinator {node} leads the group {group}, in term {}", term.0),
                );
                had_leader = true;
            }
            Role::Follower { leader: Some(leader) } => {
                tracing::info!(node, group, leader = leader.0, "following a new leader");
                had_leader = true;
            }
            Role::Candidate | Role::Follower { leader: None } if had_leader => {
                tracing::info!(node, group, "lost the leader; an election follows");
                (had_leader, lost_at) = (false, world.clock.now());
            }
            Role::Stopped => return,
            _ => {}
        }
        if roles.wait_for(|next| *next != role).await.is_err() {
            return;
        }
    }
}
