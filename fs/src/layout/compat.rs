//! Deprecated aliases for renamed items of the `layout` module.

pub(super) mod geometry {
    use blockstore::Offset;
    use lockservice::Name;

    use crate::layout::geometry::{
        BITMAP_BITS, EXTENTS_PER_INODE, Extent, ExtentKind, ExtentPosition, INODE_BYTES,
        JOURNAL_SLOT_BYTES, JOURNAL_SLOTS, LOCK_JOURNALS, LOCK_NEW_INODE_SEGMENT,
        LOCK_NEW_SPACE_SEGMENT, MAX_CLASS, MAX_FIRST_CLASS, SegmentNo, extent_class, extent_start,
        journal_lock, journal_start,
    };

    #[doc(hidden)]
    #[deprecated(note = "renamed to `INODE_BYTES`")]
    pub const INODE: u64 = INODE_BYTES;

    #[doc(hidden)]
    #[deprecated(note = "renamed to `BITMAP_BITS`")]
    pub const BITS: u32 = BITMAP_BITS;

    #[doc(hidden)]
    #[deprecated(note = "renamed to `JOURNAL_SLOTS`")]
    pub const LOG_SLOTS: u32 = JOURNAL_SLOTS;

    #[doc(hidden)]
    #[deprecated(note = "renamed to `JOURNAL_SLOT_BYTES`")]
    pub const LOG_SLOT: u64 = JOURNAL_SLOT_BYTES;

    #[doc(hidden)]
    #[deprecated(note = "renamed to `MAX_CLASS`")]
    pub const LAST_CLASS: u8 = MAX_CLASS;

    #[doc(hidden)]
    #[deprecated(note = "renamed to `MAX_FIRST_CLASS`")]
    pub const LAST_FIRST_CLASS: u8 = MAX_FIRST_CLASS;

    #[doc(hidden)]
    #[deprecated(note = "renamed to `EXTENTS_PER_INODE`")]
    pub const RUNS: usize = EXTENTS_PER_INODE;

    #[doc(hidden)]
    #[deprecated(note = "renamed to `LOCK_NEW_INODE_SEGMENT`")]
    pub const LOCK_TAKING_INODES: Name = LOCK_NEW_INODE_SEGMENT;

    #[doc(hidden)]
    #[deprecated(note = "renamed to `LOCK_NEW_SPACE_SEGMENT`")]
    pub const LOCK_TAKING_SPACE: Name = LOCK_NEW_SPACE_SEGMENT;

    #[doc(hidden)]
    #[deprecated(note = "renamed to `LOCK_JOURNALS`")]
    pub const LOCK_LOGS: u8 = LOCK_JOURNALS;

    #[doc(hidden)]
    #[deprecated(note = "renamed to `Extent`")]
    pub type Run = Extent;

    #[doc(hidden)]
    pub use crate::layout::geometry::ExtentKind as Use;

    #[doc(hidden)]
    #[deprecated(note = "renamed to `ExtentPosition`")]
    pub type Place = ExtentPosition;

    #[doc(hidden)]
    #[deprecated(note = "renamed to `journal_lock`")]
    #[must_use]
    pub const fn log_lock(slot: u32) -> Name {
        journal_lock(slot)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `journal_start`")]
    #[must_use]
    pub const fn log_start(slot: u32) -> Offset {
        journal_start(slot)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `extent_class`")]
    #[must_use]
    pub const fn run_class(first: u8, index: usize) -> u8 {
        extent_class(first, index)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `extent_start`")]
    #[must_use]
    pub const fn run_start(first: u8, index: usize) -> u64 {
        extent_start(first, index)
    }

    impl SegmentNo {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `extent_bitmap`")]
        #[must_use]
        pub const fn run_map(self, kind: ExtentKind, class: u8) -> Offset {
            self.extent_bitmap(kind, class)
        }
    }

    impl Extent {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `kind`")]
        #[must_use]
        pub const fn use_(self) -> ExtentKind {
            self.kind()
        }
    }
}

pub(super) mod inode {
    use blockstore::PAGE;

    use crate::layout::geometry::Extent;
    use crate::layout::inode::{Extents, Inode, MAX_SHORT_TARGET, Timestamp};

    #[doc(hidden)]
    #[deprecated(note = "renamed to `MAX_SHORT_TARGET`")]
    pub const SHORT_TARGET: usize = MAX_SHORT_TARGET;

    #[doc(hidden)]
    #[deprecated(note = "renamed to `Timestamp`")]
    pub type Stamp = Timestamp;

    #[doc(hidden)]
    #[deprecated(note = "renamed to `Extents`")]
    pub type Runs = Extents;

    #[doc(hidden)]
    #[deprecated(note = "multiply by `PAGE / 512` instead")]
    #[must_use]
    pub const fn blocks_of_pages(pages: u64) -> u64 {
        pages * (PAGE / 512)
    }

    impl Inode {
        #[doc(hidden)]
        #[deprecated(note = "renamed to `extent`")]
        #[must_use]
        pub fn run(&self, index: usize) -> Option<Extent> {
            self.extent(index)
        }

        #[doc(hidden)]
        #[deprecated(note = "renamed to `extents`")]
        pub fn runs(&self) -> impl Iterator<Item = (usize, Extent)> + '_ {
            self.extents()
        }
    }
}

pub(super) mod text {
    use crate::layout::text::TEXT_CAPACITY;

    #[doc(hidden)]
    #[deprecated(note = "renamed to `TEXT_CAPACITY`")]
    pub const ROOM: usize = TEXT_CAPACITY;
}

pub(super) mod version {
    use crate::layout::Damaged;
    use crate::layout::version::{HEADER_BYTES, Kind, Version, read_header, write_header};

    #[doc(hidden)]
    #[deprecated(note = "renamed to `HEADER_BYTES`")]
    pub const HEAD: usize = HEADER_BYTES;

    #[doc(hidden)]
    #[deprecated(note = "renamed to `read_header`")]
    pub fn head(block: &[u8]) -> Result<Option<(Kind, Version)>, Damaged> {
        read_header(block)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `write_header`")]
    pub fn put_head(block: &mut [u8], kind: Kind, version: Version) {
        write_header(block, kind, version);
    }
}

#[doc(hidden)]
pub mod logheader {
    pub use crate::layout::journal_header::JournalHeader;

    #[doc(hidden)]
    #[deprecated(note = "renamed to `JournalHeader`")]
    pub type LogHeader = JournalHeader;
}
