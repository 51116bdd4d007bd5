//! Which grants may call the lock service and the registry of a secured cluster.
//!
//! [`rules`] decides by method. The other functions decide by the contents of a request, and allow
//! everything to a caller without a principal.

pub(crate) mod registry;

use std::{collections::BTreeSet, sync::Arc};

use tonic::Request;
use wire::{
    auth::{Denied, GrantKind, Principal, Rule, Rules},
    rights::{self, Access, MAIN_VOLUME, MAX_NODE, OPERATORS, READERS, SessionOwner, WRITERS},
};

use crate::protocol::{
    message::{GroupCommand, LockOp},
    name::SessionId,
    namespace::Namespace,
    proto::{
        lock_service_server::SERVICE_NAME as LOCKS, registry_server::SERVICE_NAME as REGISTRY,
    },
};

/// Returns the name of the volume whose locks are in a namespace other than the default one.
pub type VolumeNames = Arc<dyn Fn(Namespace) -> Option<String> + Send + Sync>;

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
        .allow(
            LOCKS,
            &["Request", "Relay", "TransferLocks", "FindSilentBlockers"],
            Rule::AnyOf(READERS),
        )
        .allow(LOCKS, &["TellRecovered", "TellEstate"], Rule::AnyOf(WRITERS))
        .allow(LOCKS, &["RetainSession", "ResumeSession", "ReportCrash"], Rule::AnyOf(READERS))
        .allow(LOCKS, &["ExpireSilent"], Rule::AnyOf(WRITERS))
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

/// The level that `principal` has in `namespace`, or why it has none.
fn access_in(
    principal: &Principal,
    namespace: Namespace,
    names: &VolumeNames,
) -> Result<Access, Denied> {
    if principal.has(GrantKind::Admin) {
        return Ok(Access::Admin);
    }
    let name = if namespace.0 == 0 { Some(MAIN_VOLUME.to_owned()) } else { names(namespace) };
    let name =
        name.ok_or_else(|| Denied("this coordinator does not know the volume".to_owned()))?;
    rights::require_volume(principal, &name, Access::ReadOnly)?;
    Ok(Access::on_volume(principal, &name).unwrap_or(Access::ReadOnly))
}

/// Checks that `principal` asks only for locks of volumes that it may use at the level of `session`.
pub(crate) fn check_namespaces(
    principal: &Principal,
    (session, ops): (SessionId, &[LockOp]),
    names: &VolumeNames,
) -> Result<(), Denied> {
    if principal.has(GrantKind::Admin) {
        return Ok(());
    }
    let denied = || Denied(format!("{principal} may not take these locks of another volume"));
    for namespace in ops.iter().flat_map(LockOp::namespaces).collect::<BTreeSet<_>>() {
        let access = access_in(principal, namespace.ok_or_else(denied)?, names)?;
        if access == Access::ReadOnly && !session.is_read_only() {
            return Err(denied());
        }
    }
    Ok(())
}

/// The owner of a session that `principal` opens in `namespace`. Every node may have a session in
/// the default namespace, because the registry needs one.
pub(crate) fn session_owner(
    principal: &Principal,
    namespace: Namespace,
    names: &VolumeNames,
) -> Result<SessionOwner, Denied> {
    let access = match access_in(principal, namespace, names) {
        Err(_) if namespace.0 == 0 => Access::ReadOnly,
        access => access?,
    };
    SessionOwner::new(principal.node, access).ok_or_else(|| {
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

/// Checks that `principal` owns `session` and may read the volume, whose data a relay carries.
pub(crate) fn check_relay(
    principal: &Principal,
    (session, namespace): (u64, Namespace),
    names: &VolumeNames,
) -> Result<(), Denied> {
    rights::require_session(principal, session)?;
    access_in(principal, namespace, names).map(drop)
}

/// Checks that `principal` may change the volume of `namespace`.
pub(crate) fn check_writer(
    principal: &Principal,
    namespace: Namespace,
    names: &VolumeNames,
) -> Result<(), Denied> {
    if access_in(principal, namespace, names)? == Access::ReadOnly {
        return Err(Denied(format!("{principal} may only read this volume")));
    }
    Ok(())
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
