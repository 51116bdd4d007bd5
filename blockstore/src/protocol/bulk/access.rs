//! Which grants may send each request to a block server of a secured cluster.

use wire::{
    NodeId,
    auth::{Denied, Grant, GrantKind, Principal},
    rights::{self, Access, MAIN_VOLUME, READERS, WRITERS},
};

use crate::{
    changes::Comparison,
    ids::{ChainVersion, Group, ServerId, Target, Volume},
    protocol::{
        journal::{JournalId, JournalOp},
        message::Refusal,
        request::{MemberRequest, OrderedMutation, Read, Request},
        service::LocalService,
    },
};

/// Checks that `principal` may send `request`. Returns a refusal if that cannot be decided because
/// the request names a chain version that `server` does not have.
pub(super) fn check(
    principal: &Principal,
    request: &Request,
    server: &dyn LocalService,
) -> Result<Option<Refusal>, Denied> {
    let is_block_server = principal.has(GrantKind::Block);
    let (group, chain) = match request {
        Request::Status => return Ok(None),
        Request::Ping { .. } | Request::HasRoom { .. } => {
            return principal.require(&[GrantKind::Block], "probe block servers").map(|()| None);
        }
        Request::Journal(id, op) => return check_journal(principal, *id, op, server),
        Request::ListChanges(list) => {
            return check_comparison(principal, list.comparison, server);
        }
        Request::Mutate { ticket, mutation, .. } => {
            rights::require_writable_session(principal, ticket.writer.session.0, "write blocks")?;
            // A barrier changes nothing, and the head refuses all other mutations without data.
            let Some(change) = mutation.data() else { return Ok(None) };
            return check_volume(principal, change.volume(), Access::ReadWrite, server);
        }
        // A head flushes the other members, and a member relays a read to the tail.
        Request::Member(MemberRequest::Flush { .. }) if is_block_server => return Ok(None),
        Request::Member(MemberRequest::Flush { .. }) => {
            return principal.require(WRITERS, "flush blocks").map(|()| None);
        }
        Request::Read(Read { volume, group, chain, .. })
            if principal.has_any(READERS) || !is_block_server =>
        {
            principal.require(READERS, "read blocks")?;
            match check_volume(principal, *volume, Access::ReadOnly, server) {
                // The node's block server may be relaying the read of another client.
                Err(_) if is_block_server => (*group, *chain),
                checked => return checked,
            }
        }
        Request::Read(Read { group, chain, .. })
        | Request::Forward(group, OrderedMutation { chain, .. })
        | Request::Applied { group, chain }
        | Request::Member(
            MemberRequest::Digests { group, chain, .. }
            | MemberRequest::List { group, chain, .. }
            | MemberRequest::Fetch { group, chain, .. }
            | MemberRequest::Install { group, chain, .. }
            | MemberRequest::Serve { group, chain, .. },
        ) => (*group, *chain),
    };
    check_member(principal, group, chain, server)
}

/// Checks that `principal` may read both views.
fn check_comparison(
    principal: &Principal,
    comparison: Comparison,
    server: &dyn LocalService,
) -> Result<Option<Refusal>, Denied> {
    principal.require(READERS, "list changed blocks")?;
    match (check_volume(principal, comparison.to, Access::ReadOnly, server)?, comparison.from) {
        (None, Some(from)) => check_volume(principal, from, Access::ReadOnly, server),
        (refusal, _) => Ok(refusal),
    }
}

/// Checks that `principal` may execute `op` on a replica of the journal `id`.
fn check_journal(
    principal: &Principal,
    id: JournalId,
    op: &JournalOp,
    server: &dyn LocalService,
) -> Result<Option<Refusal>, Denied> {
    match op {
        JournalOp::Read { by, .. } => {
            if principal.grants.contains(&Grant::Block(NodeId(by.0))) {
                return Ok(None);
            }
            return Err(Denied(format!("{principal} may not act as block server {by}")));
        }
        // The server accepts a seal only for a fenced session.
        JournalOp::Seal { .. } => principal.require(WRITERS, "recover journals")?,
        JournalOp::Remove if server.is_fenced(id.session) => {
            principal.require(WRITERS, "recover journals")?;
        }
        _ => rights::require_writable_session(principal, id.session.0, "write a journal")?,
    }
    check_volume(principal, id.volume, Access::ReadWrite, server)
}

/// Checks that `principal` is a block server in this version of the group's chain.
fn check_member(
    principal: &Principal,
    group: Group,
    chain: ChainVersion,
    server: &dyn LocalService,
) -> Result<Option<Refusal>, Denied> {
    principal.require(&[GrantKind::Block], "replicate blocks")?;
    let is_sender = |member: &ServerId| principal.grants.contains(&Grant::Block(NodeId(member.0)));
    match server.chain_members(group, chain) {
        Ok(members) if members.iter().any(is_sender) => Ok(None),
        Ok(_) => Err(Denied(format!("{principal} is not in the chain of group {}", group.0))),
        Err(refusal) => Ok(Some(refusal)),
    }
}

/// Checks that `principal` may use `volume`. Returns a refusal if `server` does not know the volume.
fn check_volume(
    principal: &Principal,
    volume: Volume,
    access: Access,
    server: &dyn LocalService,
) -> Result<Option<Refusal>, Denied> {
    let name = match volume.target() {
        Target::Base if volume.is_empty_base() => {
            return Err(Denied(format!("volume {} is reserved", volume.0)));
        }
        Target::Base => {
            return rights::require_volume(principal, MAIN_VOLUME, access).map(|()| None);
        }
        _ => server.volume_name(volume),
    };
    match name {
        Ok(name) => rights::require_volume(principal, &name, access).map(|()| None),
        Err(refusal) => Ok(Some(refusal)),
    }
}
