//! The changed pages of one block.

use bytes::{Bytes, BytesMut};

use crate::disk::{BLOCK, PAGE};

/// Bytes per page, as a `usize`.
pub(crate) const PAGE_BYTES: usize = PAGE as usize;
/// Pages per block.
pub(crate) const PAGES: usize = (BLOCK / PAGE) as usize;

/// A changed page.
#[derive(Clone)]
pub(crate) enum Page {
    /// The whole page and its checksum.
    Whole { bytes: Bytes, sum: u32 },
    /// Only the sectors in `mask` changed; the others come from lower layers.
    Partial { mask: u8, bytes: BytesMut },
    /// The page has no good copy. Only a write of the whole page repairs it.
    Lost,
}

#[derive(Clone, Default)]
pub(crate) enum Pages {
    #[default]
    None,
    /// All pages, from one write.
    Block {
        bytes: Bytes,
        sums: [u32; PAGES],
    },
    Separate(Box<[Option<Page>; PAGES]>),
}

impl Pages {
    pub(crate) fn get(&self, page: usize) -> Option<Page> {
        match self {
            Self::None => None,
            Self::Block { bytes, sums } => {
                let bytes = bytes.slice(page * PAGE_BYTES..(page + 1) * PAGE_BYTES);
                Some(Page::Whole { bytes, sum: sums[page] })
            }
            Self::Separate(pages) => pages[page].clone(),
        }
    }

    /// The changed pages, in order.
    pub(crate) fn changed(&self) -> impl Iterator<Item = Page> {
        (0..PAGES).filter_map(|page| self.get(page))
    }

    /// Bitmap of the changed pages.
    pub(crate) fn mask(&self) -> u16 {
        match self {
            Self::None => 0,
            Self::Block { .. } => u16::MAX,
            Self::Separate(pages) => {
                (0..PAGES).fold(0, |mask, page| mask | (u16::from(pages[page].is_some()) << page))
            }
        }
    }

    /// The pages, for changing them one by one.
    pub(crate) fn separate(&mut self) -> &mut [Option<Page>; PAGES] {
        if !matches!(self, Self::Separate(_)) {
            *self = Self::Separate(Box::new(std::array::from_fn(|page| self.get(page))));
        }
        let Self::Separate(pages) = self else { unreachable!("the pages were just separated") };
        pages
    }

    /// Replaces the pages in `mask` with those of `newer`, which has no others.
    pub(crate) fn replace(&mut self, mask: u16, newer: Self) {
        if self.mask() & !mask == 0 {
            *self = newer;
            return;
        }
        let pages = self.separate();
        for page in (0..PAGES).filter(|page| mask & (1 << page) != 0) {
            pages[page] = newer.get(page);
        }
    }
}
