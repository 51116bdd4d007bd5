//! The work that passes through a host's queues: callers' requests, and steps of the apply queue.

use std::collections::BTreeMap;

use bytes::Bytes;
use raft::{Checkpoint, Entry, ReadMode, Term};
use tokio::sync::oneshot;
use wire::{NodeId, Version};

use crate::{error::Error, membership::Change, session::Caller, status::Role};

pub(crate) type Reply<T> = oneshot::Sender<Result<T, Error>>;

/// A caller's request, with the channel for its reply.
pub(crate) enum Request {
    Plain(Bytes, Reply<Bytes>),
    Once(Caller, Bytes, Reply<Bytes>),
    Enrol(Reply<Bytes>),
    /// Replaces the replicated addresses.
    SetAddresses(BTreeMap<NodeId, String>, Reply<Bytes>),
    /// Raises the group's active version.
    Upgrade(Version, Reply<Bytes>),
    Read {
        mode: ReadMode,
        /// Refuse the read unless this node is the leader.
        leader: bool,
        reply: Reply<()>,
    },
    Change(Change, Reply<()>),
    Transfer(NodeId, Reply<()>),
}

/// Requests that wait to be passed to the node.
#[derive(Default)]
pub(crate) struct Requests {
    /// Commands, which wait while a persist is in flight and then form one batch.
    pub(super) commands: Vec<Request>,
    /// All other requests. These do not wait for the disk.
    pub(super) others: Vec<Request>,
}

impl Requests {
    pub(super) fn clear(&mut self) {
        self.commands.clear();
        self.others.clear();
    }
}

/// A proposer that waits for its entry, identified by index and term.
pub(crate) struct Waiter {
    pub(crate) term: Term,
    pub(crate) reply: Reply<Bytes>,
}

/// One item of the apply queue.
pub(crate) enum Step {
    /// Applies committed entries and replies to their proposers.
    Apply(Vec<(Entry, Option<Waiter>)>),
    Restore(Checkpoint),
    /// Publishes a role change.
    Role(Role),
    /// Completes a read or an administrative request. Earlier steps have applied all it depends on.
    Complete(Reply<()>, Result<(), Error>),
    /// Fails a proposal.
    Fail(Reply<Bytes>, Error),
    /// Does nothing, but triggers the check for a due checkpoint.
    CheckCheckpoint,
}
