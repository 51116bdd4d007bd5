//! Sequential reads: the read-ahead window, and the buffers that hold what was read ahead of a
//! stream.
//!
//! A stream buffer keeps the bytes as the disk returned them, because splitting them into pages and
//! joining those again costs more than reading them. A buffer is never modified: it is dropped when
//! any of its pages changes.

use std::{collections::BTreeMap, ops::Range};

use blockstore::PAGE;
use bytes::Bytes;

/// The smallest read-ahead window, and the largest on a disk with low latency, in pages.
pub(crate) const MIN_READ_AHEAD: u64 = 32;
const BASE_READ_AHEAD: u64 = 2048;
/// This many pages justify a request, even if most of the window is already requested.
const MIN_REQUEST_PAGES: u64 = 256;

/// The read-ahead state of a file.
#[derive(Default)]
pub(crate) struct ReadCursor {
    /// The offset at which a sequential read would continue.
    next: u64,
    /// The read-ahead window, in pages.
    window: u64,
    /// The page up to which read-ahead was requested.
    requested: u64,
}

impl ReadCursor {
    pub(crate) fn is_at(&self, offset: u64) -> bool {
        offset == self.next
    }

    /// Records a read of `bytes`, and returns the pages to read ahead. The kernel has several reads
    /// in flight for one reader, so they may arrive out of order. The window doubles up to `limit`
    /// pages.
    pub(crate) fn advance(&mut self, bytes: Range<u64>, limit: u64) -> Option<Range<u64>> {
        let length = bytes.end - bytes.start;
        if bytes.start.abs_diff(self.next) > 2 * length {
            *self = Self { next: bytes.end, ..Self::default() };
            return None;
        }
        self.next = self.next.max(bytes.end);
        self.window = (2 * self.window.max(length / PAGE)).min(limit).max(MIN_READ_AHEAD);
        let from = self.next.div_ceil(PAGE);
        let mut pages = self.requested.max(from)..from + self.window;
        if self.window >= 2 * MIN_REQUEST_PAGES {
            // Reads are split at these boundaries, so any other end would cost a request.
            pages.end -= pages.end % MIN_REQUEST_PAGES;
        }
        // A small read at the start of a file does not indicate a sequential reader.
        let is_sequential = bytes.start > 0 || length >= MIN_READ_AHEAD * PAGE;
        (is_sequential && pages.start + MIN_REQUEST_PAGES.min(self.window / 2) <= pages.end).then(
            || {
                self.requested = pages.end;
                pages
            },
        )
    }

    /// Whether `offset` is part of a stream: a sequential read so far into the file that it would
    /// displace other cached data.
    pub(crate) fn is_streaming(&self, offset: u64, capacity: u64) -> bool {
        self.window >= base_window(capacity) && offset >= capacity / 64
    }
}

/// The largest window on a disk with low latency, in pages.
pub(super) fn base_window(capacity: u64) -> u64 {
    (capacity / 8 / PAGE).clamp(MIN_READ_AHEAD, BASE_READ_AHEAD)
}

/// Consecutive whole pages from one disk read.
struct StreamBuffer {
    bytes: Bytes,
    /// The bytes that the reader has not consumed yet.
    unconsumed: u64,
    /// Identifies the buffer in the eviction clock.
    key: u64,
    /// The reference bit for CLOCK eviction.
    referenced: bool,
}

/// The stream buffers of a file, by first byte. They do not overlap.
#[derive(Default)]
pub(crate) struct StreamBuffers(BTreeMap<u64, StreamBuffer>);

impl StreamBuffers {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a buffer with `key` starts at `offset`.
    pub(crate) fn has(&self, offset: u64, key: u64) -> bool {
        self.0.get(&offset).is_some_and(|buffer| buffer.key == key)
    }

    pub(crate) fn overlaps(&self, bytes: &Range<u64>) -> bool {
        self.last_in(bytes).is_some()
    }

    /// The longest prefix of the range `bytes` that one buffer holds.
    pub(crate) fn get(&self, bytes: Range<u64>) -> Option<Bytes> {
        let found = self.last_in(&(bytes.start..bytes.start + 1))?;
        let within = |at: u64| (at.min(found.end) - found.start) as usize;
        Some(self.0[&found.start].bytes.slice(within(bytes.start)..within(bytes.end)))
    }

    /// Adds a buffer, which must not overlap another.
    pub(crate) fn put(&mut self, offset: u64, bytes: Bytes, key: u64) {
        self.0.insert(
            offset,
            StreamBuffer { unconsumed: bytes.len() as u64, bytes, key, referenced: true },
        );
    }

    /// Removes the buffers that overlap `bytes`. Returns their total size.
    pub(crate) fn remove(&mut self, bytes: Range<u64>) -> u64 {
        self.remove_if(bytes, |_, _| true)
    }

    /// Removes the buffer with `key` at `offset`, except on the first visit. Returns the bytes
    /// freed.
    pub(crate) fn evict(&mut self, offset: u64, key: u64) -> u64 {
        self.remove_if(offset..offset + 1, |buffer, _| {
            buffer.key == key && !std::mem::take(&mut buffer.referenced)
        })
    }

    /// Records that the reader has consumed `bytes`, and removes fully consumed buffers. Returns
    /// their total size.
    pub(crate) fn take(&mut self, bytes: Range<u64>) -> u64 {
        self.remove_if(bytes, |buffer, taken| {
            buffer.unconsumed = buffer.unconsumed.saturating_sub(taken);
            buffer.unconsumed == 0
        })
    }

    /// `should_remove` gets each buffer that overlaps `bytes`, and the size of the overlap.
    fn remove_if(
        &mut self,
        mut bytes: Range<u64>,
        should_remove: impl Fn(&mut StreamBuffer, u64) -> bool,
    ) -> u64 {
        let mut freed = 0;
        while let Some(found) = self.last_in(&bytes) {
            let overlap = found.end.min(bytes.end) - found.start.max(bytes.start);
            if self.0.get_mut(&found.start).is_some_and(|buffer| should_remove(buffer, overlap)) {
                self.0.remove(&found.start);
                freed += found.end - found.start;
            }
            bytes.end = found.start;
        }
        freed
    }

    /// The range of the last buffer that overlaps `bytes`.
    fn last_in(&self, bytes: &Range<u64>) -> Option<Range<u64>> {
        let (start, buffer) = self.0.range(..bytes.end).next_back()?;
        let end = start + buffer.bytes.len() as u64;
        (end > bytes.start && !bytes.is_empty()).then_some(*start..end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn reordered_reads_request_pages_once() {
        let mut cursor = ReadCursor::default();
        let mut read = |mib: u64| {
            let pages = cursor.advance(mib * MIB..(mib + 1) * MIB, base_window(512 * MIB))?;
            Some(pages.start * PAGE / MIB..pages.end * PAGE / MIB)
        };
        let requested =
            [Some(1..3), Some(3..6), Some(6..11), Some(11..13), None, Some(13..14), None];
        assert_eq!([0, 1, 2, 4, 3, 5, 90].map(&mut read), requested);
    }

    #[test]
    fn large_windows_end_at_whole_requests() {
        let mut cursor = ReadCursor::default();
        let ends = (0..99).filter_map(|read| {
            Some(cursor.advance(read * 300_000..(read + 1) * 300_000, BASE_READ_AHEAD)?.end)
        });
        let ends: Vec<u64> = ends.skip(2).collect();
        assert!(ends.len() > 20 && ends.iter().all(|end| end % MIN_REQUEST_PAGES == 0), "{ends:?}");
    }

    #[test]
    fn consumed_or_changed_buffer_is_dropped() {
        let mut buffers = StreamBuffers::default();
        buffers.put(10, Bytes::from_static(b"abcd"), 1);
        buffers.put(14, Bytes::from_static(b"efg"), 2);
        assert_eq!(buffers.get(12..16).unwrap(), "cd");
        assert_eq!([buffers.get(9..16), buffers.get(17..18)], [None, None]);
        assert_eq!([buffers.take(12..16), buffers.take(0..12)], [0, 4]);
        assert_eq!(
            [buffers.remove(15..15), buffers.remove(17..30), buffers.remove(15..16)],
            [0, 0, 3]
        );
        assert!(buffers.is_empty());
    }
}
