//! The decoders of the on-disk format and of the messages between mounts, for fuzzing.

use crc_fast::crc32_iscsi;
use lockservice::{Grant, SessionId};
use prost::Message as _;
use world::fuzz::{Decoder, resized};

use crate::{
    cache::state::allocation_map::AllocationMap,
    handover::FsState,
    layout::{
        bitmap::Bitmap,
        dirpage::DirPage,
        geometry::{InodeNo, journal_start},
        hash::{HashKey, NameHash},
        inode::{FileType, Inode, InodeBlock, Timestamp},
        journal_header::JournalHeader,
        quota::{LedgerEntry, LedgerPage, Limits, QuotaId, QuotaRecord, Usage},
        receipt::Receipt,
        record::{Change, Lsn, Record},
        restore_evidence::RestoreEvidence,
        restore_record::RestoreRecord,
        superblock::{self, Superblock},
        text::TextPage,
        truncation_list, write_intents,
        xattrs::{self, Xattrs, overflow::Index},
    },
    ops::acl::Acl,
    sharing::{
        message::{
            Body, Request,
            append::Reply,
            loan::{Borrow, LentInode, LentPage},
        },
        state::loans::Want,
    },
    state::State,
};

/// The decoders of this crate.
pub const DECODERS: &[Decoder] = &[
    Decoder { name: "handover", decode: handover, samples: || vec![FsState::sample().encode()] },
    Decoder { name: "superblock", decode: superblock, samples: superblocks },
    Decoder { name: "journal header", decode: journal_header, samples: journal_headers },
    Decoder {
        name: "write intents",
        decode: intents,
        samples: || {
            vec![write_intents::encode(SESSION, &[4096..8192, 1 << 62..1 << 63])[..56].into()]
        },
    },
    Decoder {
        name: "truncation list",
        decode: truncated_files,
        samples: || vec![truncation_list::encode(&[InodeNo(2), InodeNo(90)])[..48].into()],
    },
    Decoder {
        name: "restore record",
        decode: |input| RestoreRecord::decode(input).map(drop),
        samples: || vec![RestoreRecord::new("0123abcd", Some(7)).encode()[..32].into()],
    },
    Decoder {
        name: "restore evidence",
        decode: |input| RestoreEvidence::decode(input).map(drop),
        samples: || {
            let mut page = vec![0; 104];
            RestoreEvidence { note: vec![1; 6], ..Default::default() }.encode_into(&mut page);
            vec![page]
        },
    },
    Decoder {
        name: "quota attribute",
        decode: |input| crate::control::decode_quota(input).map(drop),
        samples: || vec![b"5 4096 none 2 100 true /a b".to_vec()],
    },
    Decoder {
        name: "snapshots attribute",
        decode: |input| crate::SnapshotListing::decode(input).map(drop),
        samples: || vec![b"true\n7 1896134399 monday".to_vec()],
    },
    Decoder {
        name: "undo attribute",
        decode: |input| crate::UndoReply::decode(input).map(drop),
        samples: || vec![b"taken\n7 1896134399 monday".to_vec(), b"refused\nno".to_vec()],
    },
    Decoder { name: "journal record", decode: record, samples: records },
    Decoder { name: "inode", decode: inode, samples: || vec![sample_inode().into()] },
    Decoder { name: "directory page", decode: directory_page, samples: directory_pages },
    Decoder {
        name: "bitmap",
        decode: |input| Bitmap::decode(&resized(input, PAGE)).ok().map(drop),
        samples: || vec![Bitmap::blank().bytes()[..64].into()],
    },
    Decoder { name: "xattr page", decode: xattr_page, samples: xattr_pages },
    Decoder {
        name: "xattr index",
        decode: |input| Index::decode(input).ok()?.find_free(1).map(drop),
        samples: || vec![b"\x01\x20\0\0\x10\0\0a".into()],
    },
    Decoder { name: "quota record", decode: quota_record, samples: quota_records },
    Decoder { name: "quota ledger", decode: quota_ledger, samples: quota_ledgers },
    Decoder { name: "loan request", decode: loan_request, samples: loan_requests },
    Decoder { name: "loan", decode: loan, samples: loans },
    Decoder { name: "append reply", decode: append_reply, samples: append_replies },
    Decoder { name: "ACL", decode: acl, samples: acls },
    Decoder {
        name: "allocation map",
        decode: |input| AllocationMap::decode(input, 1 << 32).map(drop),
        samples: || vec![[0, 3, 8, 9].map(u32::to_le_bytes).concat()],
    },
];

fn handover(input: &[u8]) -> Option<()> {
    let (saved, mut state) = (FsState::decode(input)?, State::new());
    saved.restore(&mut state);
    saved.restore_reclaim(&mut state);
    for file in &saved.0.files {
        state.open_files.remove_mapping(InodeNo(file.ino));
        state.open_files.close(InodeNo(file.ino));
    }
    Some(())
}

const PAGE: usize = blockstore::PAGE as usize;
const SECTOR: usize = blockstore::SECTOR as usize;
const SESSION: SessionId = SessionId(9);
const KEY: HashKey = HashKey([1, 2]);

/// Stores the checksum of `bytes[covered]` at offset `at`.
fn seal(bytes: &mut [u8], covered: std::ops::Range<usize>, at: usize) {
    let crc = crc32_iscsi(&bytes[covered]);
    bytes[at..at + 4].copy_from_slice(&crc.to_le_bytes());
}

fn superblock(input: &[u8]) -> Option<()> {
    let mut page = resized(input, PAGE);
    seal(&mut page, 0..SECTOR - 4, SECTOR - 4);
    superblock::features(&page).ok().map(drop)
}

fn superblocks() -> Vec<Vec<u8>> {
    let format = superblock::FORMAT_WITH_FEATURES;
    let birth = Timestamp::default();
    let superblock = Superblock { format, volume: 1, log_slots: 1, hash_key: KEY, birth };
    vec![superblock.encode()[..SECTOR].into()]
}

fn journal_header(input: &[u8]) -> Option<()> {
    let mut sector = resized(input, SECTOR);
    seal(&mut sector, 8..40, 4);
    JournalHeader::decode(&sector).ok()?.map(drop)
}

fn journal_headers() -> Vec<Vec<u8>> {
    vec![JournalHeader { session: SESSION, ring: 1 << 20, tail: Lsn(0) }.encode().into()]
}

fn record(input: &[u8]) -> Option<()> {
    let length = Record::length_at(input, SESSION, Lsn(0))?;
    let mut bytes = input.get(..length)?.to_vec();
    seal(&mut bytes, 8..length, 4);
    let record = Record::decode(&bytes, SESSION, Lsn(0)).ok()??;
    record.changes.iter().try_for_each(|change| change.apply(&mut [0; SECTOR]).ok())
}

fn records() -> Vec<Vec<u8>> {
    let root = InodeNo::ROOT;
    let inode = sample_inode();
    let change = Change::between(root.address(), root.lock(), Grant(1), &[0; SECTOR], &inode);
    let mut bytes = Vec::new();
    Record { changes: vec![change], inline: Vec::new() }.encode(SESSION, Lsn(0), &mut bytes);
    vec![bytes]
}

fn sample_inode() -> [u8; SECTOR] {
    Inode { links: 1, ..Inode::new(0o100_644, 0, 0) }.encode()
}

fn inode(input: &[u8]) -> Option<()> {
    let inode = InodeBlock::decode(&resized(input, SECTOR)).ok()??;
    assert_eq!(InodeBlock::decode(&inode.encode()), Ok(Some(inode)));
    Some(())
}

fn insert(page: &mut DirPage, name: &[u8]) -> Option<NameHash> {
    page.insert(NameHash::of(name, KEY), name, InodeNo::ROOT, FileType::Directory).ok()
}

fn directory_page(input: &[u8]) -> Option<()> {
    let mut page = DirPage::decode(&resized(input, PAGE)).ok().filter(|page| !page.is_split())?;
    let _ = page.split(0);
    let first =
        page.entries_from(NameHash(0)).next().map(|entry| (entry.hash, entry.name.to_vec()));
    if let Some((hash, name)) = first {
        page.remove(hash, &name);
    }
    insert(&mut page, &[b'n'; 255]);
    assert!(DirPage::decode(page.bytes()).is_ok(), "a change made a valid page invalid");
    Some(())
}

fn directory_pages() -> Vec<Vec<u8>> {
    let mut page = DirPage::blank();
    let sample = |length| {
        insert(&mut page, &vec![b'a'; length]);
        page.bytes().to_vec()
    };
    (240..255).map(sample).step_by(7).collect()
}

fn xattr_page(input: &[u8]) -> Option<()> {
    xattrs::decode(TextPage::decode(&resized(input, PAGE)).ok()?.text()).ok().map(drop)
}

fn xattr_pages() -> Vec<Vec<u8>> {
    let text = xattrs::encode(&Xattrs::from([(b"user.a".into(), b"value".into())]));
    text.into_iter().map(|text| TextPage::of(&text).bytes()[..64].into()).collect()
}

fn quota_record(input: &[u8]) -> Option<()> {
    let record = QuotaRecord::decode(&TextPage::of(input)).ok()??;
    assert_eq!(QuotaRecord::decode(&record.encode()), Ok(Some(record)));
    Some(())
}

fn quota_records() -> Vec<Vec<u8>> {
    let limits = Limits::default();
    let grants = vec![(3, Usage::ONE_INODE)];
    let record = QuotaRecord { root: InodeNo::ROOT, limits, is_complete: true, grants };
    vec![record.encode().text().into()]
}

fn quota_ledger(input: &[u8]) -> Option<()> {
    let page = LedgerPage::decode(&TextPage::of(input)).ok()?;
    assert_eq!(LedgerPage::decode(&page.encode()), Ok(page));
    Some(())
}

fn quota_ledgers() -> Vec<Vec<u8>> {
    let sample = |quota| {
        let mut page = LedgerPage::new(SESSION);
        page.put(quota, LedgerEntry { used: Usage::ONE_INODE, ..LedgerEntry::default() });
        page.encode().text().into()
    };
    QuotaId::new(1).into_iter().map(sample).collect()
}

fn acl(input: &[u8]) -> Option<()> {
    let mut acl = Acl::decode(input).ok()?;
    acl.set_mode(0o750);
    assert_eq!(acl.mode(), 0o750);
    acl.inherit(0o640);
    Some(())
}

/// The version, then entries for the owner, the group and others.
fn acls() -> Vec<Vec<u8>> {
    vec![[2, 0x7_0001, 0, 0x5_0004, 0, 0x4_0020, 0].map(u32::to_le_bytes).concat()]
}

fn loan_request(input: &[u8]) -> Option<()> {
    if let Body::Borrow(borrow) = Request::decode(input).ok()?.body? {
        let want = borrow.want();
        assert_eq!(Borrow::new(InodeNo(borrow.ino), want).want(), want);
    }
    Some(())
}

fn loan_requests() -> Vec<Vec<u8>> {
    let borrow = Borrow::new(InodeNo::ROOT, Want::Data { offset: 1, length: 2 });
    vec![Request { body: Some(Body::Borrow(borrow)) }.encode_to_vec()]
}

fn intents(input: &[u8]) -> Option<()> {
    let mut bytes = resized(input, write_intents::BYTES);
    seal(&mut bytes, 8..write_intents::BYTES, 4);
    write_intents::decode(&bytes, SESSION).map(drop)
}

fn truncated_files(input: &[u8]) -> Option<()> {
    let mut bytes = resized(input, truncation_list::BYTES);
    seal(&mut bytes, 8..truncation_list::BYTES, 4);
    truncation_list::decode(&bytes).map(drop)
}

fn append_reply(input: &[u8]) -> Option<()> {
    let reply = Reply::decode(input).ok()?;
    reply.slot().map(journal_start);
    assert_eq!(Reply::from(reply.outcome()).outcome(), reply.outcome());
    Receipt::decode(input).map_or(Some(()), |it| input.starts_with(&it.encode()).then_some(()))
}

fn append_replies() -> Vec<Vec<u8>> {
    vec![Reply::with_slot(3).encode_to_vec()]
}

fn loan(input: &[u8]) -> Option<()> {
    let (_, loan) = LentInode::decode(input).ok()?.into_loan(SESSION, world::Time::ZERO)?;
    for offset in [0, loan.data.offset, u64::MAX] {
        loan.read(offset, u64::MAX);
    }
    Some(())
}

fn loans() -> Vec<Vec<u8>> {
    let bytes = TextPage::of(b"text").bytes()[..64].to_vec().into();
    let lent = LentInode {
        ino: InodeNo::ROOT.0,
        block: sample_inode().to_vec().into(),
        size: 4,
        pages: vec![LentPage { address: 0, is_text: true, bytes }],
        data: "data".into(),
        ..LentInode::default()
    };
    vec![lent.encode_to_vec()]
}
