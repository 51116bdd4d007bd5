//! The identity of a process: cluster, node, role and supported versions.

use std::{fmt, str::FromStr};

use world::Rng;

use crate::version::{VERSIONS, Version, Versions};

/// The id of a cluster. It is generated when the first node is set up, and is checked on every
/// connection so that nodes of different clusters never mix.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId(pub u128);

impl ClusterId {
    /// Generates a random id.
    #[must_use]
    pub fn random(rng: &dyn Rng) -> Self {
        let mut bytes = [0; 16];
        rng.fill(&mut bytes);
        Self(u128::from_le_bytes(bytes))
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

/// The text is not a valid cluster id.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a cluster id: expected 32 hexadecimal digits")]
pub struct ClusterIdError(pub String);

impl FromStr for ClusterId {
    type Err = ClusterIdError;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let well_formed = text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        match u128::from_str_radix(text, 16) {
            Ok(id) if well_formed => Ok(Self(id)),
            _ => Err(ClusterIdError(text.to_owned())),
        }
    }
}

/// The number of a process. Each role has its own numbering.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct NodeId(pub u64);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The role of a process in the cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Role {
    /// Hosts replicas of the lock and map groups.
    Coordinator,
    /// Stores blocks.
    Block,
    /// Mounts a volume.
    Mount,
    /// Runs map and reduce tasks.
    Worker,
    /// An administrative command such as `status` or `fsck`.
    Tool,
}

impl Role {
    const ALL: [(Self, &'static str); 5] = [
        (Self::Coordinator, "coordinator"),
        (Self::Block, "block"),
        (Self::Mount, "mount"),
        (Self::Worker, "worker"),
        (Self::Tool, "tool"),
    ];

    /// Returns the role's wire encoding.
    #[must_use]
    pub fn number(self) -> u8 {
        self as u8
    }

    /// Decodes a role from its wire encoding.
    #[must_use]
    pub fn from_number(number: u8) -> Option<Self> {
        Self::ALL.get(usize::from(number)).map(|(role, _)| *role)
    }

    fn name(self) -> &'static str {
        Self::ALL[usize::from(self.number())].1
    }

    fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().find(|(_, known)| *known == name).map(|(role, _)| *role)
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The identity that a process presents on a connection.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Identity {
    /// The cluster of the process.
    pub cluster: ClusterId,
    /// The number of the process within its role.
    pub node: NodeId,
    /// The role of the process.
    pub role: Role,
    /// The supported versions: [`crate::VERSIONS`], except in upgrade tests.
    pub versions: Versions,
}

/// Every release refuses a peer that is too old or too new with these words.
const SUPPORTS: &str = "supports protocol versions";
const WAY_TO_UPGRADE: &str = ", and a release runs only beside the previous one: stop everything and \
    then upgrade all machines, or upgrade one release at a time, from an older one through 0.6.0";

/// Whether `error` says that the releases of two peers are too far apart.
#[must_use]
pub fn is_of_distant_release(error: &str) -> bool {
    error.contains(SUPPORTS)
}

/// Replaces the remedy in the refusal of an old release, which does not know the way.
pub(crate) fn with_way_to_upgrade(reason: &str) -> String {
    let facts =
        reason.split_once(": upgrade the older one").filter(|_| is_of_distant_release(reason));
    facts.map_or_else(|| reason.to_owned(), |(facts, _)| format!("{facts}{WAY_TO_UPGRADE}"))
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} of cluster {}", self.role, self.node, self.cluster)
    }
}

impl Identity {
    /// Creates an identity with this release's versions.
    #[must_use]
    pub const fn new(cluster: ClusterId, node: NodeId, role: Role) -> Self {
        Self { cluster, node, role, versions: VERSIONS }
    }

    /// Formats the gRPC identity header: `versions/cluster/role/node`.
    pub(crate) fn to_header(self) -> String {
        format!("{}/{}/{}/{}", self.versions, self.cluster, self.role, self.node)
    }

    /// Parses a peer's identity header and checks that the peer is compatible.
    ///
    /// # Errors
    /// A message that describes the malformed header or the mismatch.
    pub(crate) fn read_header(self, text: &str) -> Result<Self, String> {
        let mut parts = text.split('/');
        // Check the versions first, because another release may format the rest differently.
        let versions = parts.next().and_then(Versions::parse);
        let versions =
            versions.ok_or_else(|| format!("{text:?} is not a valid identity header"))?;
        self.negotiate_version(versions)?;
        let cluster = parts.next().and_then(|part| part.parse::<ClusterId>().ok());
        let role = parts.next().and_then(Role::from_name);
        let node = parts.next().and_then(|part| part.parse::<u64>().ok());
        match (cluster, role, node, parts.next()) {
            (Some(cluster), Some(role), Some(node), None) => {
                let peer = Self { cluster, node: NodeId(node), role, versions };
                self.check_cluster(peer)?;
                Ok(peer)
            }
            _ => Err(format!("{text:?} is not a valid identity header")),
        }
    }

    /// Returns the version to use with a peer.
    pub(crate) fn negotiate_version(self, theirs: Versions) -> Result<Version, String> {
        self.versions.common(theirs).ok_or_else(|| {
            format!("{self} {SUPPORTS} {} and its peer {theirs}{WAY_TO_UPGRADE}", self.versions)
        })
    }

    /// Checks that `peer` belongs to the same cluster.
    pub(crate) fn check_cluster(self, peer: Self) -> Result<(), String> {
        if peer.cluster == self.cluster {
            return Ok(());
        }
        Err(format!(
            "{} {} belongs to cluster {}, its caller ({} {}) to cluster {}: check the address and \
             the data directory",
            self.role, self.node, self.cluster, peer.role, peer.node, peer.cluster
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_by_an_old_release_names_the_way() {
        let old = "block 3 supports protocol versions 4-8 and its peer 9-10: upgrade the older one, \
                   through a release that supports both";
        assert!(with_way_to_upgrade(old).ends_with("through 0.6.0"));
        assert_eq!(with_way_to_upgrade("another cluster"), "another cluster");
    }

    fn me() -> Identity {
        let versions = Versions { oldest: Version(3), newest: Version(4) };
        Identity { cluster: ClusterId(7), node: NodeId(3), role: Role::Block, versions }
    }

    #[test]
    fn identity_header_round_trips() {
        let peer = Identity { node: NodeId(9), role: Role::Tool, ..me() };
        assert_eq!(me().read_header(&peer.to_header()), Ok(peer));
    }

    #[test]
    fn mismatch_is_named_in_the_error() {
        let other_cluster = Identity { cluster: ClusterId(8), ..me() };
        let refusal = me().read_header(&other_cluster.to_header()).unwrap_err();
        assert!(refusal.contains("00000000000000000000000000000008"), "{refusal}");
        let refusal = me().read_header("1-2/x/y/z").unwrap_err();
        assert!(refusal.contains("3-4 and its peer 1-2"), "{refusal}");
        assert!(me().read_header("").is_err());
        assert!(me().read_header("4-5/07/block/1").is_err(), "a short cluster id");
    }

    #[test]
    fn role_number_and_name_round_trip() {
        for (role, name) in Role::ALL {
            assert_eq!(Role::from_number(role.number()), Some(role));
            assert_eq!(Role::from_name(name), Some(role));
        }
        assert_eq!(Role::from_number(5), None);
    }
}
