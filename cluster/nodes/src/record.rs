//! What the cluster records about a node, and how it numbers nodes and their processes.

use std::{collections::BTreeSet, time::Duration};

use serde::{Deserialize, Serialize};
use wire::{
    NodeId,
    auth::{Grant, GrantKind, JobUser},
    pki::CertificateInfo,
};
use world::Address;

use crate::{error::Error, proto, text};

/// The maximum number of disks of one node.
pub const MAX_DISKS: usize = 99;
/// Node N runs the block servers `N * BLOCK_IDS_PER_NODE + 1` and following.
const BLOCK_IDS_PER_NODE: u64 = MAX_DISKS as u64 + 1;
/// Numbers above this one can only be chosen by an operator, and do not affect the next number.
const MAX_ASSIGNED_NODE: u64 = wire::rights::MAX_NODE / 2;
/// The maximum length of a name, host or failure domain, in bytes.
const MAX_NAME_LEN: usize = 253;

/// The name and place of a machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    /// The name by which operators refer to the node.
    pub name: String,
    /// The failure domain of the node's block servers.
    pub domain: String,
    /// The advertised host name or IP address. Empty if the node runs no server.
    pub host: String,
    /// The first of the node's consecutive ports.
    pub port: u16,
}

impl Machine {
    /// Checks that the names are short and printable.
    ///
    /// # Errors
    /// [`Error::Invalid`] names the field.
    pub fn validate(&self) -> Result<(), Error> {
        for (field, value) in [("name", &self.name), ("domain", &self.domain), ("host", &self.host)]
        {
            let unprintable = value.chars().any(|c| c.is_control() || c.is_whitespace());
            if unprintable || value.len() > MAX_NAME_LEN || (field == "name" && value.is_empty()) {
                return Err(Error::Invalid(format!(
                    "{value:?} is not a valid {field}: use 1 to {MAX_NAME_LEN} characters \
                     without spaces"
                )));
            }
        }
        Ok(())
    }

    /// The port of the process that `grant` names: first the coordinator, then the worker, then one
    /// block server for each disk. `None` for other grants and beyond port 65535.
    #[must_use]
    pub fn port_of(&self, grant: &Grant) -> Option<u16> {
        let offset = match grant {
            Grant::Coordinator(_) => 0,
            Grant::Worker(_) => 1,
            Grant::Block(id) => 1 + (id.0 % BLOCK_IDS_PER_NODE) as u16,
            _ => return None,
        };
        self.port.checked_add(offset)
    }

    /// The advertised address of the process that `grant` names.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the grant has no port or the host is malformed.
    pub fn address_of(&self, grant: &Grant) -> Result<Address, Error> {
        let Some(port) = self.port_of(grant) else {
            return Err(Error::Invalid(format!("no port above {} is left for {grant}", self.port)));
        };
        let host = &self.host;
        let text =
            if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
        text.parse().ok().filter(|address| !matches!(address, Address::Unix(_))).ok_or_else(|| {
            Error::Invalid(format!("{host:?} is neither a host name nor an IP address"))
        })
    }

    pub(crate) fn encode(&self) -> proto::Machine {
        let Self { name, domain, host, port } = self.clone();
        proto::Machine { name, domain, host, port: port.into() }
    }

    pub(crate) fn decode(message: Option<proto::Machine>) -> Result<Self, Error> {
        let proto::Machine { name, domain, host, port } = message.unwrap_or_default();
        let port = port.try_into().map_err(|_| Error::Invalid(format!("{port} is not a port")))?;
        let machine = Self { name, domain, host, port };
        machine.validate().map(|()| machine)
    }
}

/// A node, as stored in `/cluster/nodes/N`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRecord {
    /// The node number, which is never reused.
    pub node: u64,
    /// The name and place of the machine.
    pub machine: Machine,
    /// The grants of the newest certificate.
    #[serde(with = "text")]
    pub grants: BTreeSet<Grant>,
    /// The fingerprint of the node's public key.
    pub key: String,
    /// When the newest certificate was issued, in seconds since 1970.
    pub issued_at: i64,
    /// When the newest certificate expires, in seconds since 1970.
    pub expires_at: i64,
    /// The node's servers have left the cluster, and the node is revoked.
    pub removed: bool,
}

impl NodeRecord {
    pub(crate) fn new(certificate: &CertificateInfo, machine: Machine) -> Self {
        Self {
            node: certificate.principal.node,
            machine,
            grants: certificate.principal.grants.clone(),
            key: certificate.key_fingerprint.to_string(),
            issued_at: certificate.issued_at.seconds,
            expires_at: certificate.expires_at.seconds,
            removed: false,
        }
    }

    /// The ID of the node's coordinator, if it has one.
    #[must_use]
    pub fn coordinator(&self) -> Option<u64> {
        self.grants.iter().find_map(|grant| match grant {
            Grant::Coordinator(id) => Some(id.0),
            _ => None,
        })
    }

    /// The IDs of the node's block servers.
    #[must_use]
    pub fn block_servers(&self) -> Vec<u64> {
        let id = |grant: &Grant| match grant {
            Grant::Block(id) => Some(id.0),
            _ => None,
        };
        self.grants.iter().filter_map(id).collect()
    }
}

/// What a joining machine must know about the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterSettings {
    /// The ID and address of each coordinator.
    pub coordinators: Vec<(u64, Address)>,
    /// The session lease time.
    pub lease: Duration,
    /// The number of lock shards.
    pub lock_shards: u32,
    /// The number of replicas with which the cluster was created.
    pub replicas: u8,
}

/// The ID of the block server on a node's disk. `disk` counts from zero.
#[must_use]
pub fn block_id(node: u64, disk: usize) -> NodeId {
    NodeId(node.saturating_mul(BLOCK_IDS_PER_NODE).saturating_add(disk as u64 + 1))
}

/// The inverse of [`block_id`]: the node and the disk. `None` if no node can have this ID.
#[must_use]
pub fn disk_of(server: NodeId) -> Option<(u64, usize)> {
    let (node, disk) = (server.0 / BLOCK_IDS_PER_NODE, server.0 % BLOCK_IDS_PER_NODE);
    let disk = (disk as usize).checked_sub(1)?;
    (1..=wire::rights::MAX_NODE).contains(&node).then_some((node, disk))
}

/// The grants of node number `node`. `user` limits the jobs role.
///
/// A coordinator is also an administrator, because it holds the CA's key.
#[must_use]
pub fn grants_for(
    node: u64,
    roles: &BTreeSet<GrantKind>,
    disks: usize,
    user: Option<&JobUser>,
) -> BTreeSet<Grant> {
    let grants = |role: &GrantKind| match role {
        GrantKind::Admin => vec![Grant::Admin],
        GrantKind::Coordinator => vec![Grant::Admin, Grant::Coordinator(NodeId(node))],
        GrantKind::Block => (0..disks).map(|disk| Grant::Block(block_id(node, disk))).collect(),
        GrantKind::Worker => vec![Grant::Worker(NodeId(node))],
        GrantKind::Mount => vec![Grant::Mount],
        GrantKind::MountReadOnly => vec![Grant::MountReadOnly],
        GrantKind::Jobs => vec![Grant::Jobs(user.cloned())],
        GrantKind::Monitor => vec![Grant::Monitor],
        GrantKind::Volume => Vec::new(),
    };
    roles.iter().flat_map(grants).collect()
}

/// The highest node number that is taken, or whose process IDs would collide with one in `grants`.
/// A cluster that began with hand-written files has arbitrary process IDs.
pub(crate) fn highest_taken<'a>(
    nodes: impl IntoIterator<Item = u64>,
    grants: impl IntoIterator<Item = &'a Grant>,
) -> u64 {
    let implied = grants.into_iter().filter_map(|grant| match grant {
        Grant::Coordinator(id) | Grant::Worker(id) => Some(id.0),
        // A coordinator may not have the ID of a block server.
        Grant::Block(id) if id.0 < BLOCK_IDS_PER_NODE => Some(id.0),
        Grant::Block(id) => Some(id.0 / BLOCK_IDS_PER_NODE),
        _ => None,
    });
    nodes.into_iter().chain(implied).filter(|node| *node < MAX_ASSIGNED_NODE).max().unwrap_or(0)
}
