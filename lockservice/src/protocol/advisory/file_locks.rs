//! The advisory locks held on one file, excluding waiters.
//!
//! The lock service keeps one set per file. A client may keep its own for a file that no other
//! client can lock.

use std::collections::BTreeMap;

use super::{ByteRange, Conflict, LockRequest};
use crate::protocol::name::Mode;

/// One owner's locked range. The map key holds its first byte.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Entry {
    last: u64,
    mode: Mode,
    process: u32,
}

/// The ranges that owners of type `W` have locked in one file.
///
/// The set is free of conflicts only if the caller checks [`FileLocks::conflicts`] before each
/// [`FileLocks::set`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FileLocks<W>(BTreeMap<(W, u64), Entry>);

impl<W> Default for FileLocks<W> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<W: Copy + Ord> FileLocks<W> {
    /// Returns the locks of other owners that conflict with `request`.
    pub fn conflicts(
        &self,
        owner: W,
        request: &LockRequest,
    ) -> impl Iterator<Item = (W, Conflict)> {
        let (stretch, mode) = (request.stretch, request.mode);
        self.iter().filter(move |(holder, held)| {
            let conflict = |mode| mode == Mode::Exclusive || held.mode == Mode::Exclusive;
            *holder != owner && held.stretch.overlaps(stretch) && mode.is_some_and(conflict)
        })
    }

    /// Applies `request` for `owner`. Returns whether a lock was released or downgraded, in which
    /// case waiters may be able to proceed.
    pub fn set(&mut self, owner: W, request: &LockRequest) -> bool {
        let (first, last) = (request.stretch.first(), request.stretch.last());
        let own: Vec<(u64, Entry)> = self
            .0
            .range((owner, 0)..=(owner, last))
            .filter(|(_, part)| part.last >= first)
            .map(|(&(_, from), part)| (from, *part))
            .collect();
        let mut freed = false;
        for (from, part) in own {
            self.0.remove(&(owner, from));
            if from < first {
                self.0.insert((owner, from), Entry { last: first - 1, ..part });
            }
            if part.last > last {
                self.0.insert((owner, last + 1), part);
            }
            freed |= request.mode.is_none_or(|mode| mode < part.mode);
        }
        if let Some(mode) = request.mode {
            self.0.insert((owner, first), Entry { last, mode, process: request.process });
            self.merge_adjacent(owner, first, last);
        }
        freed
    }

    /// Merges the range `first..=last` with adjacent ranges of the same owner and mode.
    fn merge_adjacent(&mut self, owner: W, first: u64, last: u64) {
        let before = self.0.range((owner, 0)..(owner, first)).next_back();
        let before = before.map(|(&(_, from), part)| (from, *part));
        if let Some((from, part)) = before
            && let Some(current) = self.0.get(&(owner, first)).copied()
            && part.last.checked_add(1) == Some(first)
            && part.mode == current.mode
        {
            self.0.remove(&(owner, first));
            self.0.insert((owner, from), current);
        }
        let Some(next) = last.checked_add(1) else { return };
        let after = self.0.get(&(owner, next)).copied();
        let current = self.0.range_mut((owner, 0)..=(owner, last)).next_back();
        if let (Some(after), Some((_, current))) = (after, current)
            && after.mode == current.mode
        {
            current.last = after.last;
            self.0.remove(&(owner, next));
        }
    }

    /// Removes the locks of every owner for which `keep` is false.
    pub fn retain(&mut self, keep: impl Fn(W) -> bool) {
        self.0.retain(|(owner, _), _| keep(*owner));
    }

    /// Iterates over all locks, ordered by owner.
    pub fn iter(&self) -> impl Iterator<Item = (W, Conflict)> {
        self.0.iter().filter_map(|(&(owner, first), part)| {
            let stretch = ByteRange::new(first, part.last)?;
            Some((owner, Conflict { stretch, mode: part.mode, process: part.process }))
        })
    }

    /// The number of locked ranges.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether no range is locked.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
