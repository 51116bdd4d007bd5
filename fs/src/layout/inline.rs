//! File data stored inline in journal records.
//!
//! A small synced write is stored in the record that describes it, so that one disk write makes
//! both durable. The data is checkpointed later. If newer data is written to the page in the
//! meantime, a later record cancels the inline copy; otherwise replay would restore stale data.

use blockstore::{Offset, PAGE};
use bytes::Bytes;
use lockservice::{Grant, Name};

use super::{
    Damaged,
    bytes::Cursor,
    geometry::{InodeNo, is_data_page},
};

/// The value of the length field that marks a cancel entry.
const CANCEL: u16 = u16::MAX;
/// The size of a cancel entry, which is the shortest entry. Larger than any record padding.
pub(super) const MIN_ENTRY_BYTES: usize = 10;

/// A journal entry for one page of file data. The last entry for a page wins.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Inline {
    /// The page's contents. The rest of the page is zero.
    Bytes {
        /// The address of the page.
        at: Offset,
        /// The lock of the owning inode.
        lock: Name,
        /// The number of the grant of that lock.
        grant: Grant,
        /// At most one page of data.
        bytes: Bytes,
    },
    /// Cancels earlier entries for the page at this address, because the disk has newer data.
    Cancel(Offset),
}

impl Inline {
    /// The address of the page.
    #[must_use]
    pub const fn at(&self) -> Offset {
        match self {
            Self::Bytes { at, .. } | Self::Cancel(at) => *at,
        }
    }

    /// The encoded size in bytes.
    pub(super) fn length(&self) -> usize {
        match self {
            Self::Bytes { bytes, .. } => MIN_ENTRY_BYTES + 16 + bytes.len(),
            Self::Cancel(_) => MIN_ENTRY_BYTES,
        }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.at().0.to_le_bytes());
        match self {
            Self::Bytes { lock, grant, bytes, .. } => {
                out.extend_from_slice(&(bytes.len() as u16).to_le_bytes());
                out.extend_from_slice(&lock.0.to_le_bytes());
                out.extend_from_slice(&grant.0.to_le_bytes());
                out.extend_from_slice(bytes);
            }
            Self::Cancel(_) => out.extend_from_slice(&CANCEL.to_le_bytes()),
        }
    }

    pub(super) fn decode(cursor: &mut Cursor<'_>) -> Result<Self, Damaged> {
        let at = Offset(cursor.u64()?);
        if !is_data_page(at) {
            return Err(Damaged("journal record: inline data outside the data region"));
        }
        let length = cursor.u16()?;
        if length == CANCEL {
            return Ok(Self::Cancel(at));
        }
        let lock = Name(cursor.u64()?);
        let grant = Grant(cursor.u64()?);
        if u64::from(length) > PAGE || InodeNo::of_lock(lock).is_none() {
            return Err(Damaged("journal record: inline data is too long or has no inode lock"));
        }
        let bytes = Bytes::copy_from_slice(cursor.take(length as usize)?);
        Ok(Self::Bytes { at, lock, grant, bytes })
    }
}
