//! The decoders of the requests with a protobuf body, and of the files of journal replicas.

use bytes::Bytes;

use crate::{
    changes::{ChangePage, ChangedChunk, ChangedRange, Comparison, Granularity, ListChanges},
    disk::Fence,
    ids::{
        BlockId, ChainVersion, Group, ServerId, Volume,
        hashes::{DigestLevel, HashRange},
    },
    protocol::{
        bulk::{
            decode_reply, decode_request, encode_reply, encode_request,
            protobuf_codec::{REPLY, REQUEST},
        },
        journal::{JournalId, JournalOp},
        request::{MemberRequest, Reply, Request},
    },
    quorum::Batch,
    server::journals::{
        segments::{decode_segment, encode_frame, encode_records},
        table::{Record, Table},
    },
};

const BATCH: Batch = Batch { at: 1024, bytes: Bytes::from_static(b"record") };

fn records() -> Vec<Record> {
    let id = JournalId { volume: Volume(1), session: Fence(7), epoch: 2 };
    let ops = [
        JournalOp::Open { servers: [1, 2, 3].map(ServerId).into(), copied: 512 },
        JournalOp::Append { batch: BATCH, copied: 512 },
        JournalOp::Release { copied: 1024 },
        JournalOp::Read { from: 512, by: ServerId(2) },
        JournalOp::Seal { from: 0 },
        JournalOp::Remove,
    ];
    ops.into_iter().map(|op| (id, op)).collect()
}

pub(super) fn extended_request(input: &[u8]) -> Option<()> {
    let request = decode_request(REQUEST, &[], Bytes::copy_from_slice(input)).ok()?;
    assert_eq!(decode_request(REQUEST, &[], encode_request(&request).2), Ok(request));
    Some(())
}

pub(super) fn extended_requests() -> Vec<Vec<u8>> {
    let (group, chain, after) = (Group(3), ChainVersion(4), Some(BlockId::default()));
    let others = [
        Request::Ping { is_padded: false },
        Request::HasRoom { may_use_reserve: true },
        Request::ListChanges(ListChanges {
            group,
            chain,
            comparison: Comparison::new(Some(Volume(1)), Volume(2), Granularity::Page),
            first_hash: 5,
        }),
        Request::Member(MemberRequest::Digests {
            group,
            chain,
            level: DigestLevel::CHUNKS,
            ranges: vec![HashRange::ALL],
        }),
        Request::Member(MemberRequest::List { group, chain, chunks: Some(vec![5, 9]), after }),
    ];
    let journal = records().into_iter().map(|(id, op)| Request::Journal(id, op));
    journal.chain(others).map(|request| encode_request(&request).2.into()).collect()
}

pub(super) fn extended_reply(input: &[u8]) -> Option<()> {
    let reply = decode_reply(REPLY, &[], Bytes::copy_from_slice(input)).ok()?;
    let (kind, header, body) = encode_reply(&reply);
    assert_eq!(decode_reply(kind, &header, body), Ok(reply));
    Some(())
}

pub(super) fn extended_replies() -> Vec<Vec<u8>> {
    let replies = [
        Reply::Digests(vec![(1, 8), (2, 9)]),
        Reply::Latency { sync: std::time::Duration::from_millis(3), is_padded: false },
        Reply::Batches { batches: vec![BATCH], more: true, copied: 512 },
        Reply::UnknownJournal,
        Reply::Changes(ChangePage {
            chunks: vec![ChangedChunk::new(0, vec![ChangedRange::new(4096, 8192, true)])],
            last_hash: 9,
        }),
    ];
    replies.into_iter().map(|reply| encode_reply(&reply).2.into()).collect()
}

/// Takes the input as a whole file, and as the payload of a frame with a valid checksum.
pub(super) fn journal_segment(input: &[u8]) -> Option<()> {
    decode_segment(input);
    let (generation, records) = decode_segment(&[&encode_frame(input, 1, 2), input].concat())?;
    let mut table = Table::default();
    for (id, op) in records {
        table.apply(id, op, Some(generation));
        table.first_gap(id);
    }
    Some(())
}

pub(super) fn journal_segments() -> Vec<Vec<u8>> {
    vec![encode_records(&records())]
}
