//! The binary encoding of messages and entries.
//!
//! The codec is hand-written because a message is only integers and byte strings, and because the
//! decoder must accept arbitrary input safely: every length is checked against the remaining bytes
//! before use. Integers are LEB128. The first byte is the format version.

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::configuration::Configuration;
use crate::error::Error;
use crate::ids::{Index, MemberId, Round, Serial, Term};
use crate::message::{
    Append, AppendReply, Body, Checkpoint, Chunk, Conflict, Entry, Install, InstallReply, Message,
    Outcome, Payload, Position, ReadMode,
};

const VERSION: u8 = 2;
/// The largest accepted index, term or round. No correct sender exceeds it, and incrementing a
/// value below it cannot overflow.
const MAX_COUNTER: u64 = 1 << 60;

const PRE_VOTE: u8 = 1;
const PRE_VOTE_REPLY: u8 = 2;
const VOTE: u8 = 3;
const VOTE_REPLY: u8 = 4;
const APPEND: u8 = 5;
const ACCEPTED: u8 = 6;
const REJECTED: u8 = 7;
const INSTALL: u8 = 8;
const INSTALL_REPLY: u8 = 9;
const TIMEOUT_NOW: u8 = 10;
const READ_INDEX: u8 = 11;
const READ_INDEX_REPLY: u8 = 12;
const REBUILT: u8 = 13;

const NOOP: u8 = 0;
const COMMAND: u8 = 1;
const CONFIGURATION: u8 = 2;

/// Encodes a message.
#[must_use]
pub fn encode(message: &Message) -> Bytes {
    let mut out = BytesMut::with_capacity(estimate_size(&message.body));
    out.put_u8(VERSION);
    let kind = match &message.body {
        Body::PreVote { .. } => PRE_VOTE,
        Body::PreVoteReply { .. } => PRE_VOTE_REPLY,
        Body::Vote { .. } => VOTE,
        Body::VoteReply { .. } => VOTE_REPLY,
        Body::Append(_) => APPEND,
        Body::AppendReply(AppendReply { outcome: Outcome::Accepted { .. }, .. }) => ACCEPTED,
        Body::AppendReply(AppendReply { outcome: Outcome::Rejected { .. }, .. }) => REJECTED,
        Body::Install(_) => INSTALL,
        Body::InstallReply(_) => INSTALL_REPLY,
        Body::TimeoutNow => TIMEOUT_NOW,
        Body::ReadIndex { .. } => READ_INDEX,
        Body::ReadIndexReply { .. } => READ_INDEX_REPLY,
        Body::Rebuilt { .. } => REBUILT,
    };
    out.put_u8(kind);
    put_varint(&mut out, message.from.0);
    put_varint(&mut out, message.to.0);
    put_varint(&mut out, message.term.0);
    put_body(&mut out, &message.body);
    out.freeze()
}

/// Decodes a message. Commands and chunks are slices of `bytes`, not copies.
///
/// # Errors
/// [`Error::Malformed`] if the bytes are not exactly one message.
pub fn decode(mut bytes: Bytes) -> Result<Message, Error> {
    if byte(&mut bytes)? != VERSION {
        return Err(Error::Malformed("unknown format version"));
    }
    let kind = byte(&mut bytes)?;
    let from = MemberId(take_varint(&mut bytes)?);
    let to = MemberId(take_varint(&mut bytes)?);
    let term = Term(take_counter(&mut bytes)?);
    let body = take_body(kind, &mut bytes)?;
    if bytes.has_remaining() {
        return Err(Error::Malformed("trailing bytes"));
    }
    Ok(Message { from, to, term, body })
}

/// Appends one entry, including its index, to `out`. Used for logs on disk.
pub fn encode_entry(entry: &Entry, out: &mut BytesMut) {
    put_varint(out, entry.index.0);
    put_entry(out, entry);
}

/// Decodes one entry from the front of `bytes`. Its command is a slice, not a copy.
///
/// # Errors
/// [`Error::Malformed`] if the bytes do not begin with an entry.
pub fn decode_entry(bytes: &mut Bytes) -> Result<Entry, Error> {
    let index = Index(take_counter(bytes)?);
    take_entry(bytes, index)
}

/// Estimates the encoded size of a message.
fn estimate_size(body: &Body) -> usize {
    96 + match body {
        Body::Append(append) => append.entries.iter().map(|e| e.payload.size() + 20).sum(),
        Body::Install(install) => {
            install.chunk.data.len() + install.chunk.checkpoint.configuration.size()
        }
        _ => 0,
    }
}

fn put_body(out: &mut BytesMut, body: &Body) {
    match body {
        Body::PreVote { last } => put_position(out, *last),
        Body::Vote { last, transfer } => {
            put_position(out, *last);
            out.put_u8(u8::from(*transfer));
        }
        Body::PreVoteReply { granted } | Body::VoteReply { granted } => {
            out.put_u8(u8::from(*granted));
        }
        Body::Append(append) => {
            put_position(out, append.prev);
            put_varint(out, append.commit.0);
            put_varint(out, append.round.0);
            put_varint(out, append.entries.len() as u64);
            for entry in &append.entries {
                put_entry(out, entry);
            }
        }
        Body::AppendReply(reply) => put_reply(out, reply),
        Body::Install(install) => {
            put_varint(out, install.round.0);
            put_checkpoint(out, &install.chunk.checkpoint);
            put_varint(out, install.chunk.offset);
            put_bytes(out, &install.chunk.data);
        }
        Body::InstallReply(reply) => {
            put_varint(out, reply.round.0);
            put_position(out, reply.last);
            put_varint(out, reply.digest);
            put_varint(out, reply.received);
            out.put_u8(u8::from(reply.again));
        }
        Body::TimeoutNow => {}
        Body::ReadIndex { serial, mode } => {
            put_varint(out, serial.0);
            out.put_u8(u8::from(*mode == ReadMode::Lease));
        }
        Body::ReadIndexReply { serial, index } => {
            put_varint(out, serial.0);
            out.put_u8(u8::from(index.is_some()));
            put_varint(out, index.unwrap_or_default().0);
        }
        Body::Rebuilt { upto, life } => {
            put_varint(out, upto.0);
            put_varint(out, life.0);
        }
    }
}

fn put_reply(out: &mut BytesMut, reply: &AppendReply) {
    put_varint(out, reply.round.0);
    out.put_u8(u8::from(reply.rebuilding.is_some()));
    if let Some(life) = reply.rebuilding {
        put_varint(out, life.0);
    }
    match &reply.outcome {
        Outcome::Accepted { matched } => put_varint(out, matched.0),
        Outcome::Rejected { prev, conflict } => {
            put_varint(out, prev.0);
            // Entry terms start at 1, so zero encodes `None`.
            put_varint(out, conflict.term.map_or(0, |term| term.0));
            put_varint(out, conflict.first.0);
        }
    }
}

fn take_body(kind: u8, bytes: &mut Bytes) -> Result<Body, Error> {
    Ok(match kind {
        PRE_VOTE => Body::PreVote { last: take_position(bytes)? },
        PRE_VOTE_REPLY => Body::PreVoteReply { granted: take_bool(bytes)? },
        VOTE => Body::Vote { last: take_position(bytes)?, transfer: take_bool(bytes)? },
        VOTE_REPLY => Body::VoteReply { granted: take_bool(bytes)? },
        APPEND => Body::Append(take_append(bytes)?),
        ACCEPTED | REJECTED => take_reply(kind, bytes)?,
        INSTALL => {
            let round = Round(take_counter(bytes)?);
            let checkpoint = take_checkpoint(bytes)?;
            let chunk =
                Chunk { checkpoint, offset: take_counter(bytes)?, data: take_bytes(bytes)? };
            Body::Install(Install { chunk, round })
        }
        INSTALL_REPLY => Body::InstallReply(InstallReply {
            round: Round(take_counter(bytes)?),
            last: take_position(bytes)?,
            digest: take_varint(bytes)?,
            received: take_counter(bytes)?,
            again: take_bool(bytes)?,
        }),
        TIMEOUT_NOW => Body::TimeoutNow,
        READ_INDEX => Body::ReadIndex {
            serial: Serial(take_varint(bytes)?),
            mode: if take_bool(bytes)? { ReadMode::Lease } else { ReadMode::Quorum },
        },
        READ_INDEX_REPLY => {
            let serial = Serial(take_varint(bytes)?);
            let known = take_bool(bytes)?;
            let index = Index(take_counter(bytes)?);
            if !known && index > Index::ZERO {
                return Err(Error::Malformed("read index is present but marked absent"));
            }
            Body::ReadIndexReply { serial, index: known.then_some(index) }
        }
        REBUILT => {
            Body::Rebuilt { upto: Index(take_counter(bytes)?), life: Serial(take_varint(bytes)?) }
        }
        _ => return Err(Error::Malformed("unknown kind")),
    })
}

fn take_reply(kind: u8, bytes: &mut Bytes) -> Result<Body, Error> {
    let round = Round(take_counter(bytes)?);
    let rebuilding = if take_bool(bytes)? { Some(Serial(take_varint(bytes)?)) } else { None };
    let outcome = if kind == ACCEPTED {
        Outcome::Accepted { matched: Index(take_counter(bytes)?) }
    } else {
        let prev = Index(take_counter(bytes)?);
        let term = Some(Term(take_counter(bytes)?)).filter(|term| *term > Term::ZERO);
        let conflict = Conflict { term, first: Index(take_counter(bytes)?) };
        Outcome::Rejected { prev, conflict }
    };
    Ok(Body::AppendReply(AppendReply { round, outcome, rebuilding }))
}

/// Appends a configuration to `out`. Used for checkpoints on disk.
pub fn encode_configuration(configuration: &Configuration, out: &mut BytesMut) {
    for list in [&configuration.voters, &configuration.outgoing, &configuration.learners] {
        put_varint(out, list.len() as u64);
        for id in list {
            put_varint(out, id.0);
        }
    }
}

/// Decodes a configuration from the front of `bytes`.
///
/// # Errors
/// [`Error::Malformed`] if the bytes do not begin with a valid configuration.
pub fn decode_configuration(bytes: &mut Bytes) -> Result<Configuration, Error> {
    let configuration = Configuration {
        voters: take_members(bytes)?,
        outgoing: take_members(bytes)?,
        learners: take_members(bytes)?,
    };
    configuration.check().map_err(Error::Malformed)?;
    Ok(configuration)
}

fn take_members(bytes: &mut Bytes) -> Result<Vec<MemberId>, Error> {
    let count = take_counter(bytes)?;
    // An id takes at least one byte.
    if count > bytes.remaining() as u64 {
        return Err(Error::Malformed("more members than bytes"));
    }
    let mut members = Vec::with_capacity(count as usize);
    for _ in 0..count {
        members.push(MemberId(take_varint(bytes)?));
    }
    Ok(members)
}

fn put_checkpoint(out: &mut BytesMut, checkpoint: &Checkpoint) {
    put_position(out, checkpoint.last);
    put_varint(out, checkpoint.size);
    put_varint(out, checkpoint.digest);
    encode_configuration(&checkpoint.configuration, out);
}

fn take_checkpoint(bytes: &mut Bytes) -> Result<Checkpoint, Error> {
    Ok(Checkpoint {
        last: take_position(bytes)?,
        size: take_counter(bytes)?,
        digest: take_varint(bytes)?,
        configuration: Arc::new(decode_configuration(bytes)?),
    })
}

fn take_append(bytes: &mut Bytes) -> Result<Append, Error> {
    let prev = take_position(bytes)?;
    let commit = Index(take_counter(bytes)?);
    let round = Round(take_counter(bytes)?);
    let count = take_counter(bytes)?;
    // An entry takes at least two bytes.
    if count > bytes.remaining() as u64 / 2 {
        return Err(Error::Malformed("more entries than bytes"));
    }
    let mut entries = Vec::with_capacity(count as usize);
    for index in (prev.index.0 + 1..).take(count as usize) {
        entries.push(take_entry(bytes, Index(index))?);
    }
    Ok(Append { prev, entries, commit, round })
}

fn put_entry(out: &mut BytesMut, entry: &Entry) {
    put_varint(out, entry.term.0);
    match &entry.payload {
        Payload::Noop => out.put_u8(NOOP),
        Payload::Command(command) => {
            out.put_u8(COMMAND);
            put_bytes(out, command);
        }
        Payload::Configuration(configuration) => {
            out.put_u8(CONFIGURATION);
            encode_configuration(configuration, out);
        }
    }
}

fn take_entry(bytes: &mut Bytes, index: Index) -> Result<Entry, Error> {
    let term = Term(take_counter(bytes)?);
    let payload = match byte(bytes)? {
        NOOP => Payload::Noop,
        COMMAND => Payload::Command(take_bytes(bytes)?),
        CONFIGURATION => Payload::Configuration(Arc::new(decode_configuration(bytes)?)),
        _ => return Err(Error::Malformed("unknown payload")),
    };
    if term == Term::ZERO {
        return Err(Error::Malformed("entry has term zero"));
    }
    Ok(Entry { index, term, payload })
}

fn put_position(out: &mut BytesMut, position: Position) {
    put_varint(out, position.index.0);
    put_varint(out, position.term.0);
}

fn take_position(bytes: &mut Bytes) -> Result<Position, Error> {
    Ok(Position { index: Index(take_counter(bytes)?), term: Term(take_counter(bytes)?) })
}

fn put_bytes(out: &mut BytesMut, bytes: &Bytes) {
    put_varint(out, bytes.len() as u64);
    out.put_slice(bytes);
}

fn take_bytes(bytes: &mut Bytes) -> Result<Bytes, Error> {
    let length = take_counter(bytes)?;
    if length > bytes.remaining() as u64 {
        return Err(Error::Malformed("length exceeds the remaining bytes"));
    }
    Ok(bytes.split_to(length as usize))
}

fn take_bool(bytes: &mut Bytes) -> Result<bool, Error> {
    match byte(bytes)? {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(Error::Malformed("invalid boolean")),
    }
}

fn put_varint(out: &mut BytesMut, mut number: u64) {
    while number >= 0x80 {
        out.put_u8(number as u8 | 0x80);
        number >>= 7;
    }
    out.put_u8(number as u8);
}

/// Decodes an integer that is used in arithmetic and must not exceed `MAX_COUNTER`.
fn take_counter(bytes: &mut Bytes) -> Result<u64, Error> {
    let number = take_varint(bytes)?;
    if number > MAX_COUNTER { Err(Error::Malformed("integer out of range")) } else { Ok(number) }
}

/// Decodes an integer of any value.
fn take_varint(bytes: &mut Bytes) -> Result<u64, Error> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let byte = byte(bytes)?;
        if shift == 63 && byte > 1 {
            break;
        }
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok(number);
        }
    }
    Err(Error::Malformed("varint is too long"))
}

fn byte(bytes: &mut Bytes) -> Result<u8, Error> {
    bytes.try_get_u8().map_err(|_| Error::Malformed("unexpected end of input"))
}
