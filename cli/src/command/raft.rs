//! `plumeria raft`: shows and changes the coordinators' Raft groups. The leader is found by
//! querying every configured coordinator and every member that those report.

use std::{collections::BTreeMap, time::Duration};

use replica::{AdminCommand, Change, GroupId, GroupReport, Role as State};
use serde_json::{Value, json};
use wire::{Identity, NodeId, Role};
use world::{Address, Time, World};

use crate::{
    args::{Raft, RaftGroup, RaftNode},
    config::Client,
    failure::{Failure, Kind, OrFail as _, Outcome},
    output::Output,
    role::{Remote, groups},
};

/// The timeout of a status request to one coordinator.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause between two attempts to find the leader.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) async fn run(
    world: &World,
    command: &Raft,
    timeout: Duration,
    output: Output,
) -> Outcome {
    let deadline = world.clock.now() + timeout;
    match command {
        Raft::Status(group) => status(&Admin::new(world, group, deadline)?, group, output).await,
        Raft::Transfer(node) => {
            let admin = Admin::new(world, &node.group, deadline)?;
            let request = |_: &Survey| Ok(AdminCommand::Transfer(NodeId(node.node)));
            admin.execute_all(node, "is the leader", request, output).await
        }
        Raft::Add(add) => {
            let admin = Admin::new(world, &add.node.group, deadline)?;
            let id = NodeId(add.node.node);
            let request = |survey: &Survey| {
                let address = add.address.clone().or_else(|| survey.addresses.get(&id).cloned());
                let address = address.ok_or_else(|| {
                    Failure::usage(format!(
                        "the address of coordinator {id} is not in the cluster's \
                         configuration: pass --address"
                    ))
                })?;
                Ok(AdminCommand::Change(Change::Add { node: id, address: address.to_string() }))
            };
            admin.execute_all(&add.node, "is a member", request, output).await
        }
        Raft::Remove(node) => {
            let admin = Admin::new(world, &node.group, deadline)?;
            let request = |_: &Survey| Ok(AdminCommand::Change(Change::Remove(NodeId(node.node))));
            admin.execute_all(node, "was removed", request, output).await
        }
    }
}

/// The groups that `--group` selects, with their names.
fn selected_groups(client: &Client, group: &RaftGroup) -> Outcome<Vec<(GroupId, String)>> {
    let all = groups(client.lock_shards);
    let Some(wanted) = &group.group else { return Ok(all) };
    let is_wanted = |(id, name): &&(GroupId, String)| name == wanted || id.to_string() == *wanted;
    match all.iter().find(is_wanted) {
        Some(found) => Ok(vec![found.clone()]),
        None => Err(Failure::usage(format!(
            "unknown Raft group {wanted:?}; the groups are {}",
            all.into_iter().map(|(_, name)| name).collect::<Vec<_>>().join(", ")
        ))),
    }
}

/// The state of the coordinators, as collected by one round of queries.
#[derive(Default)]
struct Survey {
    addresses: BTreeMap<NodeId, Address>,
    /// The status of each group on each coordinator that replied.
    replies: BTreeMap<NodeId, Vec<GroupReport>>,
}

impl Survey {
    fn reply(&self, node: NodeId, group: GroupId) -> Option<&GroupReport> {
        self.replies.get(&node)?.iter().find(|reply| reply.status.group == group)
    }

    /// The leader of `group` with the highest term.
    fn leader(&self, group: GroupId) -> Option<&GroupReport> {
        let replies = self.replies.values().flatten();
        let leaders = replies.filter(|reply| {
            reply.status.group == group && matches!(reply.status.role, State::Leader { .. })
        });
        leaders.max_by_key(|reply| reply.status.term)
    }
}

/// Sends administrative requests to the coordinators of one cluster.
struct Admin<'a> {
    world: &'a World,
    client: Client,
    me: Identity,
    deadline: Time,
}

impl<'a> Admin<'a> {
    fn new(world: &'a World, group: &RaftGroup, deadline: Time) -> Outcome<Self> {
        let client = Client::find(&group.cluster)?;
        let me = Remote::new(world, &client, Role::Tool, 0)?.me;
        Ok(Self { world, client, me, deadline })
    }

    /// Queries the configured coordinators and all members that they report.
    async fn survey(&self) -> Survey {
        let mut survey = Survey::default();
        let peers = self.client.coordinators.iter();
        let mut pending: BTreeMap<NodeId, Address> =
            peers.map(|peer| (NodeId(peer.node), peer.address.clone())).collect();
        while let Some((node, address)) = pending.pop_first() {
            let until = self.deadline.min(self.world.clock.now() + STATUS_TIMEOUT);
            let replies = replica::fetch_status(self.world, self.me, &address, until).await;
            survey.addresses.insert(node, address);
            let replies = replies.unwrap_or_default();
            for (other, address) in replies.iter().flat_map(|reply| &reply.book) {
                if let (false, Ok(address)) =
                    (survey.addresses.contains_key(other), address.parse::<Address>())
                {
                    pending.entry(*other).or_insert(address);
                }
            }
            if !replies.is_empty() {
                survey.replies.insert(node, replies);
            }
        }
        survey
    }

    /// Executes a request in each selected group. `done` describes the result to the user.
    async fn execute_all(
        &self,
        node: &RaftNode,
        done: &str,
        request: impl Fn(&Survey) -> Outcome<AdminCommand>,
        output: Output,
    ) -> Outcome {
        let mut rows = Vec::new();
        for (group, name) in selected_groups(&self.client, &node.group)? {
            self.execute(group, &name, &request).await?;
            output.line(&format!("{name}: coordinator {} {done}", node.node));
            rows.push(json!({ "group": name, "node": node.node }));
        }
        output.json(&json!({ "done": rows }));
        Ok(())
    }

    /// Sends a request to the leader of `group`, and retries during elections.
    async fn execute(
        &self,
        group: GroupId,
        name: &str,
        request: &impl Fn(&Survey) -> Outcome<AdminCommand>,
    ) -> Outcome {
        let mut last_error = None;
        while self.world.clock.now() < self.deadline {
            let survey = self.survey().await;
            let request = request(&survey)?;
            let leader = survey.leader(group).map(|reply| reply.status.me);
            if let (AdminCommand::Transfer(to), Some(leader)) = (&request, leader)
                && *to == leader
            {
                return Ok(());
            }
            if let Some(address) = leader.and_then(|leader| survey.addresses.get(&leader)) {
                let message = (group, request);
                match replica::send_admin_command(
                    self.world,
                    self.me,
                    address,
                    message,
                    self.deadline,
                )
                .await
                {
                    Ok(Ok(())) => return Ok(()),
                    Ok(Err(replica::Error::NotLeader { .. })) => {}
                    Ok(Err(error)) => {
                        return Err(Failure::new(Kind::Failed, format!("group {name}: {error}")));
                    }
                    // The request may have been applied. It is idempotent, so retry.
                    Err(error) => last_error = Some(error),
                }
            }
            self.world.clock.sleep(RETRY_INTERVAL).await;
        }
        let context = || format!("group {name} has no leader, or the request timed out");
        match last_error {
            Some(error) => Err(error).or_fail(Kind::Unreachable, context),
            None => Err(Failure::new(Kind::Unreachable, context())),
        }
    }
}

async fn status(admin: &Admin<'_>, group: &RaftGroup, output: Output) -> Outcome {
    let groups = selected_groups(&admin.client, group)?;
    let survey = admin.survey().await;
    if survey.replies.is_empty() {
        return Err(Failure::new(
            Kind::Unreachable,
            "no coordinator is reachable: is the cluster running?",
        ));
    }
    let shown = groups.iter().map(|(group, name)| group_json(&survey, *group, name));
    output.json(&json!({ "groups": shown.collect::<Vec<_>>() }));
    for (group, name) in groups {
        output.heading(&format!("group {name}{}", members(&survey, group)));
        let header = ["node", "state", "term", "commit", "applied", "lag", "checkpoint", "address"];
        let rows = survey.addresses.keys().map(|node| cells(&survey, *node, group));
        output.table(&header, rows.collect());
    }
    Ok(())
}

/// The members of `group` according to its leader.
fn members(survey: &Survey, group: GroupId) -> String {
    let Some(GroupReport { status, .. }) = survey.leader(group) else {
        return ": no leader".to_owned();
    };
    let list =
        |nodes: &[NodeId]| nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ");
    let mut text = format!(": voters {}", list(&status.voters));
    if !status.outgoing.is_empty() {
        text += &format!(", outgoing voters {}", list(&status.outgoing));
    }
    if !status.learners.is_empty() {
        text += &format!(", learners {}", list(&status.learners));
    }
    text
}

/// The state of `node` in `group`. These values also appear in JSON output.
fn state(survey: &Survey, node: NodeId, group: GroupId) -> &'static str {
    let Some(GroupReport { status, .. }) = survey.reply(node, group) else { return "down" };
    match status.role {
        State::Stopped => "stopped",
        State::Leader { .. } => "leader",
        _ if status.rebuilding => "rebuilding",
        State::Candidate => "candidate",
        State::Follower { .. } => {
            let leader = survey.leader(group).map_or(status, |leader| &leader.status);
            let votes = leader.voters.contains(&node) || leader.outgoing.contains(&node);
            match (votes, leader.learners.contains(&node)) {
                (true, _) => "follower",
                (false, true) => "learner",
                (false, false) => "no member",
            }
        }
    }
}

/// The number of committed entries that `node` has not applied.
fn lag(survey: &Survey, node: NodeId, group: GroupId) -> Option<u64> {
    let applied = survey.reply(node, group)?.status.applied;
    Some(survey.leader(group)?.status.commit.0.saturating_sub(applied.0))
}

fn cells(survey: &Survey, node: NodeId, group: GroupId) -> Vec<String> {
    let status = survey.reply(node, group).map(|reply| &reply.status);
    let text = |number: Option<u64>| number.map_or_else(|| "-".to_owned(), |n| n.to_string());
    vec![
        node.to_string(),
        state(survey, node, group).to_owned(),
        text(status.map(|status| status.term.0)),
        text(status.map(|status| status.commit.0)),
        text(status.map(|status| status.applied.0)),
        text(lag(survey, node, group)),
        text(status.map(|status| status.checkpoint.0)),
        survey.addresses[&node].to_string(),
    ]
}

fn group_json(survey: &Survey, group: GroupId, name: &str) -> Value {
    let leader = survey.leader(group).map(|reply| &reply.status);
    let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect::<Vec<_>>();
    let row = |node: &NodeId| {
        let status = survey.reply(*node, group).map(|reply| &reply.status);
        json!({
            "node": node.0,
            "address": survey.addresses[node].to_string(),
            "state": state(survey, *node, group),
            "term": status.map(|status| status.term.0),
            "last": status.map(|status| status.last.0),
            "commit": status.map(|status| status.commit.0),
            "applied": status.map(|status| status.applied.0),
            "lag": lag(survey, *node, group),
            "checkpoint": status.map(|status| status.checkpoint.0),
            "log_bytes": status.map(|status| status.log_bytes),
            "rebuilding": status.map(|status| status.rebuilding),
            "stopped": status.and_then(|status| status.stopped.clone()),
        })
    };
    json!({
        "group": name,
        "leader": leader.map(|status| status.me.0),
        "voters": leader.map(|status| ids(&status.voters)),
        "outgoing": leader.map(|status| ids(&status.outgoing)),
        "learners": leader.map(|status| ids(&status.learners)),
        "nodes": survey.addresses.keys().map(row).collect::<Vec<_>>(),
    })
}
