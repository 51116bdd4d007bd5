//! The transfer of locks between two sessions of one client, whose process is being replaced.
//!
//! No third session gets a lock in between, so whatever outlives the old process, such as the kernel's
//! cache, stays valid. The old session must have flushed everything under the locks, and must have
//! stopped using them. Each shard transfers its own locks. A lock that protects nothing dirty is safe
//! with either session, so either may die at any step.

use crate::protocol::{
    group::LockGroup,
    name::{Grant, Held, SessionId},
};

/// A request to one shard to move the locks of one session to another.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Transfer {
    /// The session that has the locks.
    pub from: SessionId,
    /// The session that gets them. It must have the node, the access and the namespace of `from`.
    pub to: SessionId,
    /// The [kinds](crate::Name::kind) of the locks to move. Advisory locks always move.
    pub kinds: Vec<u8>,
    /// The highest grant number of `from` on any shard. The new exclusive grants exceed it.
    pub seen: Grant,
    /// Only checks that the transfer is allowed.
    pub dry_run: bool,
}

/// The state of a shard after a [`Transfer`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Transferred {
    /// The groups that the shard serves, and in which nothing is left to move.
    pub groups: Vec<LockGroup>,
    /// The locks of those kinds that the receiver has in these groups.
    pub held: Vec<Held>,
}
