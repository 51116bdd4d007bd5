//! `plumeria raft`: shows and changes the coordinators' Raft groups.

use std::{collections::BTreeSet, time::Duration};

use client::{
    config::Client,
    coordinators::survey::Survey,
    failure::{Failure, Kind, Outcome},
};
use replica::{GroupId, Role as State};
use serde_json::{Value, json};
use server::admin::{
    raft_admin::{Group, RaftAdmin},
    raft_groups::groups,
};
use wire::NodeId;
use world::World;

use crate::{
    args::{Raft, RaftAdd, RaftGroup, RaftNode},
    output::Output,
};

pub(crate) async fn run(
    world: &World,
    command: &Raft,
    timeout: Duration,
    output: Output,
) -> Outcome {
    let (Raft::Status(group)
    | Raft::Transfer(RaftNode { group, .. })
    | Raft::Remove(RaftNode { group, .. })
    | Raft::Add(RaftAdd { node: RaftNode { group, .. }, .. })) = command;
    let client = Client::find(&group.cluster)?;
    if let Raft::Remove(RaftNode { node, .. }) = command {
        let check = server::check_without_coordinator(world, &client, *node).await;
        check.map_err(|failure| failure.context(format!("cannot remove coordinator {node}")))?;
    }
    let admin = RaftAdmin::new(world, &client, timeout)?;
    match command {
        Raft::Status(_) => status(&admin, &client, group, output).await,
        Raft::Transfer(node) => {
            let transfer = async |group: &Group| admin.transfer(group, NodeId(node.node)).await;
            in_each_group(&admin, node, "is the leader", transfer, output).await
        }
        Raft::Add(RaftAdd { node, address }) => {
            let id = NodeId(node.node);
            let address = match address {
                Some(address) => address.clone(),
                None => admin.survey().await.address(id).cloned().ok_or_else(|| {
                    Failure::usage(format!(
                        "the address of coordinator {id} is not in the cluster's configuration: \
                         pass --address"
                    ))
                })?,
            };
            let add = async |group: &Group| admin.add(group, id, &address).await;
            in_each_group(&admin, node, "is a member", add, output).await
        }
        Raft::Remove(node) => {
            let remove = async |group: &Group| admin.remove(group, NodeId(node.node)).await;
            in_each_group(&admin, node, "was removed", remove, output).await
        }
    }
}

/// The groups among `all` that `--group` selects.
fn selected_groups(all: Vec<Group>, group: &RaftGroup) -> Outcome<Vec<Group>> {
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

/// Runs `change` in each selected group. `done` describes the result to the user.
async fn in_each_group(
    admin: &RaftAdmin<'_>,
    node: &RaftNode,
    done: &str,
    change: impl AsyncFn(&Group) -> Outcome,
    output: Output,
) -> Outcome {
    let mut rows = Vec::new();
    for group in selected_groups(admin.groups().await, &node.group)? {
        change(&group).await?;
        output.line(&format!("{}: coordinator {} {done}", group.1, node.node));
        rows.push(json!({ "group": group.1, "node": node.node }));
    }
    output.json(&json!({ "done": rows }));
    Ok(())
}

/// The members, and other coordinators that replied.
fn listed_nodes(survey: &Survey) -> BTreeSet<NodeId> {
    survey.members().into_iter().chain(survey.replies().map(|(node, ..)| node)).collect()
}

async fn status(
    admin: &RaftAdmin<'_>,
    client: &Client,
    group: &RaftGroup,
    output: Output,
) -> Outcome {
    let survey = admin.survey().await;
    let groups =
        selected_groups(groups(survey.lock_shards().unwrap_or(client.lock_shards)), group)?;
    if !survey.has_replies() {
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
        let rows = listed_nodes(&survey).into_iter().map(|node| cells(&survey, node, group));
        output.table(&header, rows.collect());
    }
    Ok(())
}

/// The members of `group` according to its leader.
fn members(survey: &Survey, group: GroupId) -> String {
    let Some(status) = survey.leader(group) else {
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
    let Some(status) = survey.status(node, group) else { return "down" };
    match status.role {
        State::Stopped => "stopped",
        State::Leader { .. } => "leader",
        _ if status.rebuilding => "rebuilding",
        State::Candidate => "candidate",
        State::Follower { .. } => {
            let leader = survey.leader(group).unwrap_or(status);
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
    let applied = survey.status(node, group)?.applied;
    Some(survey.leader(group)?.commit.0.saturating_sub(applied.0))
}

fn cells(survey: &Survey, node: NodeId, group: GroupId) -> Vec<String> {
    let status = survey.status(node, group);
    let text = |number: Option<u64>| number.map_or_else(|| "-".to_owned(), |n| n.to_string());
    vec![
        node.to_string(),
        state(survey, node, group).to_owned(),
        text(status.map(|status| status.term.0)),
        text(status.map(|status| status.commit.0)),
        text(status.map(|status| status.applied.0)),
        text(lag(survey, node, group)),
        text(status.map(|status| status.checkpoint.0)),
        survey.address_text(node),
    ]
}

fn group_json(survey: &Survey, group: GroupId, name: &str) -> Value {
    let leader = survey.leader(group);
    let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect::<Vec<_>>();
    let row = |node: &NodeId| {
        let status = survey.status(*node, group);
        json!({
            "node": node.0,
            "address": survey.address_text(*node),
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
        "nodes": listed_nodes(survey).iter().map(row).collect::<Vec<_>>(),
    })
}
