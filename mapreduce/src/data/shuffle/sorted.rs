//! Sorted records, one group of equal keys after the other, and who reduces them. What a reducer does with a group
//! is not known here.

use std::{cmp::Ordering, collections::VecDeque};

use super::order::Order;
use crate::{
    api::{
        NextValue,
        raw::{RawOutput, RawReducer},
    },
    error::Error,
    worker::watchdog::Turns,
};

/// Records in order.
pub(crate) trait Sorted {
    /// Goes to the next record, at first to the first; `false` at the end.
    fn advance(&mut self) -> Result<bool, Error>;
    /// The key of the record.
    fn key(&self) -> &[u8];
    /// Its value.
    fn value(&self) -> &[u8];
}

/// Sorted records without some groups of equal keys.
pub(crate) struct Without<S> {
    source: S,
    order: Order,
    /// The numbers of the groups that are still to be left out, counted from 0.
    skip: VecDeque<u64>,
    /// The present group: its key, and whether it is left out.
    key: Option<Vec<u8>>,
    is_out: bool,
    /// Of the next group.
    next: u64,
    /// Groups and records that were left out.
    pub(crate) skipped: (u64, u64),
}

impl<S: Sorted> Without<S> {
    pub(crate) fn new(source: S, order: &Order, mut skip: Vec<u64>) -> Self {
        skip.sort_unstable();
        skip.dedup();
        let (order, skip) = (order.clone(), skip.into());
        Self { source, order, skip, key: None, is_out: false, next: 0, skipped: (0, 0) }
    }

    /// Looks at the next record.
    fn is_left_out(&mut self) -> bool {
        let Self { source, order, key, .. } = self;
        let is_in = |key: &Vec<u8>| order.compare(key, source.key()) == Ordering::Equal;
        if !key.as_ref().is_some_and(is_in) {
            *key = Some(source.key().to_vec());
            if self.is_out {
                self.skip.pop_front();
            }
            self.is_out = self.skip.front() == Some(&self.next);
            self.next += 1;
            if self.is_out {
                self.skipped.0 += 1;
            }
        }
        self.is_out
    }
}

impl<S: Sorted> Sorted for Without<S> {
    fn advance(&mut self) -> Result<bool, Error> {
        while self.source.advance()? {
            // Behind the last one there is nothing to look for.
            if self.skip.is_empty() {
                return Ok(true);
            }
            if !self.is_left_out() {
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
enum At {
    /// The first value was not yet taken.
    First,
    Within,
    /// At the first record of the next group.
    Next,
    End,
}

/// The values of one key, one after the other; only the present one is in memory.
struct Group<'a> {
    source: &'a mut dyn Sorted,
    order: &'a Order,
    key: &'a [u8],
    at: At,
    taken: u64,
    turns: &'a Turns,
}

impl Group<'_> {
    /// Goes to the next value; `false` if there is none.
    fn advance(&mut self) -> Result<bool, Error> {
        match self.at {
            At::Next | At::End => return Ok(false),
            At::First => self.at = At::Within,
            At::Within => {
                if !self.source.advance()? {
                    self.at = At::End;
                } else if self.order.compare(self.source.key(), self.key) != Ordering::Equal {
                    self.at = At::Next;
                }
            }
        }
        let is_one = self.at == At::Within;
        self.taken += u64::from(is_one);
        Ok(is_one)
    }
}

impl NextValue for Group<'_> {
    fn next_value(&mut self) -> Result<Option<&[u8]>, Error> {
        let turns = self.turns;
        Ok(turns.pass_to(|| self.advance())?.then(|| self.source.value()))
    }
}

/// What was seen while reducing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Seen {
    pub(crate) records: u64,
    pub(crate) groups: u64,
}

/// Gives every group of `source` to `reducer`, whose turns are told to `turns`.
pub(crate) fn reduce(
    source: &mut dyn Sorted,
    order: &Order,
    reducer: &mut dyn RawReducer,
    out: &mut dyn RawOutput,
    turns: &Turns,
) -> Result<Seen, Error> {
    let mut seen = Seen::default();
    let mut more = source.advance()?;
    let mut key = Vec::new();
    while more {
        key.clear();
        key.extend_from_slice(source.key());
        let mut values = Group { source, order, key: &key, at: At::First, taken: 0, turns };
        turns.pass_to(|| reducer.reduce(&key, &mut values, out))?;
        // What it did not want to see.
        while values.advance()? {}
        more = values.at == At::Next;
        seen.records += values.taken;
        seen.groups += 1;
    }
    turns.pass_to(|| reducer.finish(out))?;
    Ok(seen)
}
