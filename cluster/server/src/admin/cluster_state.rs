//! A snapshot of the cluster's servers and sessions.

use std::{collections::BTreeMap, time::Duration};

use blockstore::{
    Room,
    map::{MapView, ServerInfo, ServerState},
    protocol::link::{Chain, ReplicaState},
};
use client::{config::Client, failure::Outcome, remote::Remote};
use wire::{Role, rights::SessionOwner};
use world::World;

use super::{
    is_up,
    leaving::{Facts, Member},
    rows::SessionRow,
};
use crate::admin;

/// The servers and sessions of a cluster at one moment.
pub struct ClusterState {
    /// For each member of the Raft groups, whether it is up and may vote in all of them.
    pub coordinators: BTreeMap<u64, bool>,
    /// The block servers.
    pub servers: Vec<ServerInfo>,
    view: MapView,
    sessions: Vec<SessionRow>,
}

impl ClusterState {
    /// Queries the cluster.
    #[world::compile_once]
    pub async fn read(world: &World, client: &Client, timeout: Duration) -> Outcome<Self> {
        let (servers, view, sessions) = tokio::try_join!(
            admin::servers(world, client, timeout),
            admin::map_view(world, client, timeout),
            admin::sessions(world, client, timeout),
        )?;
        let remote = Remote::new(world, client, Role::Tool, 0)?;
        let survey = remote.survey(world.clock.now() + timeout).await;
        let mut coordinators = BTreeMap::new();
        for row in admin::coordinators(client, &survey) {
            let can_vote = row.status.is_some_and(|status| {
                !status.rebuilding && status.stopped.is_none() && status.voters.contains(&status.me)
            });
            *coordinators.entry(row.node).or_insert(true) &= can_vote;
        }
        let servers = servers.into_iter().map(|row| row.0).collect();
        Ok(Self { coordinators, servers, view, sessions })
    }

    /// The sessions of a node whose leases are running.
    pub fn sessions_of(&self, node: u64) -> impl Iterator<Item = &SessionRow> {
        let is_own = move |row: &&SessionRow| {
            let is_running = row.live && !row.lease_left.is_zero();
            is_running && SessionOwner::of_session(row.session).is_some_and(|of| of.node() == node)
        };
        self.sessions.iter().filter(is_own)
    }

    /// The locations of a node's mounts.
    pub fn mounts_of(&self, node: u64) -> Vec<String> {
        let mounts = self.sessions_of(node).filter(|row| row.is_live_mount());
        mounts.map(|row| row.location.clone()).collect()
    }

    /// What decides about a departure, apart from faults and maintenance.
    pub(crate) fn facts(&self) -> Facts {
        let coordinator =
            |(id, is_up): (&u64, &bool)| (*id, Member { is_up: *is_up, ..Member::default() });
        let block_server = |info: &ServerInfo| {
            let is_draining = info.state == ServerState::Draining;
            (info.server.0, Member { is_up: is_up(info), is_draining, ..Member::default() })
        };
        let current_copies = |chain: &Chain| {
            let best = chain.members.iter().map(|member| member.standing).min();
            let best = best.filter(|best| *best < ReplicaState::Syncing)?;
            let current = chain.members.iter().filter(|member| member.standing == best);
            Some(current.map(|member| member.server.0).collect())
        };
        Facts {
            room: Room::default(),
            coordinators: self.coordinators.iter().map(coordinator).collect(),
            block_servers: self.servers.iter().map(block_server).collect(),
            copies: usize::from(self.view.replication),
            groups: self.view.chains.iter().filter_map(current_copies).collect(),
        }
    }
}
