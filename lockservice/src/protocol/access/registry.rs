//! Which grants may read and change each part of the registry.
//!
//! | Subtree | Changed by, besides admins and coordinators |
//! |---|---|
//! | `/backups` | nobody |
//! | `/cluster` | nobody; `/cluster/tokens` and `/cluster/s3-keys` are also hidden from all others, and `/cluster/usage`, `/cluster/events` and `/cluster/event-state` from all but monitors |
//! | `/mounts/SESSION` | the session's node |
//! | `/workers/ID` | worker `ID` |
//! | `/mapreduce`, `/mapreduce-VOLUME` | workers and job submitters of the volume |
//! | `/job-submitters`, `/job-submitters-VOLUME` | workers of the volume |
//! | any other | every node that may change the volume |
//!
//! The lock table protects ephemeral nodes from other nodes, because their owners can change until
//! an operation is applied.

use wire::{
    NodeId,
    auth::{Denied, Grant, GrantKind, Principal},
    rights::{self, Access, JOB_RUNNERS, MAIN_VOLUME, OPERATORS, READERS, WRITERS},
};

use crate::protocol::{
    message::registry::{CreateOptions, Op},
    path::NodePath,
};

/// The components of `path`.
pub(crate) fn components(path: &NodePath) -> Vec<&str> {
    path.as_str().split('/').skip(1).collect()
}

/// Whether `principal` may see the node at `path`.
pub(crate) fn is_visible(principal: &Principal, path: &NodePath) -> bool {
    principal.has_any(OPERATORS)
        || match components(path)[..] {
            ["cluster", "tokens" | "s3-keys", ..] => false,
            ["cluster", "usage" | "events" | "event-state", ..] => {
                principal.has(GrantKind::Monitor)
            }
            _ => true,
        }
}

/// Checks that `principal` may read or watch `path`.
pub(crate) fn check_read(principal: &Principal, path: &NodePath) -> Result<(), Denied> {
    if is_visible(principal, path) {
        return Ok(());
    }
    principal.require(OPERATORS, &format!("read registry node {path}"))
}

/// Checks that `principal` may apply `op`.
pub(crate) fn check_change(principal: &Principal, op: &Op) -> Result<(), Denied> {
    if principal.has_any(OPERATORS) {
        return Ok(());
    }
    let (Op::Create { path, .. } | Op::Delete { path, .. } | Op::Set { path, .. }) = op;
    let action = format!("change registry node {path}");
    let is_own_session =
        |name: &str| number(name).is_some_and(|id| rights::require_session(principal, id).is_ok());
    let is_own_worker = |name: &str| {
        number(name).is_some_and(|id| principal.grants.contains(&Grant::Worker(NodeId(id))))
    };
    match components(path)[..] {
        ["mounts" | "workers"] if creates_parent(op) => principal.require(READERS, &action),
        ["mounts", name] if is_member_op(op) && is_own_session(name) => Ok(()),
        ["workers", name] if is_member_op(op) && is_own_worker(name) => Ok(()),
        ["backups" | "cluster" | "mounts" | "workers", ..] => principal.require(OPERATORS, &action),
        [root, ..] if let Some(volume) = volume_of(root, "mapreduce") => {
            principal.require(JOB_RUNNERS, &action)?;
            rights::require_volume(principal, volume, Access::ReadWrite)
        }
        [root, ..] if let Some(volume) = volume_of(root, "job-submitters") => {
            principal.require(&[GrantKind::Worker], &action)?;
            rights::require_volume(principal, volume, Access::ReadWrite)
        }
        _ => principal.require(WRITERS, &action),
    }
}

/// The volume that the top node `root` belongs to, if it is `name` or `name-VOLUME`.
fn volume_of<'a>(root: &'a str, name: &str) -> Option<&'a str> {
    let rest = root.strip_prefix(name)?;
    if rest.is_empty() { Some(MAIN_VOLUME) } else { rest.strip_prefix('-') }
}

/// Parses a number that has no sign and no leading zeros.
fn number(name: &str) -> Option<u64> {
    name.parse().ok().filter(|number: &u64| number.to_string() == name)
}

/// Whether `op` creates an empty, permanent node.
fn creates_parent(op: &Op) -> bool {
    matches!(op, Op::Create { data, make, .. } if data.is_empty() && *make == CreateOptions::default())
}

/// Whether `op` leaves no node that has another name or outlives the session.
fn is_member_op(op: &Op) -> bool {
    match op {
        Op::Create { make, .. } => make.ephemeral && !make.sequential,
        Op::Delete { .. } | Op::Set { .. } => true,
    }
}
