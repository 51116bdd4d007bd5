//! The requests and replies whose body is a protobuf message.

use std::time::Duration;

use bytes::Bytes;
use prost::Message;

use super::changes_codec;
use crate::{
    changes::{ChangePage, ListChanges},
    disk::{BLOCK, Fence},
    ids::{
        BlockId, ChainVersion, Group, ServerId, Volume,
        hashes::{DigestLevel, HashRange},
    },
    pb::{
        self, extended_answer::What as ReplyBody, extended_ask::What as RequestBody,
        journal_record::What as JournalBody,
    },
    protocol::{
        journal::{JournalId, JournalOp},
        message::Malformed,
        request::{MAX_CHUNKS, MemberRequest, Reply, Request},
    },
    quorum::{Batch, MAX_BATCH_BYTES, MAX_REPLICAS},
};

/// The kind of these requests.
pub(crate) const REQUEST: u16 = 11;
/// The kind of these replies.
pub(crate) const REPLY: u16 = 108;

fn padding(is_padded: bool) -> Bytes {
    static ZEROS: [u8; BLOCK as usize] = [0; BLOCK as usize];
    if is_padded { Bytes::from_static(&ZEROS) } else { Bytes::new() }
}

/// The kind, header and body of a message.
type Encoded = (u16, Bytes, Bytes);

fn request(body: RequestBody, is_padded: bool) -> Encoded {
    let message = pb::ExtendedAsk { what: Some(body), padding: padding(is_padded) };
    (REQUEST, Bytes::new(), message.encode_to_vec().into())
}

pub(super) fn list_digests(
    group: Group,
    chain: ChainVersion,
    level: DigestLevel,
    ranges: &[HashRange],
) -> Encoded {
    let list = pb::ListDigests {
        group: group.0,
        version: chain.0,
        level: level.number().into(),
        bounds: ranges.iter().flat_map(|range| [range.first, range.last]).collect(),
    };
    request(RequestBody::Digests(list), false)
}

pub(super) fn list_chunks(
    group: Group,
    chain: ChainVersion,
    hashes: Vec<u64>,
    after: Option<BlockId>,
) -> Encoded {
    let after = after.into_iter().flat_map(|id| [id.volume.0, id.block]).collect();
    let list = pb::ListChunks { group: group.0, version: chain.0, hashes, after };
    request(RequestBody::ListChunks(list), false)
}

pub(super) fn journal(id: JournalId, op: JournalOp) -> Encoded {
    request(RequestBody::Journal(journal_record(id, op)), false)
}

pub(super) fn list_changes(list: ListChanges) -> Encoded {
    request(RequestBody::ListChanges(changes_codec::request(list)), false)
}

pub(super) fn ping(is_padded: bool) -> Encoded {
    request(RequestBody::Ping(true), is_padded)
}

pub(super) fn has_room(may_use_reserve: bool) -> Encoded {
    request(RequestBody::HasRoom(pb::HasRoom { may_use_reserve }), false)
}

pub(super) fn decode_request(body: Bytes) -> Result<Request, Malformed> {
    let ask = pb::ExtendedAsk::decode(body).map_err(|_| Malformed)?;
    Ok(match ask.what.ok_or(Malformed)? {
        RequestBody::Digests(x) => from_list_digests(&x).ok_or(Malformed)?,
        RequestBody::ListChunks(x) if x.hashes.len() <= MAX_CHUNKS => {
            let after = match x.after[..] {
                [] => None,
                [volume, block] => Some(BlockId { volume: Volume(volume), block }),
                _ => return Err(Malformed),
            };
            let (group, chain) = (Group(x.group), ChainVersion(x.version));
            Request::Member(MemberRequest::List { group, chain, chunks: Some(x.hashes), after })
        }
        RequestBody::ListChunks(_) => return Err(Malformed),
        RequestBody::Ping(_) => Request::Ping { is_padded: !ask.padding.is_empty() },
        RequestBody::HasRoom(x) => Request::HasRoom { may_use_reserve: x.may_use_reserve },
        RequestBody::ListChanges(x) => Request::ListChanges(changes_codec::from_request(x)),
        RequestBody::Journal(x) => {
            let (id, op) = from_journal_record(x)?;
            Request::Journal(id, op)
        }
    })
}

fn from_list_digests(x: &pb::ListDigests) -> Option<Request> {
    let (level, (pairs, odd)) = (DigestLevel::from_number(x.level)?, x.bounds.as_chunks());
    let ranges: Vec<_> = pairs.iter().map(|&[first, last]| HashRange { first, last }).collect();
    let is_valid = odd.is_empty()
        && ranges.len() <= MAX_CHUNKS
        && ranges.iter().all(|range| level.divides(*range))
        && ranges.is_sorted_by(|a, b| a.last < b.first);
    let (group, chain) = (Group(x.group), ChainVersion(x.version));
    is_valid.then_some(Request::Member(MemberRequest::Digests { group, chain, level, ranges }))
}

fn reply(body: ReplyBody, is_padded: bool) -> Encoded {
    let message = pb::ExtendedAnswer { what: Some(body), padding: padding(is_padded) };
    (REPLY, Bytes::new(), message.encode_to_vec().into())
}

pub(super) fn digests(digests: &[(u64, u64)]) -> Encoded {
    let (hashes, digests) = digests.iter().copied().unzip();
    reply(ReplyBody::Digests(pb::Digests { hashes, digests }), false)
}

pub(super) fn batches(batches: &[Batch], more: bool, copied: u64) -> Encoded {
    let batches = batches.iter().cloned().map(batch).collect();
    reply(ReplyBody::Batches(pb::JournalBatches { batches, more, copied }), false)
}

pub(super) fn unknown_journal() -> Encoded {
    reply(ReplyBody::UnknownJournal(true), false)
}

pub(super) fn changes(page: &ChangePage) -> Encoded {
    reply(ReplyBody::Changes(changes_codec::page(page)), false)
}

pub(super) fn latency(sync: Duration, is_padded: bool) -> Encoded {
    reply(ReplyBody::LatencyMicros(u64::try_from(sync.as_micros()).unwrap_or(u64::MAX)), is_padded)
}

pub(super) fn decode_reply(body: Bytes) -> Result<Reply, Malformed> {
    let answer = pb::ExtendedAnswer::decode(body).map_err(|_| Malformed)?;
    Ok(match answer.what.ok_or(Malformed)? {
        ReplyBody::Digests(x) => {
            if x.hashes.len() != x.digests.len() || !x.hashes.is_sorted_by(|a, b| a < b) {
                return Err(Malformed);
            }
            Reply::Digests(x.hashes.into_iter().zip(x.digests).collect())
        }
        ReplyBody::LatencyMicros(micros) => Reply::Latency {
            sync: Duration::from_micros(micros),
            is_padded: !answer.padding.is_empty(),
        },
        ReplyBody::Batches(x) => {
            let batches = x.batches.into_iter().map(from_batch).collect::<Result<_, _>>()?;
            Reply::Batches { batches, more: x.more, copied: x.copied }
        }
        ReplyBody::UnknownJournal(_) => Reply::UnknownJournal,
        ReplyBody::Changes(x) => Reply::Changes(changes_codec::from_page(&x).ok_or(Malformed)?),
    })
}

pub(crate) fn journal_record(id: JournalId, op: JournalOp) -> pb::JournalRecord {
    let body = match op {
        JournalOp::Open { servers, copied } => {
            let servers = servers.iter().map(|server| server.0).collect();
            JournalBody::Open(pb::JournalOpen { servers, copied })
        }
        JournalOp::Append { batch: new, copied } => {
            JournalBody::Append(pb::JournalAppend { batch: Some(batch(new)), copied })
        }
        JournalOp::Release { copied } => JournalBody::Release(copied),
        JournalOp::Read { from, by } => JournalBody::Read(pb::JournalRead { from, by: by.0 }),
        JournalOp::Seal { from } => JournalBody::Seal(from),
        JournalOp::Remove => JournalBody::Remove(true),
    };
    let (volume, session, epoch) = (id.volume.0, id.session.0, id.epoch);
    pb::JournalRecord { volume, session, epoch, what: Some(body) }
}

pub(crate) fn from_journal_record(
    x: pb::JournalRecord,
) -> Result<(JournalId, JournalOp), Malformed> {
    let op = match x.what.ok_or(Malformed)? {
        JournalBody::Open(x) if x.servers.len() <= MAX_REPLICAS => JournalOp::Open {
            servers: x.servers.into_iter().map(ServerId).collect(),
            copied: x.copied,
        },
        JournalBody::Open(_) => return Err(Malformed),
        JournalBody::Append(x) => {
            JournalOp::Append { batch: from_batch(x.batch.ok_or(Malformed)?)?, copied: x.copied }
        }
        JournalBody::Release(copied) => JournalOp::Release { copied },
        JournalBody::Read(x) => JournalOp::Read { from: x.from, by: ServerId(x.by) },
        JournalBody::Seal(from) => JournalOp::Seal { from },
        JournalBody::Remove(_) => JournalOp::Remove,
    };
    Ok((JournalId { volume: Volume(x.volume), session: Fence(x.session), epoch: x.epoch }, op))
}

fn batch(Batch { at, bytes }: Batch) -> pb::JournalBatch {
    pb::JournalBatch { at, bytes }
}

fn from_batch(pb::JournalBatch { at, bytes }: pb::JournalBatch) -> Result<Batch, Malformed> {
    let is_valid = (1..=MAX_BATCH_BYTES).contains(&bytes.len())
        && at.checked_add(bytes.len() as u64).is_some();
    is_valid.then_some(Batch { at, bytes }).ok_or(Malformed)
}
