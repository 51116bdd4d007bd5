//! The decoders of Raft messages, log records and session tables, for fuzzing.

use std::{collections::BTreeMap, path::Path, sync::Arc};

use bytes::{Bytes, BytesMut};
use prost::encoding::{decode_varint, encode_varint};
use raft::{
    Append, Body, Configuration, Entry, HardState, Index, MemberId, Message, Payload, Position,
    Round, Term, codec,
};
use wire::{ClusterId, NodeId, VERSIONS};
use world::fuzz::{Decoder, resized};

use crate::{
    config::GroupId,
    host::command::Command,
    session::{CallNumber, Caller, LogTime, Sessions},
    storage::log::{
        Owner,
        format::{self, HEADER_SIZE, Part, RECORD_HEADER_SIZE},
    },
};

/// The decoders of this crate and of `raft`.
pub const DECODERS: &[Decoder] = &[
    Decoder { name: "Raft message", decode: message, samples: messages },
    Decoder { name: "log command", decode: command, samples: commands },
    Decoder { name: "session table", decode: session_table, samples: session_tables },
    Decoder {
        name: "segment header",
        decode: segment_header,
        samples: || vec![format::header(OWNER, 1).into()],
    },
    Decoder { name: "log record", decode: record, samples: records },
];

/// Replaces the integers 124 to 127 in a protobuf message with extreme ones, for the fuzzing of
/// state machines. A mutation cannot do that, because it would have to correct the lengths of all
/// enclosing messages.
#[must_use]
pub fn with_extremes(message: &[u8]) -> Vec<u8> {
    let rewrite = |mut input: &[u8]| {
        let mut out = Vec::new();
        while !input.is_empty() {
            let (key, value) = (decode_varint(&mut input).ok()?, decode_varint(&mut input).ok()?);
            encode_varint(key, &mut out);
            match (key & 7, value) {
                (0, 124) => encode_varint(u32::MAX.into(), &mut out),
                (0, 125) => encode_varint(1 << 63, &mut out),
                (0, 126) => encode_varint(u64::MAX - 1, &mut out),
                (0, 127) => encode_varint(u64::MAX, &mut out),
                (0, _) => encode_varint(value, &mut out),
                (2, length) => {
                    let nested = with_extremes(input.split_off(..length as usize)?);
                    encode_varint(nested.len() as u64, &mut out);
                    out.extend(nested);
                }
                _ => return None,
            }
        }
        Some(out)
    };
    rewrite(message).unwrap_or_else(|| message.to_vec())
}

const OWNER: Owner = Owner { cluster: ClusterId(7), node: NodeId(1), versions: VERSIONS };

fn entries() -> Vec<Entry> {
    let voters = Configuration::of(vec![MemberId(1), MemberId(2)]);
    let payloads = [
        Payload::Noop,
        Payload::Command("command".into()),
        Payload::Configuration(Arc::new(voters)),
    ];
    let entry = |(payload, index)| Entry { index: Index(index), term: Term(1), payload };
    payloads.into_iter().zip(2..).map(entry).collect()
}

fn message(input: &[u8]) -> Option<()> {
    let message = codec::decode(Bytes::copy_from_slice(input)).ok()?;
    assert_eq!(codec::decode(codec::encode(&message)).ok(), Some(message));
    Some(())
}

fn messages() -> Vec<Vec<u8>> {
    let prev = Position { index: Index(1), term: Term(1) };
    let append = Append { prev, entries: entries(), commit: Index(1), round: Round(1) };
    let message = |body| Message { from: MemberId(1), to: MemberId(2), term: Term(1), body };
    [Body::Append(append), Body::TimeoutNow].map(|body| codec::encode(&message(body)).into()).into()
}

fn command(input: &[u8]) -> Option<()> {
    let command = Command::decode(Bytes::copy_from_slice(input))?;
    assert_eq!(Command::decode(command.encode()), Some(command));
    Some(())
}

fn commands() -> Vec<Vec<u8>> {
    let addresses = BTreeMap::from([(NodeId(1), "host:7100".to_owned())]);
    let commands = [Command::Enrol(LogTime(1)), Command::SetAddresses(addresses)];
    commands.map(|command| command.encode().into()).into()
}

fn session_table(input: &[u8]) -> Option<()> {
    let mut sessions = Sessions::decode(Bytes::copy_from_slice(input)).ok()?;
    // Advancing the time expires the decoded sessions.
    sessions.enrol(Index(u64::MAX), LogTime(u64::MAX));
    Some(())
}

fn session_tables() -> Vec<Vec<u8>> {
    let mut sessions = Sessions::default();
    let client = sessions.enrol(Index(1), LogTime(1));
    let caller = Caller { client, number: CallNumber(1), floor: CallNumber(0) };
    let _ = sessions.call(Index(2), LogTime(2), caller, || "reply".into());
    vec![sessions.encode().into()]
}

fn segment_header(input: &[u8]) -> Option<()> {
    let mut bytes = resized(input, HEADER_SIZE);
    let version = wire::Version(u16::from_le_bytes([bytes[8], bytes[9]]));
    format::seal_header(&mut bytes, version);
    format::check_header(Path::new("segment"), &bytes, OWNER, 1).ok().map(drop)
}

fn record(input: &[u8]) -> Option<()> {
    // The input serves once as a whole record, and once as the payload of a valid one.
    let _ = format::record(input, 1);
    let mut bytes = [&[0; RECORD_HEADER_SIZE], input].concat();
    format::seal(&mut bytes, 1, 1);
    format::parts(format::record(&bytes, 1)?.payload).ok().map(drop)
}

fn records() -> Vec<Vec<u8>> {
    let hard = HardState { term: Term(1), vote: Some(MemberId(1)), rebuilding: false };
    let mut payload = BytesMut::new();
    for part in entries().into_iter().map(Part::Entry).chain([Part::Hard(hard)]) {
        part.encode(GroupId(1), &mut payload);
    }
    vec![payload.into()]
}
