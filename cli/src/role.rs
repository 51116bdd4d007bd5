//! Assembles each role from the library crates. `plumeria dev` runs all roles in one process, and
//! the role commands run one each. A client uses the same interface for a service in its own
//! process (function calls) and a remote one (RPC).

mod access;
mod admin;
mod block;
mod connection;
mod coordinator;
mod embedded;
mod endpoint;
mod membership;
mod mounted;
mod rows;
mod watchdog;
mod worker;

use wire::{ClusterId, Identity, NodeId, Role, Versions};

use crate::config::Client;

/// The protocol and format versions that this build supports. The feature `next-version` adds one,
/// so that upgrades can be tested before the next release exists.
const VERSIONS: Versions =
    if cfg!(feature = "next-version") { wire::VERSIONS.next() } else { wire::VERSIONS };

/// The identity of `node` in the cluster that `client` describes.
fn identity(client: &Client, node: NodeId, role: Role) -> Identity {
    Identity { versions: VERSIONS, ..Identity::new(ClusterId(client.cluster), node, role) }
}

pub(crate) use access::{Access, Remote};
pub(crate) use admin::{change, coordinators, map_view, servers, sessions};
pub(crate) use block::BlockServer;
pub(crate) use connection::ClientIdentity;
pub(crate) use coordinator::{Coordinator, groups};
pub(crate) use embedded::Embedded;
pub(crate) use membership::{Registration, registered};
pub(crate) use mounted::Mounted;
pub(crate) use rows::{CoordinatorRow, ServerRow, SessionRow};
pub(crate) use worker::Worker;
