//! A snapshot of the cluster's servers and sessions, and the checks that keep `plumeria node` from
//! losing data or a majority.

use std::{collections::BTreeMap, time::Duration};

use blockstore::{
    map::{MapView, ServerInfo, ServerState},
    protocol::link::{Chain, ReplicaState},
};
use client::{config::Client, failure::Outcome, remote::Remote};
use nodes::NodeRecord;
use wire::{Role, rights::SessionOwner};
use world::World;

use super::{is_up, rows::SessionRow};
use crate::admin;

/// The servers and sessions of a cluster at one moment.
#[non_exhaustive]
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
    #[world::internal::compile_once]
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

    /// Checks that the coordinators keep a majority without coordinator `id`, which either stays a
    /// member or `leaves`.
    pub(crate) fn check_majority_without(&self, id: u64, leaves: bool) -> Result<(), String> {
        if !self.coordinators.contains_key(&id) {
            return Ok(());
        }
        let members = self.coordinators.len() - usize::from(leaves);
        let up = self.coordinators.iter().filter(|(other, up)| **other != id && **up).count();
        if up > members / 2 {
            return Ok(());
        }
        Err(format!(
            "without coordinator {id}, {up} of {members} coordinators would be up, which is no \
             majority; start or add another first"
        ))
    }

    /// Checks that the coordinator and the block servers of a node can all be removed.
    pub(crate) fn check_removal(&self, record: &NodeRecord) -> Result<(), String> {
        record.coordinator().map_or(Ok(()), |id| self.check_majority_without(id, true))?;
        let own = record.block_servers();
        let (own, others): (Vec<&ServerInfo>, Vec<&ServerInfo>) = self
            .servers
            .iter()
            .filter(|row| is_up(row))
            .partition(|row| own.contains(&row.server.0));
        let targets = others.iter().filter(|row| row.state != ServerState::Draining).count();
        let replicas = usize::from(self.view.replication);
        // The replicas of a dead machine are missing already.
        if own.is_empty() || targets >= replicas {
            return Ok(());
        }
        Err(format!(
            "each block has {replicas} replicas, and the other block servers that are up number \
             {targets}; join another machine first, or run `plumeria volume replicas`"
        ))
    }

    /// Checks that no group has its only current replicas on those of a node's servers that are
    /// down.
    pub(crate) fn check_copies(&self, record: &NodeRecord) -> Result<(), String> {
        let mut down = record.block_servers();
        down.retain(|id| !self.servers.iter().any(|row| row.server.0 == *id && is_up(row)));
        self.check_copy_outside(&down).map_err(|reason| format!("{reason}; start it again"))
    }

    /// Checks that every group has a current replica on another node.
    pub(crate) fn check_other_copy(&self, record: &NodeRecord) -> Result<(), String> {
        self.check_copy_outside(&record.block_servers())
    }

    fn check_copy_outside(&self, servers: &[u64]) -> Result<(), String> {
        let is_only_there = |chain: &&Chain| {
            let best = chain.members.iter().map(|member| member.standing).min();
            let best = best.filter(|best| *best < ReplicaState::Syncing);
            let mut current = chain.members.iter().filter(|member| Some(member.standing) == best);
            best.is_some() && current.all(|member| servers.contains(&member.server.0))
        };
        match self.view.chains.iter().filter(is_only_there).count() {
            0 => Ok(()),
            groups => Err(format!("it has the only current copy of {groups} placement groups")),
        }
    }
}
