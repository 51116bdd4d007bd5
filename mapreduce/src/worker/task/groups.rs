//! Feeds a sorted record stream to a native reducer or combiner, one key group at a time.

use std::cmp::Ordering;

use crate::{
    api::{
        NextValue,
        raw::{RawOutput, RawReducer},
    },
    data::shuffle::{order::Order, sorted::Sorted},
    error::Error,
    worker::watchdog::Watchdog,
};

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
