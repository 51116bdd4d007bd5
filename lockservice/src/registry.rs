//! The registry: a small replicated tree of versioned nodes, some of which end with the session
//! that made them, and watches that tell of changes. Mounts and workers are known by it; the
//! recipes build membership, election and the like on it.
//!
//! The state ([`Tree`]) lives in the lock service's replicated state, because nodes end with its
//! sessions. What a server does for it is in `server`, the client is [`Registry`]. It does not
//! know what any node stands for.
//!
//! The order that a client sees: its calls take effect in the order in which it made them; what it
//! reads is never older than what it read or wrote or was told before, also when it moves to
//! another server; a watch tells of a change before any later call of the client answers with it.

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
        QueryResults, Change, OpResults, OpOutput, ChangeKind, CreateOptions, Node, Op, Query, NodeError, Revision,
        Scope, Stat, WatchBatch, WatchSpec, QueryKind,
    },
    path::{BadPath, NodePath},
    remote::registry::adapter,
    store::{Store, WatchBatches},
};

#[doc(hidden)]
pub use crate::compat::registry::*;
