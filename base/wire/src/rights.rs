//! The groups of grants that several services use in their rules, and the owner that a session id
//! names.
//!
//! A session opened over TLS has its owner in its id, so that the lock service, the volume map and
//! the block servers can each check a request without asking one another. Written in decimal, such
//! an id is a sequence number, one digit for the [`Access`], and six digits for the node.

use crate::auth::{Denied, Grant, GrantKind, Principal};

/// The grants that may change the cluster's layout and all of the registry.
pub const OPERATORS: &[GrantKind] = &[GrantKind::Admin, GrantKind::Coordinator];

/// The grants that may change the volume.
pub const WRITERS: &[GrantKind] =
    &[GrantKind::Admin, GrantKind::Mount, GrantKind::Worker, GrantKind::Jobs];

/// The grants that may read the volume.
pub const READERS: &[GrantKind] = &[
    GrantKind::Admin,
    GrantKind::Mount,
    GrantKind::MountReadOnly,
    GrantKind::Worker,
    GrantKind::Jobs,
];

/// The grants that may run and coordinate jobs. Workers take over the jobs of lost submitters.
pub const JOB_RUNNERS: &[GrantKind] = &[GrantKind::Admin, GrantKind::Worker, GrantKind::Jobs];

/// The name of the volume that every cluster has.
pub const MAIN_VOLUME: &str = "main";

/// The highest node number that fits in a session id.
pub const MAX_NODE: u64 = NODE_RANGE - 1;

/// The number of values of the node part of an id.
const NODE_RANGE: u64 = 1_000_000;
/// The number of values of the access and node parts together.
const OWNER_RANGE: u64 = 10 * NODE_RANGE;
/// Ids below this are consecutive and name no owner. Counting never gets this far.
const FIRST_OWNED_ID: u64 = 1_000_000_000_000;

/// What a session may do. Each level includes the previous ones.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Access {
    /// Takes shared locks, and writes no block.
    ReadOnly = 0,
    /// Takes any lock, writes blocks and recovers other sessions.
    ReadWrite = 1,
    /// Also changes the ephemeral registry nodes of other nodes.
    Admin = 2,
}

impl Access {
    /// The highest level that the grants of `principal` allow.
    #[must_use]
    pub fn of(principal: &Principal) -> Self {
        if principal.has(GrantKind::Admin) {
            Self::Admin
        } else if principal.has_any(WRITERS) {
            Self::ReadWrite
        } else {
            Self::ReadOnly
        }
    }

    /// The level that `principal` has on the volume `name`. An admin may use all volumes. Any other
    /// node may use those that its grants name, or else the main volume.
    #[must_use]
    pub fn on_volume(principal: &Principal, name: &str) -> Option<Self> {
        let level = Self::of(principal);
        if level == Self::Admin || !principal.has(GrantKind::Volume) {
            return (level == Self::Admin || name == MAIN_VOLUME).then_some(level);
        }
        let granted = principal.grants.iter().filter_map(|grant| match grant {
            Grant::Volume(right) if right.name == name && right.read_only => Some(Self::ReadOnly),
            Grant::Volume(right) if right.name == name => Some(level),
            _ => None,
        });
        granted.max()
    }
}

/// Checks that `principal` has at least `access` to the volume `name`.
///
/// # Errors
/// [`Denied`] names the volume, and the token that would allow the access.
pub fn require_volume(principal: &Principal, name: &str, access: Access) -> Result<(), Denied> {
    if Access::on_volume(principal, name) >= Some(access) {
        return Ok(());
    }
    let verb = if access == Access::ReadOnly { "use" } else { "change" };
    Err(Denied(format!(
        "{principal} may not {verb} volume {name}: join with a token that was created with \
         `--volume {name}`"
    )))
}

/// The node that opened a session over TLS, and the access that it had then.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SessionOwner {
    node: u64,
    access: Access,
}

impl SessionOwner {
    /// Returns `None` unless `node` is between 1 and [`MAX_NODE`].
    #[must_use]
    pub fn new(node: u64, access: Access) -> Option<Self> {
        (1..=MAX_NODE).contains(&node).then_some(Self { node, access })
    }

    /// The owner that a session id names. Sessions opened without a certificate have none.
    #[must_use]
    pub fn of_session(session: u64) -> Option<Self> {
        if session < FIRST_OWNED_ID { None } else { Self::from_number(session % OWNER_RANGE) }
    }

    /// The node's number.
    #[must_use]
    pub const fn node(self) -> u64 {
        self.node
    }

    /// The session's access.
    #[must_use]
    pub const fn access(self) -> Access {
        self.access
    }

    /// Encodes the owner as the last seven digits of its session ids.
    #[must_use]
    pub const fn number(self) -> u64 {
        self.access as u64 * NODE_RANGE + self.node
    }

    /// Decodes the result of [`Self::number`].
    #[must_use]
    pub fn from_number(number: u64) -> Option<Self> {
        let levels = [Access::ReadOnly, Access::ReadWrite, Access::Admin];
        let access = levels.into_iter().find(|level| *level as u64 == number / NODE_RANGE)?;
        Self::new(number % NODE_RANGE, access)
    }
}

/// Returns the id of the session that follows session `previous`. Ids always increase.
#[must_use]
pub fn next_session_id(previous: u64, owner: Option<SessionOwner>) -> u64 {
    if owner.is_none() && previous < FIRST_OWNED_ID {
        return previous + 1;
    }
    let sequence = previous.max(FIRST_OWNED_ID) / OWNER_RANGE + 1;
    sequence * OWNER_RANGE + owner.map_or(0, SessionOwner::number)
}

/// Checks that `principal` opened `session` and still has the session's access, which is returned.
///
/// # Errors
/// If the session belongs to another node or to none, or if the node has since lost grants.
pub fn require_session(principal: &Principal, session: u64) -> Result<Access, Denied> {
    match SessionOwner::of_session(session) {
        Some(owner) if owner.node != principal.node => Err(Denied(format!(
            "session {session} belongs to node {}, not to {principal}",
            owner.node
        ))),
        Some(owner) if owner.access > Access::of(principal) => Err(Denied(format!(
            "{principal} no longer has the roles with which it opened session {session}"
        ))),
        Some(owner) => Ok(owner.access),
        None => Err(Denied(format!(
            "session {session} was not opened with the certificate of {principal}: reach the \
             coordinators over TLS too"
        ))),
    }
}

/// Like [`require_session`], for a change of the volume. `action` completes "may not".
///
/// # Errors
/// Also if the node or the session is read-only.
pub fn require_writable_session(
    principal: &Principal,
    session: u64,
    action: &str,
) -> Result<(), Denied> {
    principal.require(WRITERS, action)?;
    if require_session(principal, session)? == Access::ReadOnly {
        return Err(Denied(format!("read-only session {session} may not {action}")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::ClusterId;

    #[test]
    fn volume_grants_replace_the_main_volume() {
        let levels = |grants: &str| {
            let grants = grants.split(' ').map(|grant| grant.parse().unwrap());
            let principal = Principal::new(ClusterId(1), 7, grants);
            ["main", "a", "b"].map(|name| Access::on_volume(&principal, name))
        };
        let (read, write) = (Some(Access::ReadOnly), Some(Access::ReadWrite));
        assert_eq!(levels("mount"), [write, None, None]);
        assert_eq!(levels("mount volume:a volume:b:ro"), [None, write, read]);
        assert_eq!(levels("mount-ro volume:a volume:main"), [read, read, None]);
        assert_eq!(levels("admin volume:a:ro"), [Some(Access::Admin); 3]);
    }

    #[test]
    fn ids_increase_and_name_their_owners() {
        let owners = [
            None,
            None,
            SessionOwner::new(MAX_NODE, Access::Admin),
            SessionOwner::new(1, Access::ReadOnly),
            None,
            None,
            SessionOwner::new(7, Access::ReadWrite),
        ];
        let mut previous = 31_000_006;
        for owner in owners {
            let id = next_session_id(previous, owner);
            assert!(id > previous);
            assert_eq!(SessionOwner::of_session(id), owner, "{id}");
            previous = id;
        }
        assert_eq!(previous, 1_000_051_000_007);
        assert_eq!(next_session_id(4, None), 5);
        assert_eq!(SessionOwner::new(MAX_NODE + 1, Access::Admin), None);
    }

    #[test]
    fn session_needs_its_node_and_its_access() {
        let node = |number, grant| Principal::new(ClusterId(1), number, [grant]);
        let writable = next_session_id(0, SessionOwner::new(7, Access::ReadWrite));
        let read_only = next_session_id(0, SessionOwner::new(7, Access::ReadOnly));
        assert!(require_writable_session(&node(7, Grant::Mount), writable, "write").is_ok());
        assert!(require_writable_session(&node(7, Grant::Mount), read_only, "write").is_err());
        assert!(require_session(&node(8, Grant::Admin), writable).is_err());
        assert!(require_session(&node(7, Grant::MountReadOnly), writable).is_err());
        assert!(require_session(&node(7, Grant::Mount), 7).is_err());
    }
}
