//! The interface between hosts and the network.

use std::{collections::BTreeMap, sync::Arc};

use futures_util::future::BoxFuture;
use raft::Message;
use wire::NodeId;
use world::Time;

use crate::{config::GroupId, error::Error, membership::Change, status::Status};

/// An operator's command for a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AdminCommand {
    /// Changes the membership.
    Change(Change),
    /// Transfers leadership to this voter.
    Transfer(NodeId),
}

/// Receives the messages and RPCs of one group.
pub trait Inbox: Send + Sync {
    /// Handles a message. Blocks no longer than the state machine's `apply`.
    fn receive(&self, message: Message);

    /// Returns this node's status in the group, or `None` once the host is dropped.
    fn status(&self) -> Option<Status>;

    /// Returns the replicated addresses of the group's members.
    fn book(&self) -> BTreeMap<NodeId, String>;

    /// Runs an administrative command.
    fn order(&self, command: AdminCommand, deadline: Time)
    -> BoxFuture<'static, Result<(), Error>>;
}

/// Carries messages between nodes. Messages may be lost, duplicated or reordered.
pub trait Transport: Send + Sync {
    /// Sends without blocking, and drops the message if the queue is full. An implementation may
    /// deliver the message, and its reply, before returning.
    fn send(&self, group: GroupId, to: NodeId, message: Message);

    /// Routes this node's incoming messages for `group` to `inbox`.
    fn attach(&self, group: GroupId, inbox: Arc<dyn Inbox>);

    /// Drops further incoming messages for `group`.
    fn detach(&self, group: GroupId);

    /// Fetches another node's status in `group`. Returns `None` if there is no reply by the
    /// deadline.
    fn peek(
        &self,
        group: GroupId,
        node: NodeId,
        deadline: Time,
    ) -> BoxFuture<'static, Option<Status>>;

    /// Sets the address of a node.
    fn learn(&self, node: NodeId, address: &str);

    /// Returns the known addresses, including this node's.
    fn addresses(&self) -> BTreeMap<NodeId, String>;
}
