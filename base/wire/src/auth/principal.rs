//! The authenticated holder of a certificate.

use std::{collections::BTreeSet, fmt};

use super::{
    denial::Denied,
    grant::{Grant, GrantKind},
};
use crate::identity::{ClusterId, Identity, Role};

/// The holder of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Principal {
    /// The cluster that issued the certificate.
    pub cluster: ClusterId,
    /// The number of the machine, from 1. Unrelated to the ids of its processes.
    pub node: u64,
    /// What the holder may do.
    pub grants: BTreeSet<Grant>,
}

impl Principal {
    /// Creates a principal.
    #[must_use]
    pub fn new(cluster: ClusterId, node: u64, grants: impl IntoIterator<Item = Grant>) -> Self {
        Self { cluster, node, grants: grants.into_iter().collect() }
    }

    /// Returns the principal of a TLS caller without a certificate: node 0, with no grants.
    #[must_use]
    pub fn anonymous(cluster: ClusterId) -> Self {
        Self::new(cluster, 0, [])
    }

    /// Returns whether the caller presented no certificate.
    #[must_use]
    pub fn is_anonymous(&self) -> bool {
        self.node == 0
    }

    /// Returns whether there is a grant of this kind. No grant implies another.
    #[must_use]
    pub fn has(&self, kind: GrantKind) -> bool {
        self.has_any(&[kind])
    }

    /// Returns whether there is a grant of one of these kinds.
    #[must_use]
    pub fn has_any(&self, kinds: &[GrantKind]) -> bool {
        self.grants.iter().any(|grant| kinds.contains(&grant.kind()))
    }

    /// Checks for a grant of one of these kinds. `action` completes "may not ...".
    ///
    /// # Errors
    /// [`Denied`] names the principal, the action and the grants that allow it.
    pub fn require(&self, kinds: &[GrantKind], action: &str) -> Result<(), Denied> {
        if self.has_any(kinds) {
            return Ok(());
        }
        if kinds.is_empty() {
            return Err(Denied(format!("{self} may not {action}: no role allows that")));
        }
        let kinds: Vec<String> = kinds.iter().map(GrantKind::to_string).collect();
        Err(Denied(format!(
            "{self} may not {action}: use a node with the role {}",
            kinds.join(" or ")
        )))
    }

    /// Returns whether the holder may present `identity`. Every principal of the cluster may
    /// present [`Role::Tool`].
    #[must_use]
    pub fn covers(&self, identity: Identity) -> bool {
        identity.cluster == self.cluster
            && match identity.role {
                Role::Coordinator => self.grants.contains(&Grant::Coordinator(identity.node)),
                Role::Block => self.grants.contains(&Grant::Block(identity.node)),
                Role::Worker => self.grants.contains(&Grant::Worker(identity.node)),
                Role::Mount => {
                    self.has_any(&[GrantKind::Mount, GrantKind::MountReadOnly, GrantKind::Admin])
                }
                Role::Tool => true,
            }
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_anonymous() {
            return f.write_str("a caller without a certificate");
        }
        if self.grants.is_empty() {
            return write!(f, "node {} (no roles)", self.node);
        }
        let grants: Vec<String> = self.grants.iter().map(Grant::to_string).collect();
        write!(f, "node {} ({})", self.node, grants.join(", "))
    }
}
