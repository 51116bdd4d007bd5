//! The roles, wired from the rooms: what `plumeria dev` runs in one process and the role commands
//! run alone. A client reaches a service by a function call if it is in this process, by wire if
//! not; it cannot tell which.

mod access;
mod block;
mod connection;
mod coordinator;
mod embedded;
mod membership;
mod mounted;
mod rows;
mod watchdog;
mod worker;

use wire::{ClusterId, Identity, NodeId, Role, Versions};

use crate::config::Client;

/// What this build speaks, reads and writes. With the feature `next-version` it stands for the release that will
/// come next, so that upgrades are tried before there is one.
const VERSIONS: Versions =
    if cfg!(feature = "next-version") { wire::VERSIONS.next() } else { wire::VERSIONS };

/// A node of the cluster that `client` describes.
fn identity(client: &Client, node: NodeId, role: Role) -> Identity {
    Identity { versions: VERSIONS, ..Identity::new(ClusterId(client.cluster), node, role) }
}

pub(crate) use access::{Access, Remote, change, chart, coordinators, servers, sessions};
pub(crate) use block::BlockServer;
pub(crate) use connection::ClientIdentity;
pub(crate) use coordinator::{Coordinator, groups};
pub(crate) use embedded::Embedded;
pub(crate) use membership::{Known, registered};
pub(crate) use mounted::Mounted;
pub(crate) use rows::{CoordinatorRow, ServerRow, SessionRow};
pub(crate) use worker::Worker;
