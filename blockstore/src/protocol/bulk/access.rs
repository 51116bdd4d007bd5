//! Which grants may send each request to a block server of a secured cluster.

use wire::{
    NodeId,
    auth::{Denied, Grant, GrantKind, Principal},
    rights::{self, READERS, WRITERS},
};

use crate::{
    ids::ServerId,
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
        Request::Mutate { ticket, .. } => {
            let session = ticket.writer.session.0;
            return rights::require_writable_session(principal, session, "write blocks")
                .map(|()| None);
        }
        // A head flushes the other members, and a member relays a read to the tail.
        Request::Flush { .. } if is_block_server => return Ok(None),
        Request::Flush { .. } => return principal.require(WRITERS, "flush blocks").map(|()| None),
        Request::Read { .. } if principal.has_any(READERS) || !is_block_server => {
            return principal.require(READERS, "read blocks").map(|()| None);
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
