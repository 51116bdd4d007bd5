//! Directory quotas on the disk: the index, one record per quota, and one ledger per journal slot.
//! See `docs/internals/write-path.md#quotas`.
//!
//! All of them are pages of one reserved metadata extent, so a program that does not know quotas
//! can still replay a journal that changes them.

use std::{
    collections::BTreeMap,
    iter::Sum,
    ops::{Add, Sub},
};

use blockstore::{Offset, PAGE};
use lockservice::{Name, SessionId, Span};

use super::geometry::{Block, is_data_page};
use super::{
    Damaged,
    bytes::Cursor,
    geometry::{Extent, ExtentKind, InodeNo, JOURNAL_SLOTS, MAX_CLASS, SEGMENTS, SegmentNo},
    inode::{FileType, Inode},
    text::TextPage,
};
use blockstore::CHUNK;

/// Lock kind for quotas: the segment is the quota's number, and segment 0 covers the index.
pub const LOCK_QUOTAS: u8 = 6;
/// The lock of the index.
pub(crate) const INDEX_LOCK: Name = Name::new(LOCK_QUOTAS, 0, 0);
/// The space segment that holds the quota pages. No mount allocates from this segment.
pub(crate) const RESERVED_SEGMENT: u32 = SEGMENTS - 1;
/// The number of pages in the ledger of one journal slot.
pub(crate) const LEDGER_PAGES: u32 = 48;
/// The most grants in a record.
pub(crate) const MAX_GRANTS: usize = 128;
const ENTRIES_PER_PAGE: u32 = 84;
/// Quota numbers are below this. Number 0 is unused.
pub(crate) const ID_LIMIT: u32 = LEDGER_PAGES * ENTRIES_PER_PAGE;
/// The position of the first ledger page in the reserved extent.
const FIRST_LEDGER_PAGE: u32 = 4096;
/// The stored form of an absent limit.
const NO_LIMIT: u64 = u64::MAX;

fn page_address(page: u32) -> Offset {
    let segment = SegmentNo::new(RESERVED_SEGMENT);
    let extent = segment.and_then(|it| Extent::new(ExtentKind::Metadata, MAX_CLASS, it, 1));
    Offset(extent.expect("the extent is in range").address().0 + u64::from(page) * PAGE)
}

/// The address of the index, a bitmap in which bit n is set if quota n has a record.
pub(crate) fn index_address() -> Offset {
    page_address(0)
}

/// The address of a ledger page. The same page of [`JOURNAL_SLOTS`] slots is contiguous, for one
/// read.
pub(crate) fn ledger_address(page: u32, slot: u32) -> Offset {
    let run = slot / JOURNAL_SLOTS * LEDGER_PAGES + page;
    page_address(FIRST_LEDGER_PAGE + run * JOURNAL_SLOTS + slot % JOURNAL_SLOTS)
}

/// The number of a quota, as stored in [`Inode::quota`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct QuotaId(u16);

impl QuotaId {
    /// Returns `None` for 0 and for numbers that are out of range.
    pub(crate) const fn new(number: u32) -> Option<Self> {
        if number > 0 && number < ID_LIMIT { Some(Self(number as u16)) } else { None }
    }

    pub(crate) const fn get(self) -> u32 {
        self.0 as u32
    }

    /// The lock of the record. A mount raises its usage only while it holds this lock.
    pub(crate) const fn lock(self) -> Name {
        Name::new(LOCK_QUOTAS, self.get(), 0)
    }

    /// The address of the record.
    pub(crate) fn address(self) -> Offset {
        page_address(self.get())
    }

    /// The page of each ledger that has this quota's entry.
    pub(crate) const fn ledger_page(self) -> u32 {
        self.get() / ENTRIES_PER_PAGE
    }

    /// The quotas whose entries are in ledger page `page`.
    pub(crate) fn in_ledger_page(page: u32) -> impl Iterator<Item = Self> {
        (page * ENTRIES_PER_PAGE..(page + 1) * ENTRIES_PER_PAGE).filter_map(Self::new)
    }

    const fn ledger_index(self) -> usize {
        (self.get() % ENTRIES_PER_PAGE) as usize
    }
}

/// Whether `span` contains a lock of a quota.
pub(crate) fn has_quota_locks(span: Span) -> bool {
    span.start().kind() <= LOCK_QUOTAS && span.end() > INDEX_LOCK
}

/// Bytes and inodes. Signed, because a mount may free what another mount has charged. The sizes of
/// sparse files can add up to more than 64 bits.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Usage {
    pub bytes: i128,
    pub inodes: i64,
}

impl Usage {
    pub(crate) const ZERO: Self = Self { bytes: 0, inodes: 0 };
    pub(crate) const ONE_INODE: Self = Self { bytes: 0, inodes: 1 };

    pub(crate) const fn of_bytes(bytes: u64) -> Self {
        Self { bytes: bytes as i128, inodes: 0 }
    }

    fn encode(self, out: &mut Vec<u8>) {
        out.extend(self.bytes.to_le_bytes());
        out.extend(self.inodes.to_le_bytes());
    }

    fn decode(cursor: &mut Cursor<'_>) -> Result<Self, Damaged> {
        let low = cursor.u64()?;
        let high = cursor.u64()?.cast_signed();
        let bytes = i128::from(high) << 64 | i128::from(low);
        Ok(Self { bytes, inodes: cursor.u64()?.cast_signed() })
    }
}

// The arithmetic saturates because the operands may come from a damaged page.
impl Add for Usage {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_add(other.bytes),
            inodes: self.inodes.saturating_add(other.inodes),
        }
    }
}

impl Sub for Usage {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_sub(other.bytes),
            inodes: self.inodes.saturating_sub(other.inodes),
        }
    }
}

impl Sum for Usage {
    fn sum<I: Iterator<Item = Self>>(iter: I) -> Self {
        iter.fold(Self::ZERO, Add::add)
    }
}

/// What one inode adds to the usage of its quota.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Charge {
    pub quota: QuotaId,
    bytes: u64,
}

impl Charge {
    /// The charge for `inode` if its size is `size`. Only regular files are charged bytes.
    pub(crate) fn of(inode: &Inode, size: u64) -> Option<Self> {
        let quota = QuotaId::new(inode.quota)?;
        Some(Self { quota, bytes: if inode.file_type()? == FileType::Regular { size } else { 0 } })
    }

    pub(crate) fn usage(self) -> Usage {
        Usage::of_bytes(self.bytes) + Usage::ONE_INODE
    }
}

/// The limits of a quota. `None` means unlimited.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Limits {
    /// The sum of the sizes of the regular files.
    pub bytes: Option<u64>,
    /// The number of inodes of all kinds, including the quota's directory.
    pub inodes: Option<u64>,
}

/// The definition of a quota.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct QuotaRecord {
    /// The directory at the top of the tree.
    pub root: InodeNo,
    pub limits: Limits,
    /// The whole tree is charged to the quota. The limits apply only from then on.
    pub is_complete: bool,
    /// For each listed journal slot, the usage up to which its ledger may grow.
    pub grants: Vec<(u32, Usage)>,
}

impl QuotaRecord {
    pub(crate) fn encode(&self) -> TextPage {
        let mut text = vec![u8::from(self.is_complete)];
        let Limits { bytes, inodes } = self.limits;
        for number in [self.root.0, bytes.unwrap_or(NO_LIMIT), inodes.unwrap_or(NO_LIMIT)] {
            text.extend(number.to_le_bytes());
        }
        for (slot, ceiling) in &self.grants {
            text.extend((*slot as u16).to_le_bytes());
            ceiling.encode(&mut text);
        }
        TextPage::of(&text)
    }

    /// Returns `None` for an empty page: the quota was removed or never existed.
    pub(crate) fn decode(page: &TextPage) -> Result<Option<Self>, Damaged> {
        if page.text().is_empty() {
            return Ok(None);
        }
        let mut cursor = Cursor::new(page.text(), "quota record: truncated");
        let state = cursor.u8()?;
        let root = InodeNo(cursor.u64()?);
        if state > 1 || !root.is_valid() {
            return Err(Damaged("quota record: invalid state or directory"));
        }
        let limit = |number| (number != NO_LIMIT).then_some(number);
        let limits = Limits { bytes: limit(cursor.u64()?), inodes: limit(cursor.u64()?) };
        let mut grants = Vec::new();
        while !cursor.rest().is_empty() {
            grants.push((u32::from(cursor.u16()?), Usage::decode(&mut cursor)?));
        }
        Ok(Some(Self { root, limits, is_complete: state == 1, grants }))
    }
}

/// What the mounts of one journal slot have added to one quota.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct LedgerEntry {
    /// The change of the usage by journaled inodes.
    pub used: Usage,
    /// Growth of files that is only in the mount's cache. Void once the session has ended.
    pub unwritten_bytes: u64,
    /// The usage of the deleted files that the mount is about to free. Void likewise.
    pub deleted: Usage,
}

/// The usage of one quota over all ledgers.
#[derive(Clone, Default, Debug)]
pub(crate) struct UsageBySlot(BTreeMap<u32, LedgerEntry>);

impl UsageBySlot {
    pub(crate) fn insert(&mut self, slot: u32, entry: LedgerEntry) {
        self.0.insert(slot, entry);
    }

    /// The usage in the ledger of `slot`, including unwritten data.
    pub(crate) fn get(&self, slot: u32) -> Usage {
        self.0.get(&slot).map_or(Usage::ZERO, |it| it.used + Usage::of_bytes(it.unwritten_bytes))
    }

    pub(crate) fn total(&self) -> Usage {
        self.0.keys().map(|slot| self.get(*slot)).sum()
    }

    /// The total once the deleted files are freed.
    pub(crate) fn total_without_deleted(&self) -> Usage {
        self.total() - self.0.values().map(|entry| entry.deleted).sum()
    }
}

/// One page of a ledger.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct LedgerPage {
    /// The session that wrote the page.
    pub session: SessionId,
    entries: Vec<LedgerEntry>,
}

impl LedgerPage {
    pub(crate) const fn new(session: SessionId) -> Self {
        Self { session, entries: Vec::new() }
    }

    /// Whether no session has written the page.
    pub(crate) const fn is_blank(&self) -> bool {
        self.session.0 == 0
    }

    /// The entry of `quota`, which must belong to this page.
    pub(crate) fn get(&self, quota: QuotaId) -> LedgerEntry {
        self.entries.get(quota.ledger_index()).copied().unwrap_or_default()
    }

    pub(crate) fn put(&mut self, quota: QuotaId, entry: LedgerEntry) {
        let index = quota.ledger_index();
        self.entries.resize(self.entries.len().max(index + 1), LedgerEntry::default());
        self.entries[index] = entry;
    }

    pub(crate) fn encode(&self) -> TextPage {
        let mut text = self.session.0.to_le_bytes().to_vec();
        for entry in &self.entries {
            entry.used.encode(&mut text);
            text.extend(entry.unwritten_bytes.to_le_bytes());
            text.extend(u64::try_from(entry.deleted.bytes).unwrap_or(u64::MAX).to_le_bytes());
            text.extend(entry.deleted.inodes.to_le_bytes());
        }
        TextPage::of(&text)
    }

    pub(crate) fn decode(page: &TextPage) -> Result<Self, Damaged> {
        if page.text().is_empty() {
            return Ok(Self::new(SessionId(0)));
        }
        let mut cursor = Cursor::new(page.text(), "quota ledger: truncated");
        let mut ledger = Self::new(SessionId(cursor.u64()?));
        while !cursor.rest().is_empty() {
            let used = Usage::decode(&mut cursor)?;
            let unwritten_bytes = cursor.u64()?;
            let deleted =
                Usage { bytes: cursor.u64()?.into(), inodes: cursor.u64()?.cast_signed() };
            ledger.entries.push(LedgerEntry { used, unwritten_bytes, deleted });
        }
        Ok(ledger)
    }
}

/// Whether all that the chunk with this number can hold belongs to files: their contents, entries and
/// attributes. A page there that no file has is free.
#[must_use]
pub fn belongs_to_files(chunk: u64) -> bool {
    let start = Offset(chunk.wrapping_mul(CHUNK));
    match Block::at(start) {
        Some(Block::Page(extent, _)) => extent.segment().get() != RESERVED_SEGMENT,
        _ => is_data_page(start),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::geometry::Block;

    const EXTREME: Usage = Usage { bytes: -(1 << 70) - 5, inodes: -3 };

    #[test]
    fn largest_record_round_trips() {
        let record = QuotaRecord {
            root: InodeNo::ROOT,
            limits: Limits { bytes: Some(0), inodes: None },
            is_complete: true,
            grants: vec![(JOURNAL_SLOTS - 1, EXTREME); MAX_GRANTS],
        };
        assert_eq!(QuotaRecord::decode(&record.encode()), Ok(Some(record)));
    }

    #[test]
    fn last_ledger_entry_round_trips_in_a_replayable_page() {
        let last = QuotaId::new(ID_LIMIT - 1).unwrap();
        let entry = LedgerEntry {
            used: EXTREME,
            unwritten_bytes: 9,
            deleted: Usage { bytes: 7, inodes: 2 },
        };
        let mut page = LedgerPage::new(SessionId(4));
        page.put(last, entry);
        assert_eq!(LedgerPage::decode(&page.encode()).unwrap().get(last), entry);
        assert!(last.address() < ledger_address(0, 0));
        let at = ledger_address(last.ledger_page(), JOURNAL_SLOTS - 1);
        assert!(matches!(Block::at(at), Some(Block::Page(..))));
    }
}
