//! The encoding of log segments: header, records and parts. Integers are little-endian. Decoding
//! checks all lengths before anything is allocated.
//!
//! ```text
//! header (64):  magic 8 | version u32 | CRC32C of all but this field u32 | cluster u128 | node u64
//!               | segment u64 | zeros
//! record (32):  magic u32 | payload length u32 | record number u64 | segment u64
//!               | CRC32C of the payload u32 | CRC32C of the 28 bytes before u32
//! part:         kind u8 | group u64 | length u32 | bytes; padding is kind 0 and nothing else
//! ```

use std::path::Path;

use bytes::{BufMut, Bytes, BytesMut};
use raft::{Entry, HardState, Index, MemberId, Position, Term, codec};
use wire::{ClusterId, NodeId, Version, Versions};

use super::Owner;
use crate::{
    config::GroupId,
    error::{Error, REBUILD_HINT},
};

pub(crate) const HEADER_SIZE: usize = 64;
pub(crate) const RECORD_HEADER_SIZE: usize = 32;
const MAGIC: &[u8; 8] = b"PLMRLOG\0";
const RECORD_MAGIC: u32 = 0x4352_4c50;

const HARD: u8 = 1;
const TRUNCATE: u8 = 2;
const ENTRY: u8 = 3;
const RESET: u8 = 4;
const INITIAL_VOTERS: u8 = 5;
/// The size of a part's kind, group and length fields.
const PART_HEADER_SIZE: usize = 13;

pub(crate) fn crc32c(bytes: &[u8]) -> u32 {
    crc_fast::crc32_iscsi(bytes)
}

pub(crate) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
}

pub(crate) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from(u32_at(bytes, at)) | u64::from(u32_at(bytes, at + 4)) << 32
}

pub(crate) fn header(owner: Owner, segment: u64) -> [u8; HEADER_SIZE] {
    let mut bytes = [0; HEADER_SIZE];
    bytes[0..8].copy_from_slice(MAGIC);
    bytes[16..32].copy_from_slice(&owner.cluster.0.to_le_bytes());
    bytes[32..40].copy_from_slice(&owner.node.0.to_le_bytes());
    bytes[40..48].copy_from_slice(&segment.to_le_bytes());
    seal_header(&mut bytes, owner.versions.newest);
    bytes
}

/// Writes the version and checksum into a file header. Their offsets are the same in every release,
/// so that an unsupported version can be distinguished from corruption.
pub(crate) fn seal_header(bytes: &mut [u8], version: Version) {
    bytes[8..12].copy_from_slice(&u32::from(version.0).to_le_bytes());
    let crc = header_crc(bytes);
    bytes[12..16].copy_from_slice(&crc.to_le_bytes());
}

fn header_crc(bytes: &[u8]) -> u32 {
    let mut without_crc = bytes.to_vec();
    without_crc[12..16].fill(0);
    crc32c(&without_crc)
}

/// Verifies a header's checksum and returns its version.
///
/// # Errors
/// [`Error::Damaged`] on a checksum mismatch. An unsupported version gives [`Error::Refused`]
/// instead, so that the file is not quarantined.
pub(crate) fn check_version(
    path: &Path,
    bytes: &[u8],
    versions: Versions,
) -> Result<Version, Error> {
    if header_crc(bytes) != u32_at(bytes, 12) {
        return Err(Error::damaged(path, format!("header checksum mismatch; {REBUILD_HINT}")));
    }
    let version = Version(u16::try_from(u32_at(bytes, 8)).unwrap_or(u16::MAX));
    let versions = versions.of_files();
    if versions.contains(version) {
        Ok(version)
    } else {
        Err(Error::Refused(format!(
            "{}: {}",
            path.display(),
            versions.explain_unsupported(version)
        )))
    }
}

/// Validates the header of the segment at `path` and returns its version.
///
/// # Errors
/// [`Error::Damaged`], or [`Error::Refused`] for an unsupported version or another node's log.
pub(crate) fn check_header(
    path: &Path,
    bytes: &[u8],
    owner: Owner,
    segment: u64,
) -> Result<Version, Error> {
    if bytes.len() < HEADER_SIZE || &bytes[0..8] != MAGIC {
        return Err(Error::damaged(path, "it is not a log segment"));
    }
    let version = check_version(path, &bytes[..HEADER_SIZE], owner.versions)?;
    check_owner(path, bytes, owner)?;
    if u64_at(bytes, 40) != segment {
        return Err(Error::damaged(path, "its name and its header give different segment numbers"));
    }
    Ok(version)
}

/// Refuses the log of another node. The header's checksum is valid, so the cause is a wrong
/// setting or directory. Reporting damage would quarantine a healthy log.
fn check_owner(path: &Path, bytes: &[u8], owner: Owner) -> Result<(), Error> {
    let cluster = u128::from(u64_at(bytes, 16)) | u128::from(u64_at(bytes, 24)) << 64;
    let (cluster, node) = (ClusterId(cluster), NodeId(u64_at(bytes, 32)));
    if (cluster, node) == (owner.cluster, owner.node) {
        return Ok(());
    }
    Err(Error::Refused(format!(
        "{} belongs to node {node} of cluster {cluster}, but this is node {} of cluster {}: check \
         the directory, the node number and the cluster id",
        path.display(),
        owner.node,
        owner.cluster
    )))
}

/// Writes the header of a record whose payload is already in `buffer`.
pub(crate) fn seal(buffer: &mut [u8], segment: u64, number: u64) {
    let payload = crc32c(&buffer[RECORD_HEADER_SIZE..]);
    let length = (buffer.len() - RECORD_HEADER_SIZE) as u32;
    buffer[0..4].copy_from_slice(&RECORD_MAGIC.to_le_bytes());
    buffer[4..8].copy_from_slice(&length.to_le_bytes());
    buffer[8..16].copy_from_slice(&number.to_le_bytes());
    buffer[16..24].copy_from_slice(&segment.to_le_bytes());
    buffer[24..28].copy_from_slice(&payload.to_le_bytes());
    let crc = crc32c(&buffer[..28]);
    buffer[28..32].copy_from_slice(&crc.to_le_bytes());
}

/// A complete and valid record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Record<'a> {
    pub(crate) number: u64,
    pub(crate) payload: &'a [u8],
}

/// Decodes the record at the front of `bytes`, if it is valid and belongs to `segment`.
pub(crate) fn record(bytes: &[u8], segment: u64) -> Option<Record<'_>> {
    let head = bytes.get(..RECORD_HEADER_SIZE)?;
    if u32_at(head, 0) != RECORD_MAGIC
        || crc32c(&head[..28]) != u32_at(head, 28)
        || u64_at(head, 16) != segment
    {
        return None;
    }
    let length = u32_at(head, 4) as usize;
    let payload = bytes.get(RECORD_HEADER_SIZE..RECORD_HEADER_SIZE.checked_add(length)?)?;
    let valid = crc32c(payload) == u32_at(head, 24);
    valid.then_some(Record { number: u64_at(head, 8), payload })
}

/// One change to one group's state. A record is a sequence of parts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    Hard(HardState),
    Truncate(Index),
    Entry(Entry),
    /// Removes all entries. The next entry follows this position.
    Reset(Position),
    /// The group is bootstrapped on this node, with these initial voters (empty if the node
    /// joined).
    InitialVoters(Vec<NodeId>),
}

/// Appends a part whose payload `fill` writes.
fn put(kind: u8, group: GroupId, out: &mut BytesMut, fill: impl FnOnce(&mut BytesMut)) {
    out.put_u8(kind);
    out.put_u64_le(group.0);
    let at = out.len();
    out.put_u32_le(0);
    fill(out);
    let length = (out.len() - at - 4) as u32;
    out[at..at + 4].copy_from_slice(&length.to_le_bytes());
}

pub(crate) fn encode_entry(group: GroupId, entry: &Entry, out: &mut BytesMut) {
    put(ENTRY, group, out, |out| codec::encode_entry(entry, out));
}

impl Part {
    pub(crate) fn encode(&self, group: GroupId, out: &mut BytesMut) {
        match self {
            Self::Hard(hard) => put(HARD, group, out, |out| {
                out.put_u64_le(hard.term.0);
                out.put_u8(u8::from(hard.rebuilding));
                if let Some(vote) = hard.vote {
                    out.put_u64_le(vote.0);
                }
            }),
            Self::Truncate(index) => put(TRUNCATE, group, out, |out| out.put_u64_le(index.0)),
            Self::Entry(entry) => encode_entry(group, entry, out),
            Self::Reset(at) => put(RESET, group, out, |out| {
                out.put_u64_le(at.index.0);
                out.put_u64_le(at.term.0);
            }),
            Self::InitialVoters(voters) => put(INITIAL_VOTERS, group, out, |out| {
                voters.iter().for_each(|voter| out.put_u64_le(voter.0));
            }),
        }
    }
}

/// Decodes a record's payload.
///
/// # Errors
/// If the payload is not exactly a sequence of parts.
pub(crate) fn parts(mut payload: &[u8]) -> Result<Vec<(GroupId, Part)>, &'static str> {
    let mut parts = Vec::new();
    while let Some((kind, rest)) = payload.split_first() {
        if *kind == 0 {
            payload = rest;
            continue;
        }
        if payload.len() < PART_HEADER_SIZE {
            return Err("a part is truncated");
        }
        let group = GroupId(u64_at(payload, 1));
        let length = u32_at(payload, 9) as usize;
        let bytes =
            payload[PART_HEADER_SIZE..].get(..length).ok_or("a part is longer than its record")?;
        payload = &payload[PART_HEADER_SIZE + length..];
        parts.push((group, part(*kind, bytes)?));
    }
    Ok(parts)
}

fn part(kind: u8, bytes: &[u8]) -> Result<Part, &'static str> {
    match (kind, bytes.len()) {
        (HARD, 9 | 17) if bytes[8] <= 1 => Ok(Part::Hard(HardState {
            term: Term(u64_at(bytes, 0)),
            vote: (bytes.len() == 17).then(|| MemberId(u64_at(bytes, 9))),
            rebuilding: bytes[8] == 1,
        })),
        (TRUNCATE, 8) => Ok(Part::Truncate(Index(u64_at(bytes, 0)))),
        (RESET, 16) => {
            let position =
                Position { index: Index(u64_at(bytes, 0)), term: Term(u64_at(bytes, 8)) };
            Ok(Part::Reset(position))
        }
        (INITIAL_VOTERS, length) if length % 8 == 0 => Ok(Part::InitialVoters(
            (0..length).step_by(8).map(|at| NodeId(u64_at(bytes, at))).collect(),
        )),
        (ENTRY, _) => {
            // Copy the bytes, so that a small entry does not keep the whole segment in memory.
            let mut bytes = Bytes::copy_from_slice(bytes);
            let entry = codec::decode_entry(&mut bytes).map_err(|_| "an entry cannot be read")?;
            if bytes.is_empty() {
                Ok(Part::Entry(entry))
            } else {
                Err("an entry has trailing bytes")
            }
        }
        _ => Err("unknown part"),
    }
}
