//! The data of a write, copied into pages before the mount's mutex is taken.

use std::ops::Range;

use blockstore::PAGE;
use bytes::Bytes;

const PAGE_BYTES: usize = PAGE as usize;

/// The bytes of one write.
pub(crate) struct WriteData {
    bytes: Bytes,
    /// The position in `bytes` of the first of `pages`.
    first: usize,
    /// A copy of each whole page. A slice of a long write would keep its whole buffer alive, but be
    /// accounted as one page.
    pages: Vec<Bytes>,
}

impl WriteData {
    /// Prepares `bytes` for a write at `offset`. A write at another offset is correct, but may have
    /// to copy the pages again.
    pub(crate) fn new(bytes: Bytes, offset: u64) -> Self {
        let first = (offset.wrapping_neg() % PAGE) as usize;
        let aligned = bytes.get(first..).filter(|_| bytes.len() > PAGE_BYTES).unwrap_or_default();
        let pages = aligned.chunks_exact(PAGE_BYTES).map(Bytes::copy_from_slice).collect();
        Self { bytes, first, pages }
    }

    pub(crate) fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// The part `range` of the bytes, in an allocation of its own.
    pub(crate) fn page(&self, range: Range<usize>) -> Bytes {
        if range.len() == self.bytes.len() {
            return self.bytes.clone();
        }
        let is_prepared = range.len() == PAGE_BYTES && range.start % PAGE_BYTES == self.first;
        let prepared = self.pages.get(range.start / PAGE_BYTES).filter(|_| is_prepared);
        prepared.cloned().unwrap_or_else(|| Bytes::copy_from_slice(&self.bytes[range]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unexpected_pages_are_copied_again() {
        let bytes: Bytes = (0..5000_u32).flat_map(u32::to_le_bytes).collect();
        let data = WriteData::new(bytes.clone(), 3 * PAGE - 100);
        for (range, is_prepared) in
            [(100..4196, true), (4196..8292, true), (0..4096, false), (16_484..20_000, false)]
        {
            let page = data.page(range.clone());
            assert_eq!(page, bytes[range]);
            assert_eq!(data.pages.iter().any(|it| it.as_ptr() == page.as_ptr()), is_prepared);
        }
    }
}
