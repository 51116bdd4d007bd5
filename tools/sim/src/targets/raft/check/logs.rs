//! An incremental copy of the entry positions in each member's log, so that checks need not scan
//! whole logs.
//!
//! Changes are found by scanning back from the end of a log. That would miss a change in the
//! middle, so the whole log is compared periodically.

use std::collections::VecDeque;

use raft::{Index, Node, Position, Term};

/// Steps between full comparisons of a log.
const FULL_COMPARE_INTERVAL: u64 = 61;

/// The change that one step made to a log.
#[derive(Clone, Copy, Debug, Default)]
pub struct Delta {
    /// The last index of the unchanged prefix.
    pub kept: Index,
    /// The number of new entries after that prefix.
    pub added: usize,
}

#[derive(Debug, Default)]
struct Log {
    incarnation: u64,
    base: Position,
    entries: VecDeque<Position>,
}

/// The logs of all members, by member index.
#[derive(Debug)]
pub struct Logs(Vec<Log>);

impl Logs {
    pub(crate) fn new(members: usize) -> Self {
        Self((0..members).map(|_| Log::default()).collect())
    }

    /// Returns the position before the first entry of a member's log.
    #[must_use]
    pub fn base(&self, member_index: usize) -> Position {
        self.0[member_index].base
    }

    /// Returns the term at `index` in a member's log, including its base position.
    #[must_use]
    pub fn term(&self, member_index: usize, index: Index) -> Option<Term> {
        let log = &self.0[member_index];
        if index == log.base.index {
            return Some(log.base.term);
        }
        let offset = index.0.checked_sub(log.base.index.0 + 1)?;
        log.entries.get(offset as usize).map(|p| p.term)
    }

    /// Updates the copy of a member's log and returns the change.
    pub(crate) fn update(
        &mut self,
        member_index: usize,
        incarnation: u64,
        node: Option<&Node>,
        step: u64,
    ) -> Result<Delta, String> {
        let log = &mut self.0[member_index];
        let Some(node) = node else {
            *log = Log::default();
            return Ok(Delta::default());
        };
        let base = node.base();
        if log.incarnation != incarnation || log.base.index > base.index {
            *log = Log { incarnation, base, entries: VecDeque::new() };
        }
        while log.entries.pop_front_if(|p| p.index <= base.index).is_some() {}
        log.base = base;
        let mut added = Vec::new();
        for entry in node.entries().rev() {
            let at = entry.position();
            while log.entries.pop_back_if(|p| p.index > at.index).is_some() {}
            if log.entries.back() == Some(&at) {
                break;
            }
            added.push(at);
        }
        if let Some(first) = added.last() {
            while log.entries.pop_back_if(|p| p.index >= first.index).is_some() {}
        } else if node.entries().next().is_none() {
            log.entries.clear();
        }
        let kept = log.entries.back().map_or(base.index, |p| p.index);
        for at in added.iter().rev() {
            let before = log.entries.back().map_or(base.index, |p| p.index);
            if at.index != before.next() {
                return Err(format!("{:?} has {at:?} after {before:?}", node.status().id));
            }
            log.entries.push_back(*at);
        }
        if step.is_multiple_of(FULL_COMPARE_INTERVAL)
            && !node.entries().map(|e| e.position()).eq(log.entries.iter().copied())
        {
            return Err(format!(
                "an entry in the middle of the log of {:?} changed",
                node.status().id
            ));
        }
        Ok(Delta { kept, added: added.len() })
    }
}
