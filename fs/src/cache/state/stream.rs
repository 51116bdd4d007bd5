//! The buffers that hold what was read ahead of a stream.
//!
//! A stream buffer keeps the bytes as the disk returned them, because splitting them into pages and
//! joining those again costs more than reading them. A buffer is never modified: it is dropped when
//! any of its pages changes.

use std::{collections::BTreeMap, ops::Range};

use bytes::Bytes;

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
