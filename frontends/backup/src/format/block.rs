//! The frames that hold file data. A frame has some of the 16 pages of a block, and a page mask
//! says which. Pages of zeros are never stored.

use blockstore::{BLOCK, PAGE};
use zstd::bulk::{Compressor, Decompressor};

use super::COMPRESSION_LEVEL;

pub(crate) const BLOCK_BYTES: usize = BLOCK as usize;
pub(crate) const PAGE_BYTES: usize = PAGE as usize;
static ZEROS: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];

/// The numbers of the pages in `mask`.
pub(crate) fn pages_in(mask: u16) -> impl Iterator<Item = usize> {
    (0..BLOCK_BYTES / PAGE_BYTES).filter(move |page| mask & (1 << page) != 0)
}

/// The mask of the pages in which two blocks differ.
pub(crate) fn differing_pages(one: &[u8], other: &[u8]) -> u16 {
    let pairs = one.chunks(PAGE_BYTES).zip(other.chunks(PAGE_BYTES)).enumerate();
    pairs.fold(0, |mask, (page, (one, other))| mask | (u16::from(one != other) << page))
}

/// The mask of the pages that are not all zeros.
pub(crate) fn nonzero_pages(block: &[u8]) -> u16 {
    differing_pages(block, &ZEROS)
}

/// Compresses pages, and reuses its memory.
pub(crate) struct Encoder(Compressor<'static>);

impl Encoder {
    pub(crate) fn new() -> Self {
        Self(Compressor::new(COMPRESSION_LEVEL).expect("the level is valid"))
    }

    pub(crate) fn encode(&mut self, block: &[u8], mask: u16) -> Vec<u8> {
        let compressed = if mask == u16::MAX {
            self.0.compress(block)
        } else {
            let page = |number: usize| &block[number * PAGE_BYTES..][..PAGE_BYTES];
            self.0.compress(&pages_in(mask).map(page).collect::<Vec<_>>().concat())
        };
        compressed.expect("compression into memory succeeds")
    }
}

/// Decompresses pages, and reuses its memory.
pub(crate) struct Decoder {
    context: Decompressor<'static>,
    pages: Vec<u8>,
}

impl Decoder {
    pub(crate) fn new() -> Self {
        Self { context: Decompressor::default(), pages: Vec::with_capacity(BLOCK_BYTES) }
    }

    /// Copies the `used` pages of a frame that holds the `stored` ones into `block`.
    pub(crate) fn decode(
        &mut self,
        compressed: &[u8],
        stored: u16,
        used: u16,
        block: &mut [u8],
    ) -> Option<()> {
        if stored & used == u16::MAX {
            let length = self.context.decompress_to_buffer(compressed, block).ok()?;
            return (length == BLOCK_BYTES).then_some(());
        }
        self.pages.clear();
        let length = self.context.decompress_to_buffer(compressed, &mut self.pages).ok()?;
        if length != stored.count_ones() as usize * PAGE_BYTES {
            return None;
        }
        for (number, page) in pages_in(stored).zip(self.pages.chunks(PAGE_BYTES)) {
            if used & (1 << number) != 0 {
                block[number * PAGE_BYTES..][..PAGE_BYTES].copy_from_slice(page);
            }
        }
        Some(())
    }
}
