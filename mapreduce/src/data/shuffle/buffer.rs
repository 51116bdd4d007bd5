//! An in-memory buffer that stably sorts records by partition and key.

use std::ops::Range;

use super::{order::Order, sorted::Sorted};
use crate::error::Error;

/// Index entry of a record in the arena. Sorting moves the entries, not the record bytes.
#[derive(Clone, Copy)]
struct Entry {
    /// Key prefix that decides most comparisons.
    prefix: u64,
    partition: u32,
    /// Offset of the key in the arena. The value follows the key.
    at: u32,
    /// Key length in bytes.
    key: u32,
    /// Value length in bytes.
    value: u32,
}

/// An arena of record bytes with a sortable index.
pub(crate) struct SortBuffer {
    bytes: Vec<u8>,
    entries: Vec<Entry>,
    order: Order,
}

impl SortBuffer {
    pub(crate) fn new(order: &Order) -> Self {
        Self { bytes: Vec::new(), entries: Vec::new(), order: order.clone() }
    }

    /// Whether `length` more bytes fit in the range that 32-bit offsets can address.
    pub(crate) fn has_room(&self, length: usize) -> bool {
        self.bytes.len() + length <= u32::MAX as usize
    }

    /// Adds a record. The caller must check [`SortBuffer::has_room`] first.
    pub(crate) fn put(&mut self, partition: u32, key: &[u8], value: &[u8]) {
        let prefix = self.order.prefix(key);
        let at = self.bytes.len() as u32;
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(value);
        let (key, value) = (key.len() as u32, value.len() as u32);
        self.entries.push(Entry { prefix, partition, at, key, value });
    }

    /// Approximate memory use in bytes.
    pub(crate) fn memory(&self) -> usize {
        self.bytes.len() + self.entries.len() * size_of::<Entry>()
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn clear(&mut self) {
        self.bytes.clear();
        self.entries.clear();
    }

    /// Sorts the records by partition and key, keeping equal keys in insertion order.
    pub(crate) fn sort(&mut self) {
        let Self { bytes, entries, order } = self;
        let key = |entry: &Entry| &bytes[entry.at as usize..(entry.at + entry.key) as usize];
        entries.sort_unstable_by(|a, b| {
            (a.partition, a.prefix)
                .cmp(&(b.partition, b.prefix))
                .then_with(|| order.compare(key(a), key(b)))
                .then(a.at.cmp(&b.at))
                // An empty record has the same offset as its successor.
                .then_with(|| (a.key + a.value).cmp(&(b.key + b.value)))
        });
    }

    /// Iterates over one partition. Call [`SortBuffer::sort`] first.
    pub(crate) fn partition(&self, number: u32) -> Cursor<'_> {
        let begin = self.entries.partition_point(|entry| entry.partition < number);
        let end = begin + self.entries[begin..].partition_point(|entry| entry.partition == number);
        Cursor { buffer: self, rest: begin..end, current: None }
    }
}

/// Reads the records of a partition.
pub(crate) struct Cursor<'a> {
    buffer: &'a SortBuffer,
    rest: Range<usize>,
    current: Option<Entry>,
}

impl Sorted for Cursor<'_> {
    fn advance(&mut self) -> Result<bool, Error> {
        self.current = self.rest.next().map(|at| self.buffer.entries[at]);
        Ok(self.current.is_some())
    }

    fn key(&self) -> &[u8] {
        self.current.map_or(&[], |entry| {
            &self.buffer.bytes[entry.at as usize..(entry.at + entry.key) as usize]
        })
    }

    fn value(&self) -> &[u8] {
        self.current.map_or(&[], |entry| {
            let begin = (entry.at + entry.key) as usize;
            &self.buffer.bytes[begin..begin + entry.value as usize]
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, prop, prop_assert_eq, proptest};

    use super::SortBuffer;
    use crate::data::shuffle::{order::Order, sorted::Sorted as _};

    proptest! {
        #[test]
        fn partitions_are_stably_sorted(
            records in prop::collection::vec((0_u32..3, prop::collection::vec(0_u8..3, 0..10), any::<u8>()), 0..200),
        ) {
            let mut buffer = SortBuffer::new(&Order::Bytes);
            for (partition, key, value) in &records {
                buffer.put(*partition, key, &[*value]);
            }
            buffer.sort();
            for number in 0..4 {
                let mut expected: Vec<_> =
                    records.iter().filter(|record| record.0 == number).map(|(_, key, value)| (key.clone(), *value)).collect();
                expected.sort_by(|a, b| a.0.cmp(&b.0));
                let mut cursor = buffer.partition(number);
                let mut sorted = Vec::new();
                while cursor.advance().unwrap() {
                    sorted.push((cursor.key().to_vec(), cursor.value()[0]));
                }
                prop_assert_eq!(sorted, expected);
            }
        }
    }
}
