//! Which grants may call the lock service and the registry of a secured cluster.
//!
//! [`rules`] decides by method. The other functions decide by the contents of a request, and allow
//! everything to a caller without a principal.

pub(crate) mod registry;

use tonic::Request;
use wire::{
    auth::{Denied, GrantKind, Principal, Rule, Rules},
    rights::{self, Access, MAX_NODE, OPERATORS, READERS, SessionOwner, WRITERS},
};

use crate::protocol::{
    message::GroupCommand,
    name::SessionId,
    proto::{
        lock_service_server::SERVICE_NAME as LOCKS, registry_server::SERVICE_NAME as REGISTRY,
    },
};

/// The grants that may have a session. A coordinator needs one to change the registry.
const SESSION_HOLDERS: &[GrantKind] = &[
    GrantKind::Admin,
    GrantKind::Coordinator,
    GrantKind::Mount,
    GrantKind::MountReadOnly,
    GrantKind::Worker,
    GrantKind::Jobs,
];

/// The rules of the lock service and the registry, for [`wire::Server::rules`].
#[must_use]
pub fn rules() -> Rules {
    let session = ["OpenSession", "Listen", "Renew", "CloseSession"];
    Rules::new()
        .allow(LOCKS, &session, Rule::AnyOf(SESSION_HOLDERS))
        .allow(LOCKS, &["Request"], Rule::AnyOf(READERS))
        .allow(LOCKS, &["TellRecovered", "TellEstate"], Rule::AnyOf(WRITERS))
        .allow(LOCKS, &["ListSessions", "ListLocks", "ListGroups", "ListLoad"], Rule::AnyNode)
        .allow(LOCKS, &["Direct"], Rule::AnyOf(OPERATORS))
        .allow(LOCKS, &["Export", "Accuse"], Rule::AnyOf(&[GrantKind::Coordinator]))
        .allow(REGISTRY, &["Change"], Rule::AnyOf(SESSION_HOLDERS))
        .allow(REGISTRY, &["Read", "Sync", "Watch"], Rule::AnyNode)
}

impl SessionId {
    /// The node that opened the session, if it presented a certificate.
    #[must_use]
    pub fn node(self) -> Option<u64> {
        SessionOwner::of_session(self.0).map(SessionOwner::node)
    }

    /// Whether the session's node has no grant to change the volume.
    #[must_use]
    pub fn is_read_only(self) -> bool {
        SessionOwner::of_session(self.0).is_some_and(|owner| owner.access() == Access::ReadOnly)
    }
}

/// The owner of a session that `principal` opens.
pub(crate) fn session_owner(principal: &Principal) -> Result<SessionOwner, Denied> {
    SessionOwner::new(principal.node, Access::of(principal)).ok_or_else(|| {
        Denied(format!(
            "{principal} cannot open a session: issue it a certificate with a node number of at \
             most {MAX_NODE}"
        ))
    })
}

/// Checks that the sender of `request` owns `session`.
pub(crate) fn check_session<T>(request: &Request<T>, session: u64) -> Result<(), Denied> {
    let Some(principal) = wire::principal(request) else { return Ok(()) };
    rights::require_session(&principal, session).map(drop)
}

/// An operator may request a move. Only coordinators execute its steps.
pub(crate) fn check_group_command(
    principal: Option<&Principal>,
    command: &GroupCommand,
) -> Result<(), Denied> {
    match principal {
        Some(principal) if !matches!(command, GroupCommand::Move { .. }) => {
            principal.require(&[GrantKind::Coordinator], "send commands between lock shards")
        }
        Some(_) | None => Ok(()),
    }
}
