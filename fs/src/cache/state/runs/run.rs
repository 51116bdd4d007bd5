//! One run: consecutive pages of a file in one buffer. Only the last page may be short, or even empty.

use std::ops::Range;

use blockstore::PAGE;
use bytes::Bytes;
use world::{buffer::Buffer, buffer::at_least};

use super::{BufferKey, PAGE_BYTES};

enum Content {
    /// Immutable, so readers and write-backs may share it.
    Sealed(Bytes),
    /// Whole pages at the start of a buffer that writes still fill. The rest of the buffer holds the bytes
    /// of its earlier users, and never leaves this type.
    Open { buffer: Box<Buffer>, length: usize },
}

pub(super) struct Run {
    content: Content,
    pub buffer: BufferKey,
    /// The sequence number of the last write to the run, or `None` if it is clean.
    pub dirty: Option<u64>,
    /// The reference bit for CLOCK eviction.
    pub referenced: bool,
}

pub(super) fn page_count(bytes: &[u8]) -> u64 {
    bytes.len().div_ceil(PAGE_BYTES).max(1) as u64
}

impl Run {
    pub(super) fn sealed(bytes: Bytes, buffer: BufferKey, dirty: Option<u64>) -> Box<Self> {
        Box::new(Self { content: Content::Sealed(bytes), buffer, dirty, referenced: true })
    }

    /// A run without pages, for [`Run::fill`].
    pub(super) fn open(buffer: Buffer, key: BufferKey) -> Box<Self> {
        let content = Content::Open { buffer: Box::new(buffer), length: 0 };
        Box::new(Self { content, buffer: key, dirty: None, referenced: true })
    }

    pub(super) fn bytes(&self) -> &[u8] {
        match &self.content {
            Content::Sealed(bytes) => bytes,
            Content::Open { buffer, length } => &buffer[..*length],
        }
    }

    pub(super) fn page_count(&self) -> u64 {
        page_count(self.bytes())
    }

    /// The pages that the run's buffer can hold, if it is open.
    pub(super) fn capacity(&self) -> Option<u64> {
        let Content::Open { buffer, .. } = &self.content else { return None };
        Some(buffer.len() as u64 / PAGE)
    }

    /// Writes whole pages to an open run, from its page `from` on, which must leave no gap.
    pub(super) fn fill(&mut self, from: u64, pages: &[u8], sequence: u64) {
        let Content::Open { buffer, length } = &mut self.content else {
            panic!("the run is sealed")
        };
        let start = from as usize * PAGE_BYTES;
        assert!(start <= *length && pages.len().is_multiple_of(PAGE_BYTES), "a write leaves a gap");
        buffer[start..start + pages.len()].copy_from_slice(pages);
        *length = (*length).max(start + pages.len());
        (self.dirty, self.referenced) = (Some(sequence), true);
    }

    /// A part of the bytes, which later writes do not change.
    pub(super) fn slice(&self, range: Range<usize>) -> Bytes {
        match &self.content {
            Content::Sealed(bytes) => bytes.slice(range),
            Content::Open { .. } => Bytes::copy_from_slice(&self.bytes()[range]),
        }
    }

    /// Makes the run's buffer immutable, and returns the run's part of it.
    pub(super) fn seal(&mut self) -> &mut Bytes {
        if let Content::Open { buffer, length } = &mut self.content {
            self.content = Content::Sealed(std::mem::take(&mut **buffer).freeze().slice(..*length));
        }
        match &mut self.content {
            Content::Sealed(bytes) => bytes,
            Content::Open { .. } => unreachable!("the run was just sealed"),
        }
    }

    /// Keeps `pages` pages, and returns the others as a run in the same buffer.
    pub(super) fn split_off(&mut self, pages: u64) -> Box<Self> {
        let content = Content::Sealed(self.seal().split_off(pages as usize * PAGE_BYTES));
        Box::new(Self { content, ..*self })
    }
}

/// Copies `parts` into one new buffer. Returns the bytes, and the size of that buffer.
pub(super) fn pack<'a>(parts: impl Iterator<Item = &'a [u8]> + Clone) -> (Bytes, usize) {
    let mut buffer = at_least(parts.clone().map(<[u8]>::len).sum());
    let mut length = 0;
    for part in parts {
        buffer[length..length + part.len()].copy_from_slice(part);
        length += part.len();
    }
    let size = buffer.len();
    let mut bytes = buffer.freeze();
    bytes.truncate(length);
    (bytes, size)
}

/// Dirty pages, as a write-back has found them.
pub(crate) struct DirtyRun {
    pub first: u64,
    pub bytes: Bytes,
    /// The write that produced `bytes`. Pages that a later write has changed stay dirty.
    pub(super) sequence: u64,
}

impl DirtyRun {
    pub(crate) fn pages(&self) -> Range<u64> {
        self.first..self.first + page_count(&self.bytes)
    }

    /// Keeps at most `pages` pages, and returns any others.
    pub(crate) fn split_off(&mut self, pages: u64) -> Option<Self> {
        (pages < page_count(&self.bytes)).then(|| Self {
            first: self.first + pages,
            bytes: self.bytes.split_off(pages as usize * PAGE_BYTES),
            sequence: self.sequence,
        })
    }

    /// A copy of each page, which does not keep the run's buffer in memory.
    pub(crate) fn copy_pages(&self) -> impl Iterator<Item = Bytes> {
        let at = |page: u64| self.bytes.len().min(page as usize * PAGE_BYTES);
        let copy = move |page| Bytes::copy_from_slice(&self.bytes[at(page)..at(page + 1)]);
        (0..page_count(&self.bytes)).map(copy)
    }
}
