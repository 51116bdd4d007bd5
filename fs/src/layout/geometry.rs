//! The address map of the virtual disk. The address of every region, segment, inode, bitmap page
//! and extent is computed, as is the extent that holds a given byte of a file. No index is needed.
//!
//! ```text
//! 0          superblock, cache token and cleaning request (one page each)
//! 2^20       truncation lists: one page for each journal slot
//! 2^40       journals: 64 MiB for each of up to 16,384 slots
//! 2^44       per inode segment (8 KiB): inode bitmap page, orphan bitmap page
//! 2^45       per space segment (256 KiB): extent bitmap pages, metadata classes then data classes
//! 2^48       inodes: 512 bytes each, 16 MiB a segment
//! (32+c)<<57 data extents of class c: 2 TiB a segment, slots of 4 KiB << c
//!            (class 0, from 1 TiB into segment s: the allocation maps of inode segment s)
//!            (class 1, likewise: the append receipts of the holder in journal slot s)
//! (64+c)<<57 metadata extents of class c, likewise
//! 127<<57    the record of the last restore (one page)
//! ```
//!
//! The sibling modules define the contents of the blocks. Lock names are defined here because they
//! derive from the same segment and index numbers.

use std::{fmt, num::NonZeroU64, ops::Range};

use blockstore::CHUNK;
use blockstore::{Offset, PAGE};
use lockservice::{Name, Span};

/// Size of an inode block.
pub const INODE_BYTES: u64 = 512;
/// Number of inode segments, and also of space segments.
pub const SEGMENTS: u32 = 1 << 16;
/// Bits in one bitmap page. This limits the inodes of a segment (index 0 is unused) and the extents
/// of a size class in a segment.
pub const BITMAP_BITS: u32 = 32_256;
/// Number of journal slots of a new volume. Each mount that writes needs one.
pub const JOURNAL_SLOTS: u32 = 256;
/// The number of slots to which a volume grows as more mounts write at once.
pub const MAX_JOURNAL_SLOTS: u32 = 1 << 14;
/// Size of a journal slot, including its header page.
pub const JOURNAL_SLOT_BYTES: u64 = 64 << 20;
/// The largest extent size class: 1 TiB.
pub const MAX_CLASS: u8 = 28;
/// The largest size class for the first extent of a file: 1 MiB.
pub const MAX_FIRST_CLASS: u8 = 8;
/// Number of extent pointers in an inode.
pub const EXTENTS_PER_INODE: usize = 44;
/// Maximum file size: 16 TiB.
pub const MAX_SIZE: u64 = 16 << 40;
/// Bytes of address space for the allocation map of one file.
pub(crate) const ALLOCATION_MAP_BYTES: u64 = 2 << 20;

const JOURNALS: u64 = 1 << 40;
const INODE_MAPS: u64 = 1 << 44;
const INODE_MAPS_STRIDE: u64 = 2 * PAGE;
const SPACE_MAPS: u64 = 1 << 45;
const SPACE_MAPS_STRIDE: u64 = 64 * PAGE;
const INODES: u64 = 1 << 48;
const INODES_STRIDE: u64 = 16 << 20;
const REGION_BITS: u32 = 57;
const EXTENT_SEGMENT_BITS: u32 = 41;
/// Past the last extent of class 0, but inside a data region, so that version 4 also replays these
/// pages.
const ALLOCATION_MAPS: u64 = 32 << REGION_BITS | 1 << 40;
/// In a data region for the same reason.
const RECEIPTS: u64 = 33 << REGION_BITS | 1 << 40;

/// Lock kind for volume-wide locks. Index 0 is held while the volume is formatted.
pub const LOCK_VOLUME: u8 = 0;
/// Held shared while a mount takes an unused inode segment. Held exclusively by a scan that needs a
/// stable set of used segments.
pub const LOCK_NEW_INODE_SEGMENT: Name = Name::new(LOCK_VOLUME, 0, 1);
/// Like [`LOCK_NEW_INODE_SEGMENT`], for space segments. The locks are separate because a mount may
/// need a new space segment to write back its inodes.
pub const LOCK_NEW_SPACE_SEGMENT: Name = Name::new(LOCK_VOLUME, 0, 2);
/// Lock kind for inode segments: index 0 covers the bitmaps, and index i covers inode i.
pub const LOCK_INODES: u8 = 1;
/// Lock kind for space segments: index 0 covers the extent bitmaps.
pub const LOCK_SPACE: u8 = 2;
/// Lock kind for journal slots: the segment is 0, and the index is the slot.
pub const LOCK_JOURNALS: u8 = 3;
/// Held shared by each mount while it changes the volume, and exclusively for a snapshot. Read-only
/// sessions cannot take locks of this kind.
pub const LOCK_BARRIER: Name = Name::new(LOCK_JOURNALS, 1, 0);
/// Held by the one client that takes a scheduled snapshot.
pub const LOCK_SCHEDULE: Name = Name::new(LOCK_JOURNALS, 2, 0);
/// Held shared beside [`LOCK_BARRIER`], and revoked just before it. A mount then writes most of its
/// changes back while its writers continue.
pub const LOCK_BEFORE_BARRIER: Name = Name::new(LOCK_JOURNALS, 3, 0);
/// Held exclusively by the publisher for read replicas while the volume is unchanged. A mount
/// requests it with [`LOCK_BARRIER`], and does not wait for it. A mount that loses it releases the
/// barrier when it is next idle.
pub const LOCK_UNCHANGED: Name = Name::new(LOCK_JOURNALS, 4, 0);
/// Held shared by the sessions that the cluster opens for itself, and never exclusively.
pub(crate) const LOCK_INTERNAL: Name = Name::new(LOCK_JOURNALS, 5, 0);
/// The lock of all inodes below `.snapshots`. It is never held, so they cannot be changed.
pub(crate) const LOCK_SNAPSHOT_FILES: Name = Name::new(LOCK_VOLUME, 1, 0);

/// Lock kind for open files. A mount that has an inode open but gives up the inode's lock holds
/// this lock shared. Freeing the inode requires it exclusively.
pub const LOCK_OPENS: u8 = 4;

/// The address of the superblock.
pub const SUPERBLOCK: Offset = Offset(0);
/// The address of the cache token. It is in the superblock's chunk, which every recovery needs anyway.
pub(crate) const CACHE_TOKEN: Offset = Offset(PAGE);
/// The address of the request to clean dirty space segments.
pub(crate) const CLEANING_REQUEST: Offset = Offset(2 * PAGE);
/// The address of the truncation list of the first journal slot.
pub(crate) const TRUNCATION_LISTS: Offset = Offset(1 << 20);
/// The address of the record of the last restore. It is also beyond the end of every raw volume.
pub const RESTORE_RECORD: Offset = Offset(127 << REGION_BITS);
/// The addresses of all inodes.
pub(crate) const INODE_REGION: Range<u64> = INODES..INODES + SEGMENTS as u64 * INODES_STRIDE;
/// The addresses of bitmaps and inodes, and those of metadata extents.
pub const METADATA_ADDRESSES: &[Range<u64>] =
    &[INODE_MAPS..INODE_REGION.end, 64 << REGION_BITS..(65 + MAX_CLASS as u64) << REGION_BITS];

/// An allocation segment, of inodes or of space.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
pub struct SegmentNo(u16);

impl SegmentNo {
    /// Returns `None` if `number` is out of range.
    #[must_use]
    pub fn new(number: u32) -> Option<Self> {
        u16::try_from(number).ok().map(Self)
    }

    /// The segment number.
    #[must_use]
    pub const fn get(self) -> u32 {
        self.0 as u32
    }

    /// The lock of the inode bitmap and the orphan bitmap of this inode segment.
    #[must_use]
    pub const fn inode_map_lock(self) -> Name {
        Name::new(LOCK_INODES, self.get(), 0)
    }

    /// All locks of this inode segment: its bitmaps and its inodes.
    #[must_use]
    pub const fn inode_locks(self) -> Span {
        Span::segment(LOCK_INODES, self.get(), BITMAP_BITS)
    }

    /// The open locks of all inodes in this segment.
    #[must_use]
    pub(crate) const fn open_locks(self) -> Span {
        Span::segment(LOCK_OPENS, self.get(), BITMAP_BITS)
    }

    /// The lock of the extent bitmaps of this space segment.
    #[must_use]
    pub const fn space_lock(self) -> Name {
        Name::new(LOCK_SPACE, self.get(), 0)
    }

    /// The address of this inode segment's allocation bitmap. Bit i stands for inode i.
    #[must_use]
    pub const fn inode_map(self) -> Offset {
        Offset(INODE_MAPS + self.0 as u64 * INODE_MAPS_STRIDE)
    }

    /// The address of this inode segment's orphan bitmap. Bit i is set if inode i is unlinked but
    /// not yet freed.
    #[must_use]
    pub const fn orphan_map(self) -> Offset {
        Offset(self.inode_map().0 + PAGE)
    }

    /// The address of the bitmap for extents of `kind` and `class` in this space segment. Bit i
    /// stands for slot i.
    ///
    /// # Panics
    /// If `class` is out of range.
    #[must_use]
    pub const fn extent_bitmap(self, kind: ExtentKind, class: u8) -> Offset {
        assert!(class <= MAX_CLASS, "size class out of range");
        let page = kind as u64 * 32 + class as u64;
        Offset(SPACE_MAPS + self.0 as u64 * SPACE_MAPS_STRIDE + page * PAGE)
    }

    /// The address of the first extent bitmap page, which also holds the flags of the space
    /// segment.
    #[must_use]
    pub const fn space_head(self) -> Offset {
        self.extent_bitmap(ExtentKind::Metadata, 0)
    }
}

/// The number of an inode; the root directory is 1.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct InodeNo(pub u64);

impl InodeNo {
    /// The root directory.
    pub const ROOT: Self = Self(1);
    /// The bits of a valid number.
    pub(crate) const BITS: u32 = 40;

    /// Inode `index` of `segment`. Returns `None` if `index` is out of range.
    #[must_use]
    pub fn new(segment: SegmentNo, index: u32) -> Option<Self> {
        (index > 0 && index < BITMAP_BITS)
            .then(|| Self((u64::from(segment.get()) << 24) | u64::from(index)))
    }

    /// Whether the number is in range. Check every number that comes from the disk or from a
    /// caller.
    #[must_use]
    pub const fn is_valid(self) -> bool {
        let index = self.0 & 0x00ff_ffff;
        self.0 >> 24 < SEGMENTS as u64 && index > 0 && index < BITMAP_BITS as u64
    }

    /// Whether the number belongs to `.snapshots` or a file in a snapshot.
    #[must_use]
    pub const fn is_in_snapshots(self) -> bool {
        self.0 == Self::SNAPSHOTS.0 || self.split_snapshot().is_some()
    }

    /// The inode's segment.
    #[must_use]
    pub const fn segment(self) -> SegmentNo {
        SegmentNo((self.0 >> 24) as u16)
    }

    /// The inode's index within its segment.
    #[must_use]
    pub const fn index(self) -> u32 {
        (self.0 & 0x00ff_ffff) as u32
    }

    /// The lock that covers the inode's data, attributes and directory entries.
    #[must_use]
    pub const fn lock(self) -> Name {
        if self.is_in_snapshots() {
            return LOCK_SNAPSHOT_FILES;
        }
        Name::new(LOCK_INODES, self.segment().get(), self.index())
    }

    /// The lock that marks the inode as open; see [`LOCK_OPENS`].
    #[must_use]
    pub(crate) const fn open_lock(self) -> Name {
        Name::new(LOCK_OPENS, self.segment().get(), self.index())
    }

    /// The inode that lock `name` covers, if `name` is an inode lock.
    #[must_use]
    pub fn of_lock(name: Name) -> Option<Self> {
        if name.kind() != LOCK_INODES {
            return None;
        }
        Self::new(SegmentNo::new(name.segment())?, name.index())
    }

    /// The address of the inode block.
    #[must_use]
    pub const fn address(self) -> Offset {
        inode_address(self.segment(), self.index())
    }

    /// The address of the file's allocation map.
    pub(crate) const fn allocation_map(self) -> Offset {
        let segment = (self.segment().0 as u64) << EXTENT_SEGMENT_BITS;
        Offset(ALLOCATION_MAPS + segment + self.index() as u64 * ALLOCATION_MAP_BYTES)
    }

    /// The number that a file of a snapshot had in the volume. Other numbers stay as they are.
    #[must_use]
    pub fn without_snapshot(self) -> InodeNo {
        self.split_snapshot().map_or(self, |(_, inner)| inner)
    }
}

/// The address of inode `index` of `segment`. Unlike [`InodeNo::new`], accepts the unused index 0.
#[must_use]
pub const fn inode_address(segment: SegmentNo, index: u32) -> Offset {
    Offset(INODES + segment.0 as u64 * INODES_STRIDE + index as u64 * INODE_BYTES)
}

impl fmt::Debug for InodeNo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "inode {self}")
    }
}

impl fmt::Display for InodeNo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0 >> 24, self.index())
    }
}

/// The lock of journal slot `slot`.
///
/// # Panics
/// If `slot` is out of range.
#[must_use]
pub const fn journal_lock(slot: u32) -> Name {
    assert!(slot < MAX_JOURNAL_SLOTS, "journal slot out of range");
    Name::new(LOCK_JOURNALS, 0, slot)
}

/// The address of journal slot `slot`.
///
/// # Panics
/// If `slot` is out of range.
#[must_use]
pub const fn journal_start(slot: u32) -> Offset {
    assert!(slot < MAX_JOURNAL_SLOTS, "journal slot out of range");
    Offset(JOURNALS + slot as u64 * JOURNAL_SLOT_BYTES)
}

/// The address of the page with the [receipt](super::receipt) between two journal slots.
pub(crate) const fn receipt_address(holder: u32, appender: u32) -> Offset {
    Offset(RECEIPTS + ((holder as u64) << EXTENT_SEGMENT_BITS) + appender as u64 * PAGE)
}

/// Whether `at` is in a journal or among the append receipts. Neither shares a chunk with anything else.
pub(crate) const fn is_session_state(at: Offset) -> bool {
    let is_journal =
        at.0 >= JOURNALS && at.0 - JOURNALS < MAX_JOURNAL_SLOTS as u64 * JOURNAL_SLOT_BYTES;
    let in_segment = at.0 % (1 << EXTENT_SEGMENT_BITS);
    let is_receipt = at.0 >> REGION_BITS == RECEIPTS >> REGION_BITS
        && in_segment >= RECEIPTS % (1 << EXTENT_SEGMENT_BITS);
    is_journal || is_receipt
}

/// What an extent stores.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[repr(u8)]
pub enum ExtentKind {
    /// Directory pages, long symlink targets and extended attributes. The metadata region never
    /// holds file data.
    Metadata = 0,
    /// File data.
    Data = 1,
}

/// The size of an extent of `class`, in bytes.
#[must_use]
pub const fn class_bytes(class: u8) -> u64 {
    PAGE << class
}

/// The number of extents of `class` in a space segment.
#[must_use]
pub const fn class_slots(class: u8) -> u32 {
    let fit = 1u64 << (EXTENT_SEGMENT_BITS - 12 - class as u32);
    if fit < BITMAP_BITS as u64 { fit as u32 } else { BITMAP_BITS }
}

/// The smallest size class that holds `size` bytes in one extent, capped at [`MAX_FIRST_CLASS`].
#[must_use]
pub const fn first_class(size: u64) -> u8 {
    let mut class = 0;
    while class < MAX_FIRST_CLASS && class_bytes(class) < size {
        class += 1;
    }
    class
}

/// A contiguous range of the virtual disk that belongs to one inode. Inodes and journal records
/// store it as a 64-bit number, in which zero means no extent.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Extent(NonZeroU64);

impl Extent {
    const VALID: u64 = 1 << 63;

    /// The extent in `slot` of `class`. Returns `None` if the class or the slot is out of range.
    #[must_use]
    pub fn new(kind: ExtentKind, class: u8, segment: SegmentNo, slot: u32) -> Option<Self> {
        if class > MAX_CLASS || slot >= class_slots(class) {
            return None;
        }
        let number = Self::VALID
            | (kind as u64) << 56
            | u64::from(class) << 48
            | u64::from(segment.get()) << 24
            | u64::from(slot);
        NonZeroU64::new(number).map(Self)
    }

    /// Decodes the on-disk form. Returns `None` if `number` is not a valid extent.
    #[must_use]
    pub fn from_number(number: u64) -> Option<Self> {
        let kind = if number >> 56 & 1 == 0 { ExtentKind::Metadata } else { ExtentKind::Data };
        let segment = SegmentNo::new((number >> 24 & 0x00ff_ffff) as u32)?;
        let extent =
            Self::new(kind, (number >> 48 & 0xff) as u8, segment, (number & 0x00ff_ffff) as u32)?;
        (extent.number() == number).then_some(extent)
    }

    /// The on-disk form.
    #[must_use]
    pub const fn number(self) -> u64 {
        self.0.get()
    }

    /// Whether the extent stores data or metadata.
    #[must_use]
    pub const fn kind(self) -> ExtentKind {
        if self.0.get() >> 56 & 1 == 0 { ExtentKind::Metadata } else { ExtentKind::Data }
    }

    /// The size class: the extent is `4 KiB << class` long.
    #[must_use]
    pub const fn class(self) -> u8 {
        (self.0.get() >> 48 & 0xff) as u8
    }

    /// The space segment that contains the extent.
    #[must_use]
    pub const fn segment(self) -> SegmentNo {
        SegmentNo((self.0.get() >> 24 & 0xffff) as u16)
    }

    /// The extent's index in the bitmap of its class.
    #[must_use]
    pub const fn slot(self) -> u32 {
        (self.0.get() & 0x00ff_ffff) as u32
    }

    /// The size in bytes.
    #[must_use]
    pub const fn bytes(self) -> u64 {
        class_bytes(self.class())
    }

    /// The start address.
    #[must_use]
    pub const fn address(self) -> Offset {
        let region = match self.kind() {
            ExtentKind::Data => 32,
            ExtentKind::Metadata => 64,
        } + self.class() as u64;
        Offset(
            (region << REGION_BITS)
                | ((self.segment().0 as u64) << EXTENT_SEGMENT_BITS)
                | (self.slot() as u64 * self.bytes()),
        )
    }

    /// The address of the bitmap page that tracks the extent.
    #[must_use]
    pub const fn map(self) -> Offset {
        self.segment().extent_bitmap(self.kind(), self.class())
    }
}

impl fmt::Debug for Extent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.kind() == ExtentKind::Data { "data" } else { "metadata" };
        write!(f, "{kind} extent {}.{}.{}", self.class(), self.segment().get(), self.slot())
    }
}

/// The position of a file offset within the inode's extents.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ExtentPosition {
    /// Index into the inode's extents.
    pub index: usize,
    /// Byte offset within that extent.
    pub at: u64,
}

/// The size class of extent `index` of a file whose first extent has class `first`.
#[must_use]
pub const fn extent_class(first: u8, index: usize) -> u8 {
    let class = first as usize + index;
    if class < MAX_CLASS as usize { class as u8 } else { MAX_CLASS }
}

/// The file offset at which extent `index` starts, if the first extent has class `first`.
#[must_use]
pub const fn extent_start(first: u8, index: usize) -> u64 {
    let doubling = (MAX_CLASS - first) as usize + 1;
    if index <= doubling {
        class_bytes(first) * ((1 << index) - 1)
    } else {
        class_bytes(first) * ((1 << doubling) - 1)
            + (index - doubling) as u64 * class_bytes(MAX_CLASS)
    }
}

/// Maps `offset` to an extent of a file whose first extent has class `first`. Returns `None` past
/// the maximum file size.
#[must_use]
pub const fn locate(first: u8, offset: u64) -> Option<ExtentPosition> {
    if offset >= MAX_SIZE || first > MAX_FIRST_CLASS {
        return None;
    }
    let doubling = (MAX_CLASS - first) as usize + 1;
    let doubling_end = extent_start(first, doubling);
    let index = if offset < doubling_end {
        (offset / class_bytes(first) + 1).ilog2() as usize
    } else {
        doubling + ((offset - doubling_end) / class_bytes(MAX_CLASS)) as usize
    };
    Some(ExtentPosition { index, at: offset - extent_start(first, index) })
}

/// Whether `at` is the start of a page in a data region.
#[must_use]
pub const fn is_data_page(at: Offset) -> bool {
    let region = at.0 >> REGION_BITS;
    region >= 32 && region <= 32 + MAX_CLASS as u64 && at.0.is_multiple_of(PAGE)
}

/// Whether `at` is the start of a page of a file. The allocation maps are in a data region too.
pub(crate) const fn is_file_data(at: Offset) -> bool {
    let is_map = at.0 >> REGION_BITS == ALLOCATION_MAPS >> REGION_BITS
        && at.0 % (1 << EXTENT_SEGMENT_BITS) >= ALLOCATION_MAPS % (1 << EXTENT_SEGMENT_BITS);
    is_data_page(at) && !is_map
}

/// A metadata block, identified by its address.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Block {
    /// The inode bitmap of a segment.
    InodeMap(SegmentNo),
    /// The orphan bitmap of a segment.
    OrphanMap(SegmentNo),
    /// The extent bitmap for one kind and size class of a space segment.
    RunMap(SegmentNo, ExtentKind, u8),
    /// An inode.
    Inode(InodeNo),
    /// A page of a metadata extent, with its index in the extent.
    Page(Extent, u64),
}

impl Block {
    /// The metadata block that starts at `at`, if any.
    #[must_use]
    pub fn at(at: Offset) -> Option<Self> {
        let region = at.0 >> REGION_BITS;
        if region >= 64 {
            let class = (region - 64) as u8;
            let inside = at.0 & ((1 << REGION_BITS) - 1);
            let segment = SegmentNo::new((inside >> EXTENT_SEGMENT_BITS) as u32)?;
            let inside = inside & ((1 << EXTENT_SEGMENT_BITS) - 1);
            if class > MAX_CLASS {
                return None;
            }
            let slot = u32::try_from(inside / class_bytes(class)).ok()?;
            let extent = Extent::new(ExtentKind::Metadata, class, segment, slot)?;
            let within = inside % class_bytes(class);
            return (within.is_multiple_of(PAGE)).then_some(Self::Page(extent, within / PAGE));
        }
        if let Some(inside) = within(at, INODES, INODES_STRIDE) {
            let segment = SegmentNo::new((inside / INODES_STRIDE) as u32)?;
            let no = InodeNo::new(segment, (inside % INODES_STRIDE / INODE_BYTES) as u32)?;
            return (no.address() == at).then_some(Self::Inode(no));
        }
        if !at.0.is_multiple_of(PAGE) {
            return None;
        }
        if let Some(inside) = within(at, SPACE_MAPS, SPACE_MAPS_STRIDE) {
            let segment = SegmentNo::new((inside / SPACE_MAPS_STRIDE) as u32)?;
            let page = inside % SPACE_MAPS_STRIDE / PAGE;
            let kind = if page < 32 { ExtentKind::Metadata } else { ExtentKind::Data };
            let class = (page % 32) as u8;
            return (class <= MAX_CLASS).then_some(Self::RunMap(segment, kind, class));
        }
        let inside = within(at, INODE_MAPS, INODE_MAPS_STRIDE)?;
        let segment = SegmentNo::new((inside / INODE_MAPS_STRIDE) as u32)?;
        let orphans = inside % INODE_MAPS_STRIDE != 0;
        Some(if orphans { Self::OrphanMap(segment) } else { Self::InodeMap(segment) })
    }

    /// The size of the block in bytes.
    #[must_use]
    pub const fn bytes(self) -> usize {
        if let Self::Inode(_) = self { INODE_BYTES as usize } else { PAGE as usize }
    }

    /// The lock that protects the block. `None` for a page of an extent: the address does not
    /// identify the owning inode.
    #[must_use]
    pub const fn lock(self) -> Option<Name> {
        match self {
            Self::InodeMap(segment) | Self::OrphanMap(segment) => Some(segment.inode_map_lock()),
            Self::RunMap(segment, _, _) => Some(segment.space_lock()),
            Self::Inode(no) => Some(no.lock()),
            Self::Page(..) => None,
        }
    }
}

/// The offset of `at` within the region that begins at `start` and has `stride` bytes per segment.
fn within(at: Offset, start: u64, stride: u64) -> Option<u64> {
    let inside = at.0.checked_sub(start)?;
    (inside < stride * u64::from(SEGMENTS)).then_some(inside)
}

#[cfg(test)]
mod tests;

/// Whether the chunk with this number holds anything but the contents of files.
#[must_use]
pub const fn is_metadata_chunk(chunk: u64) -> bool {
    !is_file_data(Offset(chunk.wrapping_mul(CHUNK)))
}
