//! Changes the members and leaders of the coordinators' Raft groups.

use std::time::Duration;

use async_trait::async_trait;
use client::{
    config::Client,
    coordinators::survey::Survey,
    failure::{Failure, Kind, OrFail as _, Outcome},
    remote::Remote,
};
use replica::{AdminCommand, Change, GroupId, Status};
use wire::{NodeId, Role};
use world::{Address, Time, World};

use super::raft_groups::groups;

/// The pause between two attempts to find the leader.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// The election of a transfer is polled for this long, with pauses of [`ELECTION_INTERVAL`].
const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
const ELECTION_INTERVAL: Duration = Duration::from_millis(25);
/// One slow sync can fail a transfer. Each attempt pauses the group's writes, so they are few.
const MAX_TRANSFERS: u32 = 4;
/// How long a leader that is to be removed gets to hand over.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(4);

/// A Raft group and its name.
pub type Group = (GroupId, String);

/// Adds a coordinator to all groups. It must be running with `joining = true`. Idempotent.
pub(crate) async fn add_coordinator(
    world: &World,
    client: &Client,
    node: u64,
    address: &Address,
    timeout: Duration,
) -> Outcome {
    let admin = RaftAdmin::new(world, client, timeout)?;
    for group in admin.groups().await {
        admin.add(&group, NodeId(node), address).await?;
    }
    Ok(())
}

/// Removes a coordinator from all groups. Idempotent.
pub(crate) async fn remove_coordinator(
    world: &World,
    client: &Client,
    node: u64,
    timeout: Duration,
) -> Outcome {
    let admin = RaftAdmin::new(world, client, timeout)?;
    for group in admin.groups().await {
        admin.remove(&group, NodeId(node)).await?;
    }
    Ok(())
}

/// The connections to the coordinators. The simulator replaces the sockets with its own network.
#[async_trait]
pub trait Coordinators: Send + Sync {
    /// Queries the status of all coordinators.
    async fn survey(&self, deadline: Time) -> Survey;

    /// Sends a command for a group to the coordinator at `address`, and returns its answer.
    async fn send(
        &self,
        address: &Address,
        message: (GroupId, AdminCommand),
        deadline: Time,
    ) -> Result<Result<(), replica::Error>, wire::Error>;
}

struct Sockets {
    world: World,
    remote: Remote,
}

#[async_trait]
impl Coordinators for Sockets {
    async fn survey(&self, deadline: Time) -> Survey {
        self.remote.survey(deadline).await
    }

    async fn send(
        &self,
        address: &Address,
        message: (GroupId, AdminCommand),
        deadline: Time,
    ) -> Result<Result<(), replica::Error>, wire::Error> {
        replica::send_admin_command(&self.world, self.remote.me, address, message, deadline).await
    }
}

/// Sends administrative requests to the coordinators of one cluster, within one deadline.
pub struct RaftAdmin<'a> {
    world: &'a World,
    coordinators: Box<dyn Coordinators>,
    configured_shards: u32,
    deadline: Time,
}

impl<'a> RaftAdmin<'a> {
    /// All requests must end within `timeout` from now.
    pub fn new(world: &'a World, client: &Client, timeout: Duration) -> Outcome<Self> {
        let remote = Remote::new(world, client, Role::Tool, 0)?;
        let sockets = Box::new(Sockets { world: world.clone(), remote });
        Ok(Self { configured_shards: client.lock_shards, ..Self::on(world, sockets, timeout) })
    }

    /// As [`RaftAdmin::new`], with other connections.
    pub fn on(world: &'a World, coordinators: Box<dyn Coordinators>, timeout: Duration) -> Self {
        Self { world, coordinators, configured_shards: 1, deadline: world.clock.now() + timeout }
    }

    /// Queries the status of all coordinators.
    pub async fn survey(&self) -> Survey {
        self.coordinators.survey(self.deadline).await
    }

    /// The cluster's groups. Waits until a coordinator replies.
    #[world::compile_once]
    pub async fn groups(&self) -> Vec<Group> {
        while self.world.clock.now() < self.deadline {
            if let Some(shards) = self.survey().await.lock_shards() {
                return groups(shards);
            }
            self.world.clock.sleep(RETRY_INTERVAL).await;
        }
        groups(self.configured_shards)
    }

    /// Makes `node` a member of `group`.
    #[world::compile_once]
    pub async fn add(&self, group: &Group, node: NodeId, address: &Address) -> Outcome {
        if address.is_wildcard() {
            return Err(Failure::usage(format!(
                "other machines cannot connect to {address}: give the coordinator's host name or \
                 IP address"
            )));
        }
        let request = |survey: &Survey, _: &Status| {
            let mut replies = survey.replies();
            if let Some((other, ..)) = replies.find(|x| x.0 != node && x.1 == address) {
                return Err(format!("{address} is the address of coordinator {other}"));
            }
            Ok(Some(AdminCommand::Change(Change::Add { node, address: address.to_string() })))
        };
        self.execute(group, self.deadline, request).await
    }

    /// Removes `node`. A leader hands over first, which saves the group an election timeout.
    #[world::compile_once]
    pub async fn remove(&self, group: &Group, node: NodeId) -> Outcome {
        let now = self.world.clock.now();
        let limit = now + HANDOVER_TIMEOUT.min(self.deadline.since(now) / 2);
        if let Err(failure) = self.move_leader(group, &[node], limit).await {
            tracing::debug!(error = %failure, "leadership transfer before a removal failed");
        }
        let remove = |survey: &Survey, leader: &Status| {
            // The group would commit nothing more until that majority is back.
            let others = || leader.voters.iter().filter(|it| **it != node);
            let (all, up) =
                (others().count(), others().filter(|it| survey.has_replied(**it)).count());
            if all > 0 && up * 2 <= all {
                return Err(format!(
                    "without coordinator {node}, {up} of {all} voters would be up, which is no \
                     majority; start or remove those that are down first"
                ));
            }
            Ok(Some(AdminCommand::Change(Change::Remove(node))))
        };
        self.execute(group, self.deadline, remove).await
    }

    /// Moves the leadership of `group` off the `leaving` coordinators, if another one can take it.
    #[world::compile_once]
    pub async fn hand_over(&self, group: &Group, leaving: &[NodeId]) -> Outcome {
        self.move_leader(group, leaving, self.deadline).await
    }

    /// Hands over until other coordinators lead all `groups`. Those that are `away` get none.
    pub(crate) async fn hand_over_all(
        &self,
        groups: &[Group],
        node: NodeId,
        away: &[NodeId],
    ) -> Outcome {
        let (leaving, mut rounds) = ([away, &[node]].concat(), 0);
        loop {
            let survey = self.survey().await;
            let is_pending = |(id, _): &&Group| survey.leader(*id).is_none_or(|it| it.me == node);
            let Some((_, name)) = groups.iter().find(is_pending) else { return Ok(()) };
            if rounds == MAX_TRANSFERS {
                return Err(Failure::new(
                    Kind::Failed,
                    format!("no other coordinator took over group {name}: see `plumeria health`"),
                ));
            }
            for group in groups.iter().filter(is_pending) {
                self.hand_over(group, &leaving).await?;
            }
            rounds += 1;
        }
    }

    async fn move_leader(&self, group: &Group, leaving: &[NodeId], deadline: Time) -> Outcome {
        let request = |survey: &Survey, leader: &Status| {
            let followers = leader.followers.iter().filter(|follower| {
                let is_up = survey.has_replied(follower.node) && !follower.rebuilding;
                follower.voter && is_up && !leaving.contains(&follower.node)
            });
            let successor = followers.max_by_key(|follower| follower.matched);
            let successor = successor.filter(|_| leaving.contains(&leader.me));
            Ok(successor.map(|follower| AdminCommand::Transfer(follower.node)))
        };
        self.execute(group, deadline, request).await
    }

    /// Makes `node` the leader of `group`.
    #[world::compile_once]
    pub async fn transfer(&self, group: &Group, node: NodeId) -> Outcome {
        let request = |_: &Survey, leader: &Status| {
            if !leader.voters.contains(&node) {
                let voters: Vec<_> = leader.voters.iter().map(ToString::to_string).collect();
                let voters = voters.join(", ");
                return Err(format!("coordinator {node} is not a voter; the voters are {voters}"));
            }
            Ok((leader.me != node).then_some(AdminCommand::Transfer(node)))
        };
        self.execute(group, self.deadline, request).await
    }

    /// The winner of the election that a transfer has begun, which need not be its target.
    async fn next_leader(&self, group: GroupId, deadline: Time) -> Option<NodeId> {
        let clock = &self.world.clock;
        let deadline = deadline.min(clock.now() + ELECTION_TIMEOUT);
        while clock.now() < deadline {
            // A full survey would wait for a silent coordinator.
            let survey = self.coordinators.survey(clock.now() + RETRY_INTERVAL).await;
            if let Some(leader) = survey.leader(group).filter(|it| it.role.is_ready_leader()) {
                return Some(leader.me);
            }
            clock.sleep(ELECTION_INTERVAL).await;
        }
        None
    }

    /// Sends a command to the leader of a group, and retries during elections and other changes.
    /// `request` gets the leader's status, and returns the command, `None` if none is needed, or a
    /// refusal.
    async fn execute(
        &self,
        (group, name): &Group,
        deadline: Time,
        request: impl Fn(&Survey, &Status) -> Result<Option<AdminCommand>, String>,
    ) -> Outcome {
        let refused = |reason| Failure::new(Kind::Failed, format!("group {name}: {reason}"));
        let (world, mut last_error) = (self.world, None);
        let (mut last_refusal, mut transfers) = (None, 0);
        while world.clock.now() < deadline {
            let survey = self.coordinators.survey(deadline).await;
            // A new leader reports old members until it has applied its log.
            if let Some(leader) = survey.leader(*group).filter(|it| it.role.is_ready_leader())
                && let Some(address) = survey.address(leader.me)
            {
                let Some(command) = request(&survey, leader).map_err(refused)? else {
                    return Ok(());
                };
                let target = if let AdminCommand::Transfer(to) = command { Some(to) } else { None };
                if let Some(node) = target
                    && transfers == MAX_TRANSFERS
                {
                    return Err(refused(format!(
                        "coordinator {node} did not win or keep the leadership, and coordinator {} \
                         has it; see `plumeria health`",
                        leader.me
                    )));
                }
                match self.coordinators.send(address, (*group, command), deadline).await {
                    Ok(Ok(())) if target.is_some() => {
                        if self.next_leader(*group, deadline).await == target {
                            return Ok(());
                        }
                        transfers += 1;
                    }
                    Ok(Ok(())) => {
                        // Stores the new list for later commands.
                        self.coordinators.survey(world.clock.now() + RETRY_INTERVAL).await;
                        return Ok(());
                    }
                    Ok(Err(replica::Error::NotLeader { .. })) => {}
                    Ok(Err(error)) if error.is_busy() => last_refusal = Some(error),
                    Ok(Err(error)) if target.is_some() && transfers + 1 < MAX_TRANSFERS => {
                        transfers += 1;
                        last_refusal = Some(error);
                    }
                    Ok(Err(error)) => return Err(refused(error.to_string())),
                    Err(error @ wire::Error::Refused { .. }) => {
                        return Err(refused(error.to_string()));
                    }
                    // The request may have been applied. It is idempotent, so retry.
                    Err(error) => last_error = Some(error),
                }
            }
            world.clock.sleep(RETRY_INTERVAL).await;
        }
        let context = || format!("group {name} has no leader, or the request timed out");
        match (last_refusal, last_error) {
            (_, Some(error)) => Err(error).or_fail(Kind::Unreachable, context),
            (Some(error), None) => Err(refused(error.to_string())),
            (None, None) => Err(Failure::new(Kind::Unreachable, context())),
        }
    }
}

#[cfg(test)]
mod tests;
