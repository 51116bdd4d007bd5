//! Messages and stores know only writes and discards, so the other mutations are encoded as changes
//! of reserved volume numbers. No other module interprets those numbers.
//!
//! | operation | code and argument | change |
//! |---|---|---|
//! | barrier | [`BARRIER`], the revision | a discard of the whole volume |
//! | barrier of a chunk | [`BARRIER`], the revision | a durable write of a sector of zeros to the chunk |
//! | purge | [`PURGE`], the epoch | a write to the chunk of a bitmap of its blocks |
//! | a store drops a group | [`ALL_VOLUMES`], 0 | a discard of the whole volume |

#[cfg(test)]
mod tests;

use std::borrow::Cow;

use super::{
    message::{Change, Discard, Write, page_sums},
    mutation::{Barrier, Mutation, Purge},
};
use crate::{
    disk::{BLOCK, CHUNK, PAGE, SECTOR},
    ids::{Target, Volume},
};

const BARRIER: u16 = 0xe9c3;
const PURGE: u16 = 0xe9c4;
const ALL_VOLUMES: u16 = 0xe9c5;

/// The length of the longest discard.
const WHOLE_VOLUME: u64 = u64::MAX - (PAGE - 1);
const CHUNK_BLOCKS: u64 = CHUNK / BLOCK;

/// Makes a store discard all volumes in a group.
pub(crate) const DISCARD_ALL_VOLUMES: Discard =
    Discard { volume: operation(Volume(0), ALL_VOLUMES, 0), offset: 0, length: WHOLE_VOLUME };

/// The volume that `discard` affects; `None` for [`DISCARD_ALL_VOLUMES`].
pub(crate) fn discarded_volume(discard: &Discard) -> Option<Volume> {
    (discard.volume != DISCARD_ALL_VOLUMES.volume).then_some(discard.volume)
}

const fn operation(volume: Volume, code: u16, argument: u32) -> Volume {
    volume.with(Target::Operation { code, argument })
}

pub(crate) fn encode_mutation(mutation: &Mutation) -> Cow<'_, Change> {
    Cow::Owned(match mutation {
        Mutation::Data(change) => return Cow::Borrowed(change),
        Mutation::Barrier(Barrier { volume, revision, chunk: None }) => {
            let volume = operation(*volume, BARRIER, *revision);
            Change::Discard(Discard { volume, offset: 0, length: WHOLE_VOLUME })
        }
        Mutation::Barrier(Barrier { volume, revision, chunk: Some(chunk) }) => {
            let zeros = vec![0; SECTOR as usize];
            write(operation(*volume, BARRIER, *revision), *chunk, zeros, true)
        }
        Mutation::Purge(purge) => {
            let mut bitmap = vec![0_u8; SECTOR as usize];
            for bit in purge.blocks.iter().map(|block| (block % CHUNK_BLOCKS) as usize) {
                bitmap[bit / 8] |= 1 << (bit % 8);
            }
            write(operation(purge.volume, PURGE, purge.epoch), purge.chunk, bitmap, purge.durable)
        }
    })
}

fn write(volume: Volume, chunk: u64, body: Vec<u8>, durable: bool) -> Change {
    let offset = chunk * CHUNK;
    let sums = page_sums(offset, &body);
    Change::Write(Write { volume, offset, durable, condition: None, sums, body: body.into() })
}

/// A change that is no valid encoding of an operation becomes [`Mutation::Data`]. The server refuses
/// it, because it fails its check or has a reserved volume number.
pub(super) fn decode_mutation(change: Change) -> Mutation {
    let Target::Operation { code, argument } = change.volume().target() else {
        return Mutation::Data(change);
    };
    if change.check().is_err() {
        return Mutation::Data(change);
    }
    let volume = change.volume().base();
    let barrier = |chunk| Mutation::Barrier(Barrier { volume, revision: argument, chunk });
    match (code, &change) {
        (BARRIER, Change::Discard(_)) => barrier(None),
        (BARRIER, Change::Write(write)) => barrier(Some(write.offset / CHUNK)),
        (PURGE, Change::Write(write)) => {
            let chunk = write.offset / CHUNK;
            let is_listed = |bit: &u64| {
                write.body.get(*bit as usize / 8).is_some_and(|byte| byte >> (bit % 8) & 1 == 1)
            };
            let listed = (0..CHUNK_BLOCKS).filter(is_listed);
            let blocks = listed.map(|bit| chunk * CHUNK_BLOCKS + bit).collect();
            Mutation::Purge(Purge {
                volume,
                epoch: argument,
                chunk,
                blocks,
                durable: write.durable,
            })
        }
        _ => Mutation::Data(change),
    }
}

/// The bytes of data that the message of `mutation` carries.
pub(crate) fn body_len(mutation: &Mutation) -> usize {
    match &*encode_mutation(mutation) {
        Change::Write(write) => write.body.len(),
        Change::Discard(_) => 0,
    }
}

/// The volume, the first byte and the last byte that the message of `mutation` names.
pub(crate) fn span(mutation: &Mutation) -> (Volume, u64, u64) {
    let (volume, first, length) = match &*encode_mutation(mutation) {
        Change::Write(write) => (write.volume, write.offset, write.body.len() as u64),
        Change::Discard(discard) => (discard.volume, discard.offset, discard.length),
    };
    (volume, first, first.saturating_add(length.saturating_sub(1)))
}
