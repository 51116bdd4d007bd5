//! The registry: a small replicated tree of versioned nodes, with ephemeral nodes and watches.
//!
//! Mounts and workers register here, and [`recipes`] builds membership, elections and locks on it.
//! The [`Tree`] is part of the lock table's state, because ephemeral nodes depend on its sessions.
//! [`Registry`] is the client.
//!
//! Ordering guarantees for each client:
//!
//! - Calls take effect in the order in which they were made.
//! - A read is never older than an earlier read, write or notification, even on another server.
//! - A watch reports a change before any call returns a result that includes it.

pub(crate) mod checkpoint;
mod client;
pub mod recipes;
mod tree;
mod watch;

#[cfg(test)]
mod tests;

pub use client::Registry;
pub use tree::Tree;
pub use watch::Watch;

pub use crate::protocol::{
    message::registry::{
        Change, ChangeKind, CreateOptions, Node, NodeError, Op, OpOutput, OpResults, Query,
        QueryKind, QueryResults, Revision, Scope, Stat, WatchBatch, WatchSpec,
    },
    path::{BadPath, NodePath},
    remote::registry::adapter,
    store::{Store, WatchBatches},
};
