//! The interface of sorted record streams, and a filter that skips bad key groups.

use std::{cmp::Ordering, collections::VecDeque};

use super::order::Order;
use crate::{
    api::{
        NextValue,
        raw::{RawOutput, RawReducer},
    },
    error::Error,
    worker::watchdog::Watchdog,
};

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

#[derive(Clone, Copy, PartialEq, Eq)]
enum Position {
    /// The first value has not been returned yet.
    First,
    Within,
    /// The source is at the first record of the next group.
    Next,
    End,
}

/// Streams the values of one key. Only the current value is held in memory.
struct Group<'a> {
    source: &'a mut dyn Sorted,
    order: &'a Order,
    key: &'a [u8],
    at: Position,
    taken: u64,
    watchdog: &'a Watchdog,
}

impl Group<'_> {
    /// Moves to the next value. Returns false at the end of the group.
    fn advance(&mut self) -> Result<bool, Error> {
        match self.at {
            Position::Next | Position::End => return Ok(false),
            Position::First => self.at = Position::Within,
            Position::Within => {
                if !self.source.advance()? {
                    self.at = Position::End;
                } else if self.order.compare(self.source.key(), self.key) != Ordering::Equal {
                    self.at = Position::Next;
                }
            }
        }
        let has_value = self.at == Position::Within;
        self.taken += u64::from(has_value);
        Ok(has_value)
    }
}

impl NextValue for Group<'_> {
    fn next_value(&mut self) -> Result<Option<&[u8]>, Error> {
        let watchdog = self.watchdog;
        Ok(watchdog.switch(|| self.advance())?.then(|| self.source.value()))
    }
}

/// Input counts of a reducer run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReduceStats {
    pub(crate) records: u64,
    pub(crate) groups: u64,
}

/// Calls `reducer` on every key group of `source`. `watchdog` times the calls.
pub(crate) fn reduce(
    source: &mut dyn Sorted,
    order: &Order,
    reducer: &mut dyn RawReducer,
    out: &mut dyn RawOutput,
    watchdog: &Watchdog,
) -> Result<ReduceStats, Error> {
    let mut stats = ReduceStats::default();
    let mut more = source.advance()?;
    let mut key = Vec::new();
    while more {
        key.clear();
        key.extend_from_slice(source.key());
        let mut values =
            Group { source, order, key: &key, at: Position::First, taken: 0, watchdog };
        watchdog.switch(|| reducer.reduce(&key, &mut values, out))?;
        // Skip the values that the reducer did not read.
        while values.advance()? {}
        more = values.at == Position::Next;
        stats.records += values.taken;
        stats.groups += 1;
    }
    watchdog.switch(|| reducer.finish(out))?;
    Ok(stats)
}
