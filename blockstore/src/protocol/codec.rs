//! Translates between the typed requests and the released messages, which must stay as they are.
//!
//! The messages have two request types: [`Request`] from version 4, and [`ExtendedRequest`] from
//! version 5. They know only writes and discards, so the other mutations are encoded as changes of
//! reserved volume numbers. No other module interprets those numbers.
//!
//! | operation | code and argument | change |
//! |---|---|---|
//! | barrier | [`BARRIER`], the revision | a discard of the whole volume |
//! | barrier of a chunk | [`BARRIER`], the revision | a durable write of a sector of zeros to the chunk |
//! | garbage summary | [`BARRIER`], 0 | a write that starts with [`SUMMARY_TAG`] |
//! | purge | [`PURGE`], the epoch | a write to the chunk of a bitmap of its blocks |
//! | a store drops a group | [`ALL_VOLUMES`], 0 | a discard of the whole volume |

#[cfg(test)]
mod tests;

use std::borrow::Cow;

use world::Time;

use super::{
    message::{
        Change, Discard, Refusal, Reply, Request, Service, Unanswered, Write,
        extended::{ExtendedReply, ExtendedRequest},
        page_sums,
    },
    mutation::{Barrier, GarbageSummary, Mutation, Purge},
    request::{MemberRequest, OrderedMutation, Read, ServerReply, ServerRequest},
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

/// A summary consists of 64-bit words: this tag, the catalog's removals, the number of chunks, and
/// their hashes. Zeros fill the last sector.
const SUMMARY_TAG: u64 = 1;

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
        Mutation::GarbageSummary(summary) => {
            let header = [SUMMARY_TAG, summary.scanned, summary.chunks.len() as u64];
            let words = header.iter().chain(&summary.chunks);
            let mut body: Vec<u8> = words.flat_map(|word| word.to_le_bytes()).collect();
            body.resize(body.len().next_multiple_of(SECTOR as usize), 0);
            write(operation(Volume(0), BARRIER, 0), 0, body, false)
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
fn decode_mutation(change: Change) -> Mutation {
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
        (BARRIER, Change::Write(write)) => match decode_summary(&write.body) {
            Some(summary) => Mutation::GarbageSummary(summary),
            None => barrier(Some(write.offset / CHUNK)),
        },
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

fn decode_summary(body: &[u8]) -> Option<GarbageSummary> {
    let mut words = body.as_chunks().0.iter().copied().map(u64::from_le_bytes);
    if words.next()? != SUMMARY_TAG {
        return None;
    }
    let scanned = words.next()?;
    let count = words.next()?;
    Some(GarbageSummary { scanned, chunks: words.take(count as usize).collect() })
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

fn into_change(mutation: Mutation) -> Change {
    match mutation {
        Mutation::Data(change) => change,
        operation => encode_mutation(&operation).into_owned(),
    }
}

pub(crate) fn decode_request(request: Request) -> ServerRequest {
    let member = ServerRequest::Member;
    match request {
        Request::Read { group, chain, volume, offset, length, freshness } => {
            ServerRequest::Read(Read { group, chain, volume, offset, length, freshness })
        }
        Request::Applied { group, chain } => ServerRequest::Applied { group, chain },
        Request::Mutate { group, chain, ticket, change } => {
            ServerRequest::Mutate { group, chain, ticket, mutation: decode_mutation(change) }
        }
        Request::Forward { group, chain, order, ticket, change } => {
            let mutation = decode_mutation(change);
            ServerRequest::Forward(group, OrderedMutation { chain, order, ticket, mutation })
        }
        Request::Flush { groups } => member(MemberRequest::Flush { groups }),
        Request::List { group, chain, after } => {
            member(MemberRequest::List { group, chain, chunks: None, after })
        }
        Request::Fetch { group, chain, block } => {
            member(MemberRequest::Fetch { group, chain, block })
        }
        Request::Install { group, chain, block, content } => {
            member(MemberRequest::Install { group, chain, block, content })
        }
        Request::Serve { group, chain, seen } => {
            member(MemberRequest::Serve { group, chain, seen })
        }
        Request::Status => ServerRequest::Status,
    }
}

pub(crate) fn decode_extended_request(request: ExtendedRequest) -> ServerRequest {
    let member = ServerRequest::Member;
    match request {
        ExtendedRequest::Digests { group, chain, level, ranges } => {
            member(MemberRequest::Digests { group, chain, level, ranges })
        }
        ExtendedRequest::ListChunks { group, chain, hashes, after } => {
            member(MemberRequest::List { group, chain, chunks: Some(hashes), after })
        }
        ExtendedRequest::Ping => ServerRequest::Ping { is_padded: false },
        ExtendedRequest::PaddedPing => ServerRequest::Ping { is_padded: true },
        ExtendedRequest::HasRoom { may_use_reserve } => ServerRequest::HasRoom { may_use_reserve },
        ExtendedRequest::ListChanges(list) => ServerRequest::ListChanges(list),
        ExtendedRequest::Journal(id, op) => ServerRequest::Journal(id, op),
    }
}

/// A request in the type of the version that introduced it.
enum Encoded {
    Basic(Request),
    Extended(ExtendedRequest),
}

const fn encode_read(read: Read) -> Request {
    let Read { group, chain, volume, offset, length, freshness } = read;
    Request::Read { group, chain, volume, offset, length, freshness }
}

fn encode_request(request: ServerRequest) -> Encoded {
    use Encoded::{Basic, Extended};
    match request {
        ServerRequest::Read(read) => Basic(encode_read(read)),
        ServerRequest::Applied { group, chain } => Basic(Request::Applied { group, chain }),
        ServerRequest::Mutate { group, chain, ticket, mutation } => {
            Basic(Request::Mutate { group, chain, ticket, change: into_change(mutation) })
        }
        ServerRequest::Forward(group, OrderedMutation { chain, order, ticket, mutation }) => {
            Basic(Request::Forward { group, chain, order, ticket, change: into_change(mutation) })
        }
        ServerRequest::Member(request) => match request {
            MemberRequest::Flush { groups } => Basic(Request::Flush { groups }),
            MemberRequest::Digests { group, chain, level, ranges } => {
                Extended(ExtendedRequest::Digests { group, chain, level, ranges })
            }
            MemberRequest::List { group, chain, chunks: None, after } => {
                Basic(Request::List { group, chain, after })
            }
            MemberRequest::List { group, chain, chunks: Some(hashes), after } => {
                Extended(ExtendedRequest::ListChunks { group, chain, hashes, after })
            }
            MemberRequest::Fetch { group, chain, block } => {
                Basic(Request::Fetch { group, chain, block })
            }
            MemberRequest::Install { group, chain, block, content } => {
                Basic(Request::Install { group, chain, block, content })
            }
            MemberRequest::Serve { group, chain, seen } => {
                Basic(Request::Serve { group, chain, seen })
            }
        },
        ServerRequest::Journal(id, op) => Extended(ExtendedRequest::Journal(id, op)),
        ServerRequest::Ping { is_padded: false } => Extended(ExtendedRequest::Ping),
        ServerRequest::Ping { is_padded: true } => Extended(ExtendedRequest::PaddedPing),
        ServerRequest::ListChanges(list) => Extended(ExtendedRequest::ListChanges(list)),
        ServerRequest::HasRoom { may_use_reserve } => {
            Extended(ExtendedRequest::HasRoom { may_use_reserve })
        }
        ServerRequest::Status => Basic(Request::Status),
    }
}

/// Sends `request` to `server`, and waits for the reply until `deadline`.
pub(crate) async fn call(
    server: &dyn Service,
    request: ServerRequest,
    deadline: Time,
) -> Result<ServerReply, Unanswered> {
    let reply = match encode_request(request) {
        Encoded::Basic(request) => ExtendedReply::Basic(server.call(request, deadline).await?),
        Encoded::Extended(request) => server.call_extended(request, deadline).await?,
    };
    Ok(decode_reply(reply))
}

/// As [`call`], for a read whose caller verifies the checksums: see [`Service::read_unverified`].
pub(crate) async fn read_unverified(
    server: &dyn Service,
    read: Read,
    deadline: Time,
) -> Result<ServerReply, Unanswered> {
    let reply = server.read_unverified(encode_read(read), deadline).await?;
    Ok(decode_reply(ExtendedReply::Basic(reply)))
}

fn decode_reply(reply: ExtendedReply) -> ServerReply {
    match reply {
        ExtendedReply::Basic(reply) => match reply {
            Reply::Data { chain, sums, body } => ServerReply::Data { chain, sums, body },
            Reply::Done { chain } => ServerReply::Done { chain },
            Reply::Applied { chain, order } => ServerReply::Applied { chain, order },
            Reply::Blocks { chain, blocks, more, seen, swept } => {
                ServerReply::Blocks { chain, blocks, more, seen, swept }
            }
            Reply::Block { chain, content } => ServerReply::Block { chain, content },
            Reply::Status(status) => ServerReply::Status(status),
            Reply::Refused(refusal) => ServerReply::Refused(refusal),
        },
        ExtendedReply::Digests(digests) => ServerReply::Digests(digests),
        ExtendedReply::Latency(sync) => ServerReply::Latency { sync, is_padded: false },
        ExtendedReply::PaddedLatency(sync) => ServerReply::Latency { sync, is_padded: true },
        ExtendedReply::Batches { batches, more, copied } => {
            ServerReply::Batches { batches, more, copied }
        }
        ExtendedReply::UnknownJournal => ServerReply::UnknownJournal,
        ExtendedReply::Changes(page) => ServerReply::Changes(page),
    }
}

/// Encodes the reply to a request of either type.
pub(crate) fn encode_extended_reply(reply: ServerReply) -> ExtendedReply {
    let basic = ExtendedReply::Basic;
    match reply {
        ServerReply::Data { chain, sums, body } => basic(Reply::Data { chain, sums, body }),
        ServerReply::Done { chain } => basic(Reply::Done { chain }),
        ServerReply::Applied { chain, order } => basic(Reply::Applied { chain, order }),
        ServerReply::Blocks { chain, blocks, more, seen, swept } => {
            basic(Reply::Blocks { chain, blocks, more, seen, swept })
        }
        ServerReply::Block { chain, content } => basic(Reply::Block { chain, content }),
        ServerReply::Status(status) => basic(Reply::Status(status)),
        ServerReply::Refused(refusal) => basic(Reply::Refused(refusal)),
        ServerReply::Digests(digests) => ExtendedReply::Digests(digests),
        ServerReply::Latency { sync, is_padded: false } => ExtendedReply::Latency(sync),
        ServerReply::Latency { sync, is_padded: true } => ExtendedReply::PaddedLatency(sync),
        ServerReply::Batches { batches, more, copied } => {
            ExtendedReply::Batches { batches, more, copied }
        }
        ServerReply::UnknownJournal => ExtendedReply::UnknownJournal,
        ServerReply::Changes(page) => ExtendedReply::Changes(page),
    }
}

/// Encodes the reply to a [`Request`].
pub(crate) fn encode_reply(reply: ServerReply) -> Reply {
    match encode_extended_reply(reply) {
        ExtendedReply::Basic(reply) => reply,
        _ => Reply::Refused(Refusal::Invalid("the reply does not fit the request".to_owned())),
    }
}
