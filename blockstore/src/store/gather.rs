//! Assembles the pages of a read in the buffer that becomes the reply.

use std::ops::Range;

use bytes::Bytes;
use world::{buffer::Buffer, buffer::at_least};

use super::{
    ReadResult,
    overlay::{Key, PAGE_BYTES, PAGES, apply_sectors},
};
use crate::{
    disk::PAGE,
    ids::{BlockId, Volume},
    protocol::message::{BlockContent, checksum},
};

/// The pages of a read. Pages that are never filled read as zeros.
pub(crate) struct Gather {
    volume: Volume,
    offset: u64,
    length: usize,
    /// Whole pages; empty until the first one is filled. A page without a checksum in `sums` holds
    /// arbitrary bytes.
    body: Buffer,
    /// The checksum of each filled page.
    sums: Vec<Option<u32>>,
}

/// The address of one page of a read.
#[derive(Clone, Copy)]
pub(crate) struct PageAddress {
    pub(crate) key: Key,
    /// The page's number within its block.
    pub(crate) page: usize,
    /// The page's number within the read.
    pub(crate) index: usize,
}

impl PageAddress {
    /// The address of a later `page` of the same block.
    pub(crate) const fn at(self, page: usize) -> Self {
        Self { key: self.key, page, index: self.index + page - self.page }
    }

    /// The page's byte offset in the volume.
    pub(crate) fn offset(&self) -> u64 {
        self.key.id.start() + self.page as u64 * PAGE
    }
}

impl Gather {
    pub(crate) fn new(volume: Volume, offset: u64, length: u32) -> Self {
        let length = usize::try_from(length).expect("a length fits");
        let within = usize::try_from(offset % PAGE).expect("less than a page");
        let count = (within + length).div_ceil(PAGE_BYTES);
        Self { volume, offset, length, body: Buffer::default(), sums: vec![None; count] }
    }

    /// The first page that the read has in each block, and the page of that block before which it ends.
    pub(crate) fn blocks(&self) -> impl Iterator<Item = (PageAddress, usize)> + use<> {
        let (volume, first, count) = (self.volume, self.offset / PAGE, self.sums.len());
        let block_at = move |index: usize| {
            let number = first + index as u64;
            let key = Key::of(BlockId { volume, block: number / PAGES as u64 });
            let page = (number % PAGES as u64) as usize;
            (PageAddress { key, page, index }, PAGES.min(page + count - index))
        };
        let mut next = 0;
        std::iter::from_fn(move || {
            let (address, end) = (next < count).then(|| block_at(next))?;
            next += end - address.page;
            Some((address, end))
        })
    }

    /// The addresses of all pages, in order.
    pub(crate) fn addresses(&self) -> Vec<PageAddress> {
        self.blocks()
            .flat_map(|(first, end)| (first.page..end).map(move |page| first.at(page)))
            .collect()
    }

    /// The buffer for these pages. After filling it, pass each page to [`Self::verify`] or
    /// [`Self::accept`].
    pub(crate) fn buffer_mut(&mut self, pages: Range<usize>) -> &mut [u8] {
        let bytes = pages.start * PAGE_BYTES..pages.end * PAGE_BYTES;
        if self.body.is_empty() {
            // A pooled buffer need not be cleared, and suits direct I/O.
            self.body = at_least(self.sums.len() * PAGE_BYTES);
        }
        &mut self.body[bytes]
    }

    /// Checks a filled page against `sum`. Only a matching page counts as present.
    pub(crate) fn verify(&mut self, index: usize, sum: u32) -> bool {
        let good = checksum(self.buffer_mut(index..index + 1)) == sum;
        self.sums[index] = good.then_some(sum);
        good
    }

    /// Counts a filled page as present with the checksum `sum`, without checking it.
    pub(crate) fn accept(&mut self, index: usize, sum: u32) {
        self.sums[index] = Some(sum);
    }

    /// Whether the read covers all of a page, so that the reply has the page's own checksum.
    pub(crate) fn is_whole(&self, index: usize) -> bool {
        let first = (self.offset % PAGE) as usize;
        first <= index * PAGE_BYTES && (index + 1) * PAGE_BYTES <= first + self.length
    }

    /// Zeroes a page unless it is present.
    fn zero_if_absent(&mut self, index: usize) {
        if self.sums[index].is_none() {
            self.buffer_mut(index..index + 1).fill(0);
        }
    }

    /// Stores a page from memory, whose checksum is known.
    pub(crate) fn put(&mut self, index: usize, bytes: &[u8], sum: u32) {
        self.buffer_mut(index..index + 1).copy_from_slice(bytes);
        self.sums[index] = Some(sum);
    }

    /// Applies partial writes, given newest first, to a page.
    pub(crate) fn apply_sectors(&mut self, index: usize, parts: &[(u8, Bytes)]) {
        if !parts.is_empty() {
            self.zero_if_absent(index);
            let page = self.buffer_mut(index..index + 1);
            apply_sectors(page, parts);
            self.sums[index] = Some(checksum(page));
        }
    }

    /// Returns the requested range.
    pub(crate) fn finish(mut self) -> ReadResult {
        if self.sums.iter().all(Option::is_none) {
            return ReadResult::default();
        }
        (0..self.sums.len()).for_each(|index| self.zero_if_absent(index));
        let first = usize::try_from(self.offset % PAGE).expect("less than a page");
        let (body, end) = (self.body.freeze(), first + self.length);
        let sums = self.sums.iter().enumerate().map(|(index, sum)| {
            let part = &body[first.max(index * PAGE_BYTES)..end.min((index + 1) * PAGE_BYTES)];
            sum.filter(|_| part.len() == PAGE_BYTES).unwrap_or_else(|| checksum(part))
        });
        ReadResult { sums: sums.collect(), body: body.slice(first..end) }
    }

    /// Converts a read of one whole block to its present pages. The version is left at zero.
    pub(crate) fn into_block(mut self) -> BlockContent {
        let mut content = BlockContent::default();
        for (page, sum) in self.sums.iter().enumerate() {
            let Some(sum) = sum else { continue };
            if page != content.sums.len() {
                let to = content.sums.len() * PAGE_BYTES;
                self.body.copy_within(page * PAGE_BYTES..(page + 1) * PAGE_BYTES, to);
            }
            content.pages |= 1 << page;
            content.sums.push(*sum);
        }
        // Memory accounting counts present pages, so a sparse block must not keep the whole buffer
        // alive.
        content.body = match content.pages {
            u16::MAX => self.body.freeze(),
            _ => Bytes::copy_from_slice(&self.body[..content.sums.len() * PAGE_BYTES]),
        };
        content
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{disk::BLOCK, protocol::message::page_sums};

    /// A read in which only `pages` are present, each filled with its own number.
    fn with(offset: u64, length: u64, pages: &[u8]) -> Gather {
        let mut gather = Gather::new(Volume(1), offset, length as u32);
        for page in pages {
            let bytes = [*page; PAGE_BYTES];
            gather.put(usize::from(*page), &bytes, checksum(&bytes));
        }
        gather
    }

    #[test]
    fn holes_and_partial_pages_are_checksummed() {
        let found = with(512, 3 * PAGE, &[1, 3]).finish();
        assert_eq!(found.body, [&[0; 3584][..], &[1; 4096], &[0; 4096], &[3; 512]].concat());
        assert_eq!(found.sums, page_sums(512, &found.body));
        assert_eq!(with(0, 3 * PAGE, &[1]).finish().body.len(), 3 * PAGE_BYTES);
    }

    #[test]
    fn reused_buffer_does_not_show_through_holes() {
        let mut gather = Gather::new(Volume(1), 0, 3 * PAGE as u32);
        gather.buffer_mut(0..3).fill(9);
        gather.put(0, &[1; PAGE_BYTES], checksum(&[1; PAGE_BYTES]));
        gather.apply_sectors(1, &[(1, Bytes::from_static(&[2; PAGE_BYTES]))]);
        assert_eq!(gather.finish().body, [&[1; 4096][..], &[2; 512], &[0; 7680]].concat());
    }

    #[test]
    fn block_content_omits_holes() {
        let content = with(0, BLOCK, &[9, 2]).into_block();
        assert_eq!(content.pages, 1 << 2 | 1 << 9);
        assert_eq!(content.body, [[2; PAGE_BYTES], [9; PAGE_BYTES]].concat());
        assert!(content.check());
    }
}
