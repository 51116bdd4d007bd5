//! The encoding of requests and replies: a kind, a small header, and a body that is not copied.
//! The less frequent messages have no header, and a protobuf message as their body.
//! `wire::Version` covers this format. Decoders check every length against the input, reject
//! unknown values and never panic.

use std::time::Duration;

use bytes::Bytes;

use super::protobuf_codec as protobuf;
use crate::{
    disk::{BLOCK, Fence, Space},
    ids::{
        BlockId, BlockVersion, ChainVersion, Group, Incarnation, Order, Sequence, ServerId, Volume,
    },
    protocol::{
        message::{
            BlockContent, Change, DedupRecord, Discard, Freshness, MAX_BODY, Malformed, Refusal,
            ServerStatus, Ticket, Tombstone, Write, Writer,
        },
        mutation::Mutation,
        mutation_codec::{decode_mutation, encode_mutation},
        request::{MemberRequest, OrderedMutation, Read, Reply, Request},
    },
};

/// The kind of [`Reply::Data`].
pub(super) const DATA_REPLY: u16 = 101;

type Result<T> = std::result::Result<T, Malformed>;

/// Builds a header from little-endian values.
#[derive(Default)]
struct Encoder(Vec<u8>);

impl Encoder {
    fn u8(&mut self, value: u8) -> &mut Self {
        self.0.push(value);
        self
    }

    fn u32(&mut self, value: u32) -> &mut Self {
        self.0.extend_from_slice(&value.to_le_bytes());
        self
    }

    fn u64(&mut self, value: u64) -> &mut Self {
        self.0.extend_from_slice(&value.to_le_bytes());
        self
    }

    /// Writes a length, followed by the items.
    fn list<T>(&mut self, items: &[T], mut each: impl FnMut(&mut Self, &T)) -> &mut Self {
        self.u32(u32::try_from(items.len()).expect("lists are far shorter than 2^32"));
        for item in items {
            each(self, item);
        }
        self
    }

    fn text(&mut self, text: &str) -> &mut Self {
        self.list(text.as_bytes(), |encoder, byte| {
            encoder.u8(*byte);
        })
    }

    fn chain(&mut self, group: Group, chain: ChainVersion) -> &mut Self {
        self.u32(group.0).u64(chain.0)
    }

    fn freshness(&mut self, freshness: Freshness) -> &mut Self {
        match freshness {
            Freshness::Strong => self.u8(0),
            Freshness::Any => self.u8(1),
            Freshness::Bounded(age) => {
                self.u8(2).u32(u32::try_from(age.as_millis()).unwrap_or(u32::MAX))
            }
        }
    }

    fn version(&mut self, version: BlockVersion) -> &mut Self {
        self.u64(version.chain.0).u64(version.order.0)
    }

    fn block(&mut self, block: BlockId) -> &mut Self {
        self.u64(block.volume.0).u64(block.block)
    }

    fn ticket(&mut self, ticket: &Ticket) -> &mut Self {
        self.u64(ticket.writer.session.0).u64(ticket.writer.client);
        self.u64(ticket.sequence.0).u64(ticket.floor.0)
    }

    fn sums(&mut self, sums: &[u32]) -> &mut Self {
        self.list(sums, |encoder, sum| {
            encoder.u32(*sum);
        })
    }

    fn dedup_records(&mut self, seen: &[DedupRecord]) -> &mut Self {
        self.list(seen, |encoder, seen| {
            encoder.u64(seen.writer.session.0).u64(seen.writer.client).u64(seen.floor.0);
            encoder.list(&seen.done, |encoder, sequence| {
                encoder.u64(sequence.0);
            });
        })
    }

    /// Writes the header fields of a mutation, and returns its body.
    fn mutation(&mut self, mutation: &Mutation) -> Bytes {
        match &*encode_mutation(mutation) {
            Change::Write(write) => {
                self.u8(0).u64(write.volume.0).u64(write.offset).u8(u8::from(write.durable));
                self.u8(u8::from(write.condition.is_some()));
                if let Some(version) = write.condition {
                    self.version(version);
                }
                self.sums(&write.sums);
                write.body.clone()
            }
            Change::Discard(discard) => {
                self.u8(1).u64(discard.volume.0).u64(discard.offset).u64(discard.length);
                Bytes::new()
            }
        }
    }

    fn content(&mut self, content: &BlockContent) -> Bytes {
        self.version(content.version).u32(u32::from(content.pages) | u32::from(content.lost) << 16);
        self.sums(&content.sums);
        content.body.clone()
    }
}

/// Reads what an [`Encoder`] wrote.
struct Decoder<'a>(&'a [u8]);

impl Decoder<'_> {
    fn take<const N: usize>(&mut self) -> Result<[u8; N]> {
        let (taken, rest) = self.0.split_first_chunk::<N>().ok_or(Malformed)?;
        self.0 = rest;
        Ok(*taken)
    }

    fn u8(&mut self) -> Result<u8> {
        self.take::<1>().map(|[byte]| byte)
    }

    fn flag(&mut self) -> Result<bool> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(Malformed),
        }
    }

    fn u32(&mut self) -> Result<u32> {
        self.take().map(u32::from_le_bytes)
    }

    fn u64(&mut self) -> Result<u64> {
        self.take().map(u64::from_le_bytes)
    }

    /// Reads a list. `min_item_bytes` bounds the allocation by the size of the input.
    fn list<T>(
        &mut self,
        min_item_bytes: usize,
        mut each: impl FnMut(&mut Self) -> Result<T>,
    ) -> Result<Vec<T>> {
        let count = self.u32()? as usize;
        if count > self.0.len() / min_item_bytes {
            return Err(Malformed);
        }
        (0..count).map(|_| each(self)).collect()
    }

    fn text(&mut self) -> Result<String> {
        let bytes = self.list(1, Self::u8)?;
        String::from_utf8(bytes).map_err(|_| Malformed)
    }

    fn chain(&mut self) -> Result<ChainVersion> {
        self.u64().map(ChainVersion)
    }

    fn group(&mut self) -> Result<(Group, ChainVersion)> {
        Ok((Group(self.u32()?), self.chain()?))
    }

    fn freshness(&mut self) -> Result<Freshness> {
        Ok(match self.u8()? {
            0 => Freshness::Strong,
            1 => Freshness::Any,
            2 => Freshness::Bounded(Duration::from_millis(u64::from(self.u32()?))),
            _ => return Err(Malformed),
        })
    }

    fn version(&mut self) -> Result<BlockVersion> {
        Ok(BlockVersion { chain: self.chain()?, order: Order(self.u64()?) })
    }

    fn block(&mut self) -> Result<BlockId> {
        Ok(BlockId { volume: Volume(self.u64()?), block: self.u64()? })
    }

    fn writer(&mut self) -> Result<Writer> {
        Ok(Writer { session: Fence(self.u64()?), client: self.u64()? })
    }

    fn ticket(&mut self) -> Result<Ticket> {
        let writer = self.writer()?;
        Ok(Ticket { writer, sequence: Sequence(self.u64()?), floor: Sequence(self.u64()?) })
    }

    fn sums(&mut self) -> Result<Vec<u32>> {
        self.list(4, Self::u32)
    }

    fn dedup_records(&mut self) -> Result<Vec<DedupRecord>> {
        self.list(28, |decoder| {
            let writer = decoder.writer()?;
            let floor = Sequence(decoder.u64()?);
            let done = decoder.list(8, |decoder| decoder.u64().map(Sequence))?;
            Ok(DedupRecord { writer, floor, done })
        })
    }

    fn change(&mut self, body: Bytes) -> Result<Change> {
        match self.u8()? {
            0 => {
                let (volume, offset) = (Volume(self.u64()?), self.u64()?);
                let durable = self.flag()?;
                let condition = if self.flag()? { Some(self.version()?) } else { None };
                let sums = self.sums()?;
                Ok(Change::Write(Write { volume, offset, durable, condition, sums, body }))
            }
            1 => Ok(Change::Discard(Discard {
                volume: Volume(self.u64()?),
                offset: self.u64()?,
                length: self.u64()?,
            })),
            _ => Err(Malformed),
        }
    }

    fn content(&mut self, body: Bytes) -> Result<BlockContent> {
        let version = self.version()?;
        let masks = self.u32()?;
        let (pages, lost) = (masks as u16, (masks >> 16) as u16);
        Ok(BlockContent { version, pages, lost, sums: self.sums()?, body })
    }

    /// Returns `value` if the input was consumed completely.
    fn finish<T>(self, value: T) -> Result<T> {
        if self.0.is_empty() { Ok(value) } else { Err(Malformed) }
    }
}

/// Encodes a request as kind, header and body.
#[must_use]
pub fn encode_request(request: &Request) -> (u16, Bytes, Bytes) {
    let mut encoder = Encoder::default();
    let mut body = Bytes::new();
    let kind = match request {
        Request::Read(Read { group, chain, volume, offset, length, freshness }) => {
            encoder.chain(*group, *chain).u64(volume.0).u64(*offset).u32(*length);
            encoder.freshness(*freshness);
            1
        }
        Request::Mutate { group, chain, ticket, mutation } => {
            body = encoder.chain(*group, *chain).ticket(ticket).mutation(mutation);
            2
        }
        Request::Member(MemberRequest::Flush { groups }) => {
            encoder.list(groups, |encoder, (group, chain)| {
                encoder.chain(*group, *chain);
            });
            3
        }
        Request::Forward(group, OrderedMutation { chain, order, ticket, mutation }) => {
            body = encoder.chain(*group, *chain).u64(order.0).ticket(ticket).mutation(mutation);
            4
        }
        Request::Applied { group, chain } => {
            encoder.chain(*group, *chain);
            5
        }
        Request::Member(MemberRequest::List { group, chain, chunks: None, after }) => {
            encoder.chain(*group, *chain).u8(u8::from(after.is_some()));
            encoder.block(after.unwrap_or_default());
            6
        }
        Request::Member(MemberRequest::Fetch { group, chain, block }) => {
            encoder.chain(*group, *chain).block(*block);
            7
        }
        Request::Member(MemberRequest::Install { group, chain, block, content }) => {
            body = encoder.chain(*group, *chain).block(*block).content(content);
            8
        }
        Request::Member(MemberRequest::Serve { group, chain, seen }) => {
            encoder.chain(*group, *chain).dedup_records(seen);
            9
        }
        Request::Status => 10,
        Request::Member(MemberRequest::Digests { group, chain, level, ranges }) => {
            return protobuf::list_digests(*group, *chain, *level, ranges);
        }
        Request::Member(MemberRequest::List { group, chain, chunks: Some(hashes), after }) => {
            return protobuf::list_chunks(*group, *chain, hashes.clone(), *after);
        }
        Request::Journal(id, op) => return protobuf::journal(*id, op.clone()),
        Request::ListChanges(list) => return protobuf::list_changes(*list),
        Request::Ping { is_padded } => return protobuf::ping(*is_padded),
        Request::HasRoom { may_use_reserve } => return protobuf::has_room(*may_use_reserve),
    };
    (kind, encoder.0.into(), body)
}

/// Decodes the output of [`encode_request`].
///
/// # Errors
/// [`Malformed`].
pub fn decode_request(kind: u16, header: &[u8], body: Bytes) -> Result<Request> {
    if kind == protobuf::REQUEST {
        return protobuf::decode_request(body);
    }
    if body.len() > MAX_BODY {
        return Err(Malformed);
    }
    let mut decoder = Decoder(header);
    if kind == 3 {
        let groups = decoder.list(12, Decoder::group)?;
        return decoder.finish(Request::Member(MemberRequest::Flush { groups }));
    }
    if kind == 10 {
        return decoder.finish(Request::Status);
    }
    let (group, chain) = decoder.group()?;
    let request = match kind {
        1 => {
            let (volume, offset, length) = (Volume(decoder.u64()?), decoder.u64()?, decoder.u32()?);
            let freshness = decoder.freshness()?;
            Request::Read(Read { group, chain, volume, offset, length, freshness })
        }
        2 => Request::Mutate {
            group,
            chain,
            ticket: decoder.ticket()?,
            mutation: decode_mutation(decoder.change(body)?),
        },
        4 => {
            let order = Order(decoder.u64()?);
            let ticket = decoder.ticket()?;
            let change = decoder.change(body)?;
            Request::Forward(
                group,
                OrderedMutation { chain, order, ticket, mutation: decode_mutation(change) },
            )
        }
        5 => Request::Applied { group, chain },
        6 => {
            let has_cursor = decoder.flag()?;
            let block = decoder.block()?;
            Request::Member(MemberRequest::List {
                group,
                chain,
                chunks: None,
                after: has_cursor.then_some(block),
            })
        }
        7 => Request::Member(MemberRequest::Fetch { group, chain, block: decoder.block()? }),
        8 => {
            let (block, content) = (decoder.block()?, decoder.content(body)?);
            Request::Member(MemberRequest::Install { group, chain, block, content })
        }
        9 => Request::Member(MemberRequest::Serve { group, chain, seen: decoder.dedup_records()? }),
        _ => return Err(Malformed),
    };
    decoder.finish(request)
}

/// An upper bound on the size of the reply body for an encoded request.
pub(super) fn reply_size(kind: u16, header: &[u8]) -> usize {
    match kind {
        // The length of a read follows group, chain, volume and offset.
        1 => header.get(28..32).and_then(|length| length.first_chunk()).map_or(0, |length| {
            usize::try_from(u32::from_le_bytes(*length)).unwrap_or(MAX_BODY).min(MAX_BODY)
        }),
        7 => BLOCK as usize,
        _ => 0,
    }
}

/// Encodes a reply as kind, header and body.
#[must_use]
pub fn encode_reply(reply: &Reply) -> (u16, Bytes, Bytes) {
    let mut encoder = Encoder::default();
    let mut out = Bytes::new();
    let kind = match reply {
        Reply::Data { chain, sums, body } => {
            encoder.u64(chain.0).sums(sums);
            out = body.clone();
            DATA_REPLY
        }
        Reply::Done { chain } => {
            encoder.u64(chain.0);
            102
        }
        Reply::Applied { chain, order } => {
            encoder.u64(chain.0).u64(order.0);
            103
        }
        Reply::Blocks { chain, blocks, more, seen, swept } => {
            encoder.u64(chain.0).u8(u8::from(*more));
            encoder.list(blocks, |encoder, (block, version)| {
                encoder.block(*block).version(*version);
            });
            encoder.dedup_records(seen).list(swept, |encoder, tombstone| {
                encoder
                    .u64(tombstone.volume.0)
                    .u64(tombstone.first)
                    .u64(tombstone.last)
                    .version(tombstone.version);
            });
            104
        }
        Reply::Block { chain, content } => {
            out = encoder.u64(chain.0).content(content);
            105
        }
        Reply::Status(status) => {
            encoder.u64(status.server.0).u64(status.incarnation.0);
            encoder.u32(status.chains).u32(status.serving);
            encoder.u64(status.space.total).u64(status.space.free).u64(status.used_slots);
            encoder.u64(status.dirty_bytes).u64(status.lease_left_ms);
            106
        }
        Reply::Refused(refusal) => {
            encode_refusal(&mut encoder, refusal);
            107
        }
        Reply::Digests(digests) => return protobuf::digests(digests),
        Reply::Batches { batches, more, copied } => {
            return protobuf::batches(batches, *more, *copied);
        }
        Reply::UnknownJournal => return protobuf::unknown_journal(),
        Reply::Changes(page) => return protobuf::changes(page),
        Reply::Latency { sync, is_padded } => return protobuf::latency(*sync, *is_padded),
    };
    (kind, encoder.0.into(), out)
}

fn encode_refusal(encoder: &mut Encoder, refusal: &Refusal) {
    match refusal {
        Refusal::Stale(chain) => encoder.u8(1).u64(chain.0),
        Refusal::NotReady => encoder.u8(2),
        Refusal::Misplaced => encoder.u8(3),
        Refusal::Fenced(session) => encoder.u8(4).u64(session.0),
        Refusal::Answered => encoder.u8(5),
        Refusal::Changed(version) => encoder.u8(6).version(*version),
        Refusal::Waiting(server) => encoder.u8(7).u64(server.0),
        Refusal::Damaged { offset } => encoder.u8(8).u64(*offset),
        Refusal::Garbled => encoder.u8(9),
        Refusal::NoSpace(server) => encoder.u8(10).u64(server.0),
        Refusal::Stopped(server) => encoder.u8(11).u64(server.0),
        Refusal::Invalid(text) => encoder.u8(12).text(text),
    };
}

/// Decodes the output of [`encode_reply`].
///
/// # Errors
/// [`Malformed`].
pub fn decode_reply(kind: u16, header: &[u8], body: Bytes) -> Result<Reply> {
    if kind == protobuf::REPLY {
        return protobuf::decode_reply(body);
    }
    if body.len() > MAX_BODY {
        return Err(Malformed);
    }
    let mut decoder = Decoder(header);
    let reply = match kind {
        DATA_REPLY => Reply::Data { chain: decoder.chain()?, sums: decoder.sums()?, body },
        102 => Reply::Done { chain: decoder.chain()? },
        103 => Reply::Applied { chain: decoder.chain()?, order: Order(decoder.u64()?) },
        104 => {
            let (chain, more) = (decoder.chain()?, decoder.flag()?);
            let blocks = decoder.list(32, |decoder| Ok((decoder.block()?, decoder.version()?)))?;
            let seen = decoder.dedup_records()?;
            let swept = decoder.list(40, |decoder| {
                let (volume, first, last) =
                    (Volume(decoder.u64()?), decoder.u64()?, decoder.u64()?);
                Ok(Tombstone { volume, first, last, version: decoder.version()? })
            })?;
            Reply::Blocks { chain, blocks, more, seen, swept }
        }
        105 => Reply::Block { chain: decoder.chain()?, content: decoder.content(body)? },
        106 => Reply::Status(ServerStatus {
            server: ServerId(decoder.u64()?),
            incarnation: Incarnation(decoder.u64()?),
            chains: decoder.u32()?,
            serving: decoder.u32()?,
            space: Space { total: decoder.u64()?, free: decoder.u64()? },
            used_slots: decoder.u64()?,
            dirty_bytes: decoder.u64()?,
            lease_left_ms: decoder.u64()?,
        }),
        107 => Reply::Refused(decode_refusal(&mut decoder)?),
        _ => return Err(Malformed),
    };
    decoder.finish(reply)
}

fn decode_refusal(decoder: &mut Decoder<'_>) -> Result<Refusal> {
    Ok(match decoder.u8()? {
        1 => Refusal::Stale(decoder.chain()?),
        2 => Refusal::NotReady,
        3 => Refusal::Misplaced,
        4 => Refusal::Fenced(Fence(decoder.u64()?)),
        5 => Refusal::Answered,
        6 => Refusal::Changed(decoder.version()?),
        7 => Refusal::Waiting(ServerId(decoder.u64()?)),
        8 => Refusal::Damaged { offset: decoder.u64()? },
        9 => Refusal::Garbled,
        10 => Refusal::NoSpace(ServerId(decoder.u64()?)),
        11 => Refusal::Stopped(ServerId(decoder.u64()?)),
        12 => Refusal::Invalid(decoder.text()?),
        _ => return Err(Malformed),
    })
}
