//! The overflow extent: extended attributes that do not fit in an inode's first xattr page.
//!
//! The extent is sparse and consists of text pages. The first [`INDEX_PAGES`] hold the index, a
//! byte stream that ends with the first page that is not full. A short value is part of its index
//! entry; a longer one has consecutive pages of its own, so a lookup reads no other long value.

use std::{collections::BTreeMap, ops::Range};

use blockstore::{Offset, PAGE};

use crate::layout::{Damaged, bytes::Cursor, geometry::Extent, text::TEXT_CAPACITY};

/// The size class of the extent: 2 MiB.
pub const CLASS: u8 = 9;
/// Pages at the start of the extent that are reserved for the index.
pub const INDEX_PAGES: u16 = 32;
/// The longest value that is stored in its index entry.
pub const MAX_INLINE: usize = 256;
/// The longest value: Linux's `XATTR_SIZE_MAX`.
pub const MAX_VALUE: usize = 64 << 10;

const PAGES: u16 = 1 << CLASS;
const INVALID: Damaged = Damaged("xattr index");

/// The address of page `page` of the overflow extent `extent`.
#[must_use]
pub const fn page_address(extent: Extent, page: u16) -> Offset {
    Offset(extent.address().0 + page as u64 * PAGE)
}

/// Where the value of an attribute is stored.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Value {
    /// In the index entry.
    Inline(Vec<u8>),
    /// In pages of the extent.
    Pages {
        /// The first page.
        first: u16,
        /// Bytes of the value.
        length: u32,
    },
}

impl Value {
    /// The pages that the value occupies; empty for an inline value.
    #[must_use]
    pub fn pages(&self) -> Range<u16> {
        match self {
            Self::Inline(_) => 0..0,
            Self::Pages { first, length } => {
                *first..first.saturating_add((*length as usize).div_ceil(TEXT_CAPACITY) as u16)
            }
        }
    }
}

/// The attributes of an overflow extent, by name.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Index(pub BTreeMap<Vec<u8>, Value>);

impl Index {
    /// Decodes the concatenated text of the index pages.
    ///
    /// # Errors
    /// If an entry is cut off or invalid, or two values overlap.
    pub fn decode(bytes: &[u8]) -> Result<Self, Damaged> {
        let mut cursor = Cursor::new(bytes, INVALID.0);
        let mut index = Self::default();
        while !cursor.rest().is_empty() {
            let name_length = cursor.u8()?;
            let first = cursor.u16()?;
            let length = cursor.u32()?;
            let name = cursor.take(name_length.into())?.to_vec();
            if name.is_empty() || length as usize > MAX_VALUE {
                return Err(INVALID);
            }
            let value = match first {
                0 => Value::Inline(cursor.take(length as usize)?.to_vec()),
                _ if length == 0 => return Err(INVALID),
                _ => Value::Pages { first, length },
            };
            if index.0.insert(name, value).is_some() {
                return Err(INVALID);
            }
        }
        let mut end = INDEX_PAGES;
        for pages in index.used_pages() {
            if pages.start < end || pages.end > PAGES {
                return Err(Damaged("xattr index: a value overlaps another or is out of range"));
            }
            end = pages.end;
        }
        Ok(index)
    }

    /// The text of each index page; `None` if the index is too large.
    #[must_use]
    pub fn encode(&self) -> Option<Vec<Vec<u8>>> {
        let mut bytes = Vec::new();
        for (name, value) in &self.0 {
            let (first, length, inline) = match value {
                Value::Inline(value) => (0, u32::try_from(value.len()).ok()?, value.as_slice()),
                Value::Pages { first, length } => (*first, *length, &[][..]),
            };
            bytes.push(u8::try_from(name.len()).ok()?);
            bytes.extend_from_slice(&first.to_le_bytes());
            bytes.extend_from_slice(&length.to_le_bytes());
            bytes.extend_from_slice(name);
            bytes.extend_from_slice(inline);
        }
        let mut pages: Vec<Vec<u8>> = bytes.chunks(TEXT_CAPACITY).map(<[u8]>::to_vec).collect();
        if bytes.len().is_multiple_of(TEXT_CAPACITY) {
            pages.push(Vec::new());
        }
        (pages.len() <= INDEX_PAGES.into()).then_some(pages)
    }

    /// The first of `count` consecutive free pages.
    #[must_use]
    pub(crate) fn find_free(&self, count: u16) -> Option<u16> {
        let mut start = INDEX_PAGES;
        for pages in self.used_pages() {
            if pages.start.saturating_sub(start) >= count {
                break;
            }
            start = pages.end;
        }
        (PAGES.saturating_sub(start) >= count).then_some(start)
    }

    fn used_pages(&self) -> Vec<Range<u16>> {
        let stored = self.0.values().filter(|value| matches!(value, Value::Pages { .. }));
        let mut used: Vec<Range<u16>> = stored.map(Value::pages).collect();
        used.sort_unstable_by_key(|pages| pages.start);
        used
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn index(values: &[(u16, u32)]) -> Index {
        let entry = |(i, &(first, length))| (vec![b'a' + i as u8], Value::Pages { first, length });
        Index(values.iter().enumerate().map(entry).collect())
    }

    #[test]
    fn invalid_value_pages_are_damage() {
        let decode = |values| Index::decode(&index(values).encode().unwrap().concat());
        assert!(decode(&[(32, 5000), (34, 300), (511, 300)]).is_ok());
        for bad in [&[(32, 5000), (33, 300)][..], &[(31, 300)], &[(511, 5000)], &[(u16::MAX, 300)]]
        {
            assert!(decode(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn the_first_gap_that_fits_is_used() {
        let index = index(&[(34, 300), (40, 300)]);
        let found = [2, 3, 6, 471, 472].map(|count| index.find_free(count));
        assert_eq!(found, [Some(32), Some(35), Some(41), Some(41), None]);
    }

    #[test]
    fn full_index_page_gets_a_terminator() {
        let index = Index([(b"n".to_vec(), Value::Inline(vec![1; TEXT_CAPACITY - 8]))].into());
        let pages = index.encode().unwrap();
        assert_eq!(pages.iter().map(Vec::len).collect::<Vec<_>>(), [TEXT_CAPACITY, 0]);
        assert_eq!(Index::decode(&pages.concat()), Ok(index));
    }

    proptest! {
        #[test]
        fn a_corrupt_index_never_panics(at in 0..24_usize, byte: u8) {
            let mut bytes = index(&[(32, 5000), (34, 300), (500, 300)]).encode().unwrap().concat();
            bytes[at] = byte;
            if let Ok(index) = Index::decode(&bytes) {
                prop_assert!(index.0.values().all(|value| value.pages().end <= PAGES));
            }
        }
    }
}
