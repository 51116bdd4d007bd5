//! Which grants may send each request to a block server of a secured cluster.

use wire::{
    NodeId,
    auth::{Denied, Grant, GrantKind, Principal},
    rights::{self, Access, MAIN_VOLUME, READERS, WRITERS},
};

use crate::{
    ids::{ServerId, Target, Volume},
    protocol::message::{Refusal, Request, Service},
};

/// Checks that `principal` may send `request`. Returns a refusal if that cannot be decided because
/// the request names a chain version that `server` does not have.
pub(super) fn check(
    principal: &Principal,
    request: &Request,
    server: &dyn Service,
) -> Result<Option<Refusal>, Denied> {
    let is_block_server = principal.has(GrantKind::Block);
    let (group, chain) = match request {
        Request::Status => return Ok(None),
        Request::Mutate { ticket, change, .. } => {
            rights::require_writable_session(principal, ticket.writer.session.0, "write blocks")?;
            return check_volume(principal, change.volume(), Access::ReadWrite, server);
        }
        // A head flushes the other members, and a member relays a read to the tail.
        Request::Flush { .. } if is_block_server => return Ok(None),
        Request::Flush { .. } => return principal.require(WRITERS, "flush blocks").map(|()| None),
        Request::Read { volume, group, chain, .. }
            if principal.has_any(READERS) || !is_block_server =>
        {
            principal.require(READERS, "read blocks")?;
            match check_volume(principal, *volume, Access::ReadOnly, server) {
                // The node's block server may be relaying the read of another client.
                Err(_) if is_block_server => (*group, *chain),
                checked => return checked,
            }
        }
        Request::Read { group, chain, .. }
        | Request::Forward { group, chain, .. }
        | Request::Applied { group, chain }
        | Request::List { group, chain, .. }
        | Request::Fetch { group, chain, .. }
        | Request::Install { group, chain, .. }
        | Request::Serve { group, chain, .. } => (*group, *chain),
    };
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
    server: &dyn Service,
) -> Result<Option<Refusal>, Denied> {
    let name = match volume.target() {
        // Such a mutation changes nothing.
        Target::Sync(_) => return Ok(None),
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
