//! The encoding of a transfer of locks, as a request and as an entry of the log.

use super::{
    DecodeError, Decoded, decode_held_list, decode_session_id, encode_held, groups::decode_group,
};
use crate::protocol::{
    group::Shard,
    name::Grant,
    proto,
    transfer::{Transfer, Transferred},
};

pub(crate) fn encode_transfer(transfer: &Transfer, shard: Shard) -> proto::Transfer {
    proto::Transfer {
        from: transfer.from.0,
        to: transfer.to.0,
        kinds: transfer.kinds.iter().copied().map(u32::from).collect(),
        seen: transfer.seen.0,
        shard: shard.0,
        dry_run: transfer.dry_run,
    }
}

pub(crate) fn decode_transfer(transfer: &proto::Transfer) -> Decoded<Transfer> {
    let kind = |kind: &u32| u8::try_from(*kind).map_err(|_| DecodeError("no such kind of lock"));
    let mut kinds = transfer.kinds.iter().map(kind).collect::<Decoded<Vec<u8>>>()?;
    kinds.sort_unstable();
    kinds.dedup();
    Ok(Transfer {
        from: decode_session_id(transfer.from)?,
        to: decode_session_id(transfer.to)?,
        kinds,
        seen: Grant(transfer.seen),
        dry_run: transfer.dry_run,
    })
}

pub(crate) fn encode_transferred(transferred: &Transferred) -> proto::Transferred {
    proto::Transferred {
        held: transferred.held.iter().map(encode_held).collect(),
        groups: transferred.groups.iter().map(|group| u32::from(group.number())).collect(),
    }
}

pub(crate) fn decode_transferred(transferred: &proto::Transferred) -> Decoded<Transferred> {
    let groups = transferred.groups.iter().map(|group| decode_group(*group));
    Ok(Transferred {
        groups: groups.collect::<Decoded<_>>()?,
        held: decode_held_list(&transferred.held)?,
    })
}
