//! The administrative RPCs: status queries and commands, and their protobuf conversions.

use std::{collections::BTreeMap, time::Duration};

use raft::{Index, Term};
use tonic::Status as Failure;
use wire::{Identity, NodeId, Version, Versions};
use world::{Address, Time, World};

use crate::{
    config::GroupId,
    error::Error,
    membership::Change,
    net::proto::{self, Ordered, Question, Row, order::Kind, peers_client::PeersClient},
    net::transport::AdminCommand,
    status::{Follower, Role, Status},
};

/// The upper limit on an administrative command's timeout.
const MAX_COMMAND_TIMEOUT: Duration = Duration::from_secs(600);
/// The end of the failure in a reply that stands for [`Error::Busy`].
const BUSY_SUFFIX: &str = "; try again";

/// The state of one group on a remote node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupReport {
    /// The node's status in the group.
    pub status: Status,
    /// The members' addresses, as recorded by membership changes.
    pub book: BTreeMap<NodeId, String>,
}

/// Returns the state of each group on the node at `address`.
///
/// # Errors
/// If the node does not reply before the deadline.
pub async fn fetch_status(
    world: &World,
    me: Identity,
    address: &Address,
    deadline: Time,
) -> Result<Vec<GroupReport>, wire::Error> {
    Ok(StatusClient::new(world, me, address).fetch(deadline).await?.groups)
}

/// The state of a remote node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeReport {
    /// The state of each group.
    pub groups: Vec<GroupReport>,
    /// The addresses of the node and its peers, former ones included.
    pub peers: BTreeMap<NodeId, String>,
    /// The argument for [`StatusClient::wait_for_change`].
    pub generation: u64,
    /// See [`crate::Mesh::publish_settings`].
    pub settings: String,
}

/// A connection to one node for status queries. Connects on first use, and is cheap to clone.
#[derive(Clone)]
pub struct StatusClient {
    world: World,
    client: PeersClient<wire::Channel>,
}

impl StatusClient {
    /// Creates a client for the node at `address`.
    #[must_use]
    pub fn new(world: &World, me: Identity, address: &Address) -> Self {
        let client = wire::limits!(PeersClient::new(wire::channel(world, me, address)));
        Self { world: world.clone(), client }
    }

    /// Returns the node's state.
    ///
    /// # Errors
    /// If the node does not reply before the deadline.
    pub async fn fetch(&self, deadline: Time) -> Result<NodeReport, wire::Error> {
        self.ask(Question::default(), deadline).await
    }

    /// Returns the node's state once a membership change has advanced it past `generation`, or
    /// shortly before the deadline.
    ///
    /// # Errors
    /// If the node does not reply before the deadline.
    pub async fn wait_for_change(
        &self,
        generation: u64,
        deadline: Time,
    ) -> Result<NodeReport, wire::Error> {
        let wait = deadline.since(self.world.clock.now()) * 9 / 10;
        let wait_ms = u64::try_from(wait.as_millis()).unwrap_or(u64::MAX);
        self.ask(Question { generation, wait_ms }, deadline).await
    }

    async fn ask(&self, question: Question, deadline: Time) -> Result<NodeReport, wire::Error> {
        let mut client = self.client.clone();
        let call = |request| async move { client.look(request).await };
        let reply = wire::unary(&self.world, deadline, question, call).await?;
        Ok(NodeReport {
            groups: reply.rows.into_iter().map(decode_report).collect(),
            peers: decode_addresses(reply.peers),
            generation: reply.generation,
            settings: reply.settings,
        })
    }
}

/// Sends an administrative command for one group to the node at `address`.
///
/// # Errors
/// The outer error is a transport failure or timeout. The inner one is the node's refusal;
/// [`Error::NotLeader`] names the leader.
#[world::compile_once]
pub async fn send_admin_command(
    world: &World,
    me: Identity,
    address: &Address,
    (group, command): (GroupId, AdminCommand),
    deadline: Time,
) -> Result<Result<(), Error>, wire::Error> {
    let mut client = wire::limits!(PeersClient::new(wire::channel(world, me, address)));
    let (kind, node, address) = match command {
        AdminCommand::Transfer(node) => (Kind::Transfer, node, String::new()),
        AdminCommand::Change(Change::Add { node, address }) => (Kind::Add, node, address),
        AdminCommand::Change(Change::Remove(node)) => (Kind::Remove, node, String::new()),
    };
    // Slightly shorter, so that the node's own error arrives before this side times out.
    let remaining = deadline.since(world.clock.now()) * 19 / 20;
    let message = proto::Order {
        group: group.0,
        node: node.0,
        patience_ms: u64::try_from(remaining.as_millis()).unwrap_or(u64::MAX),
        kind: kind.into(),
        address,
    };
    let call = |request| async move { client.order(request).await };
    let reply = wire::unary(world, deadline, message, call).await?;
    Ok(match reply {
        Ordered { elsewhere: true, leader, .. } => {
            Err(Error::NotLeader { leader: (leader != 0).then_some(NodeId(leader)) })
        }
        Ordered { failure, .. } if failure.is_empty() => Ok(()),
        Ordered { failure, .. } => Err(Error::Unchanged(failure)),
    })
}

/// Encodes the failure of a command.
pub(crate) fn encode_failure(error: &Error) -> Ordered {
    match error {
        Error::NotLeader { leader } => Ordered {
            failure: error.to_string(),
            elsewhere: true,
            leader: leader.map_or(0, |leader| leader.0),
        },
        error => Ordered { failure: error.to_string(), ..Ordered::default() },
    }
}

impl Error {
    /// Whether the group refused only for the moment, as just after an election or during another
    /// change. [`send_admin_command`] reports such a refusal as [`Error::Unchanged`].
    #[must_use]
    pub fn is_busy(&self) -> bool {
        match self {
            Self::Busy(_) => true,
            // A reply carries only the message of `Busy`.
            Self::Unchanged(failure) => failure.ends_with(BUSY_SUFFIX),
            _ => false,
        }
    }
}

/// Decodes a command, with its group and timeout.
pub(crate) fn decode_command(
    message: proto::Order,
) -> Result<(AdminCommand, GroupId, Duration), Failure> {
    let node = NodeId(message.node);
    let kind = message.kind();
    let proto::Order { group, patience_ms, address, .. } = message;
    let command = match kind {
        Kind::Transfer => AdminCommand::Transfer(node),
        Kind::Add => {
            address
                .parse::<Address>()
                .map_err(|error| Failure::invalid_argument(error.to_string()))?;
            AdminCommand::Change(Change::Add { node, address })
        }
        Kind::Remove => AdminCommand::Change(Change::Remove(node)),
        Kind::None => return Err(Failure::invalid_argument("unknown command")),
    };
    Ok((command, GroupId(group), Duration::from_millis(patience_ms).min(MAX_COMMAND_TIMEOUT)))
}

/// Describes a change of the members for the cluster's history.
pub(crate) fn describe_change(command: &AdminCommand) -> Option<String> {
    match command {
        AdminCommand::Change(Change::Add { node, address }) => {
            Some(format!("coordinator {node} ({address}) was added"))
        }
        AdminCommand::Change(Change::Remove(node)) => {
            Some(format!("coordinator {node} was removed"))
        }
        AdminCommand::Transfer(_) => None,
    }
}

/// Encodes a group's status.
pub(crate) fn encode_report(status: &Status, book: &BTreeMap<NodeId, String>) -> Row {
    let nodes = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect();
    let follower = |follower: &Follower| proto::Follower {
        node: follower.node.0,
        voter: follower.voter,
        matched: follower.matched.0,
        rebuilding: follower.rebuilding,
        received: follower.chunks.map_or(0, |(received, _)| received),
        size: follower.chunks.map_or(0, |(_, size)| size),
    };
    Row {
        group: status.group.0,
        node: status.me.0,
        role: match status.role {
            Role::Follower { .. } => 0,
            Role::Candidate => 1,
            Role::Leader { ready: false, .. } => 2,
            Role::Leader { ready: true, .. } => 3,
            Role::Stopped => 4,
        },
        term: status.term.0,
        leader: status.leader.map_or(0, |leader| leader.0),
        voters: nodes(&status.voters),
        outgoing: nodes(&status.outgoing),
        learners: nodes(&status.learners),
        last: status.last.0,
        commit: status.commit.0,
        applied: status.applied.0,
        checkpoint: status.checkpoint.0,
        log_bytes: status.log_bytes,
        rebuilding: status.rebuilding,
        followers: status.followers.iter().map(follower).collect(),
        stopped: status.stopped.clone().unwrap_or_default(),
        version: status.version.0.into(),
        oldest: status.versions.oldest.0.into(),
        newest: status.versions.newest.0.into(),
        book: book.iter().map(encode_address).collect(),
    }
}

pub(crate) fn encode_address((node, address): (&NodeId, &String)) -> proto::Place {
    proto::Place { node: node.0, address: address.clone() }
}

fn decode_addresses(places: Vec<proto::Place>) -> BTreeMap<NodeId, String> {
    places.into_iter().map(|place| (NodeId(place.node), place.address)).collect()
}

fn decode_report(row: Row) -> GroupReport {
    let term = Term(row.term);
    let leader = (row.leader != 0).then_some(NodeId(row.leader));
    let nodes = |nodes: Vec<u64>| nodes.into_iter().map(NodeId).collect();
    let follower = |follower: proto::Follower| Follower {
        node: NodeId(follower.node),
        voter: follower.voter,
        matched: Index(follower.matched),
        chunks: (follower.size > 0).then_some((follower.received, follower.size)),
        rebuilding: follower.rebuilding,
    };
    let version = |number: u32| Version(u16::try_from(number).unwrap_or(u16::MAX));
    let status = Status {
        group: GroupId(row.group),
        me: NodeId(row.node),
        role: match row.role {
            0 => Role::Follower { leader },
            1 => Role::Candidate,
            2 => Role::Leader { term, ready: false },
            3 => Role::Leader { term, ready: true },
            _ => Role::Stopped,
        },
        term,
        leader,
        voters: nodes(row.voters),
        outgoing: nodes(row.outgoing),
        learners: nodes(row.learners),
        last: Index(row.last),
        commit: Index(row.commit),
        applied: Index(row.applied),
        checkpoint: Index(row.checkpoint),
        log_bytes: row.log_bytes,
        rebuilding: row.rebuilding,
        version: version(row.version),
        versions: Versions { oldest: version(row.oldest), newest: version(row.newest) },
        followers: row.followers.into_iter().map(follower).collect(),
        stopped: Some(row.stopped).filter(|why| !why.is_empty()),
    };
    GroupReport { status, book: decode_addresses(row.book) }
}

#[cfg(test)]
mod tests {
    use raft::Refusal;

    use super::*;

    #[test]
    fn reply_says_whether_the_group_is_busy() {
        let is_busy = |why| {
            let reply = encode_failure(&Error::refused(why, None));
            Error::Unchanged(reply.failure).is_busy()
        };
        assert!([Refusal::Busy, Refusal::NotReady, Refusal::Changing].into_iter().all(is_busy));
        assert!(![Refusal::Deposed, Refusal::GaveUp].into_iter().any(is_busy));
    }
}
