//! The interface of sorted record streams, and a filter that skips bad key groups.

use std::{cmp::Ordering, collections::VecDeque};

use super::order::Order;
use crate::error::Error;

/// A cursor over sorted records.
pub(crate) trait Sorted {
    /// Moves to the next record, or to the first one on the first call. Returns false at the end.
    fn advance(&mut self) -> Result<bool, Error>;
    /// The key of the current record.
    fn key(&self) -> &[u8];
    /// The value of the current record.
    fn value(&self) -> &[u8];
}

/// Filters selected key groups out of a sorted stream.
pub(crate) struct SkipGroups<S> {
    source: S,
    order: Order,
    /// 0-based indexes of the remaining groups to skip, in ascending order.
    skip: VecDeque<u64>,
    /// Key of the current group.
    key: Option<Vec<u8>>,
    /// Whether the current group is skipped.
    skipping: bool,
    /// Index of the next group.
    next: u64,
    /// Number of groups and of records skipped so far.
    pub(crate) skipped: (u64, u64),
}

impl<S: Sorted> SkipGroups<S> {
    pub(crate) fn new(source: S, order: &Order, mut skip: Vec<u64>) -> Self {
        skip.sort_unstable();
        skip.dedup();
        let (order, skip) = (order.clone(), skip.into());
        Self { source, order, skip, key: None, skipping: false, next: 0, skipped: (0, 0) }
    }

    /// Tracks group boundaries and returns whether the current record is skipped.
    fn should_skip(&mut self) -> bool {
        let Self { source, order, key, .. } = self;
        let same_group = |key: &Vec<u8>| order.compare(key, source.key()) == Ordering::Equal;
        if !key.as_ref().is_some_and(same_group) {
            *key = Some(source.key().to_vec());
            if self.skipping {
                self.skip.pop_front();
            }
            self.skipping = self.skip.front() == Some(&self.next);
            self.next += 1;
            if self.skipping {
                self.skipped.0 += 1;
            }
        }
        self.skipping
    }
}

impl<S: Sorted> Sorted for SkipGroups<S> {
    fn advance(&mut self) -> Result<bool, Error> {
        while self.source.advance()? {
            // After the last skipped group, keys no longer need comparing.
            if self.skip.is_empty() {
                return Ok(true);
            }
            if !self.should_skip() {
                return Ok(true);
            }
            self.skipped.1 += 1;
        }
        Ok(false)
    }

    fn key(&self) -> &[u8] {
        self.source.key()
    }

    fn value(&self) -> &[u8] {
        self.source.value()
    }
}
