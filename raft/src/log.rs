//! The in-memory log, and the record of how much of it is durable.
//!
//! The log holds the entries after `base`; a checkpoint covers older ones. It tracks persists in
//! flight so that a truncation during a write is handled correctly: an index is *stable* only if
//! the entry that is now at that index was written. It also tracks the current configuration, which
//! is the last one in the log.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::configuration::Configuration;
use crate::effect::{Persist, Stored};
use crate::error::Error;
use crate::ids::{Index, Sequence, Term};
use crate::message::{Checkpoint, Conflict, Entry, Payload, Position};

/// The maximum number of entries for which `slice` preallocates.
const MAX_PREALLOCATED_ENTRIES: u64 = 1024;

pub(crate) struct Log {
    /// The position before the first entry.
    base: Position,
    entries: VecDeque<Entry>,
    /// The total size of `entries`, in bytes.
    bytes: usize,
    /// Each configuration and its index, oldest first. The first is the one in effect at `base`.
    /// Never empty.
    configurations: Vec<(Index, Arc<Configuration>)>,
    /// The newest checkpoint. Its last index is at or after `base`.
    checkpoint: Option<Checkpoint>,
    /// The last index submitted in a persist and not truncated since.
    submitted: Index,
    /// The next persist must remove the stored entries from this index on.
    truncate_from: Option<Index>,
    /// The next persist must install `checkpoint`, which came from the leader.
    installing: bool,
    /// The last durable index.
    stable: Index,
    /// Incomplete persists, each with the last index that it makes stable.
    in_flight: VecDeque<(Sequence, Index)>,
}

impl Log {
    /// Validates and loads the stored log. `first` is the configuration before the first entry.
    pub(crate) fn new(stored: Stored, first: Configuration) -> Result<Self, Error> {
        let base = stored.checkpoint.as_ref().map_or(Position::default(), |c| c.last);
        check(&stored, base)?;
        let covered = stored.checkpoint.as_ref().map(|c| c.configuration.clone());
        let mut configurations = vec![(Index::ZERO, covered.unwrap_or(Arc::new(first)))];
        let first = stored.entries.first().map(|e| e.index);
        let mut truncate_from = None;
        let mut entries: VecDeque<Entry> = stored.entries.into();
        let last = entries.back().map_or(Index::ZERO, |e| e.index);
        let fits = first == Some(base.index.next())
            || entries.iter().find(|e| e.index == base.index).is_some_and(|e| e.term == base.term);
        if last < base.index || !fits {
            // A crash came between installing the checkpoint and removing the old log.
            truncate_from = first;
            entries.clear();
        }
        entries.retain(|e| e.index > base.index);
        let last = entries.back().map_or(base.index, |e| e.index);
        configurations.extend(entries.iter().filter_map(configuration));
        Ok(Self {
            base,
            bytes: entries.iter().map(Entry::size).sum(),
            entries,
            configurations,
            checkpoint: stored.checkpoint,
            submitted: last,
            truncate_from,
            installing: false,
            stable: last,
            in_flight: VecDeque::new(),
        })
    }

    /// Returns the position before the first retained entry.
    pub(crate) fn base(&self) -> Position {
        self.base
    }

    pub(crate) fn last(&self) -> Position {
        self.entries.back().map_or(self.base, Entry::position)
    }

    pub(crate) fn entries(&self) -> impl DoubleEndedIterator<Item = &Entry> {
        self.entries.iter()
    }

    pub(crate) fn stable(&self) -> Index {
        self.stable
    }

    pub(crate) fn checkpoint(&self) -> Option<&Checkpoint> {
        self.checkpoint.as_ref()
    }

    /// Returns the last index of the newest checkpoint.
    pub(crate) fn checkpointed(&self) -> Index {
        self.checkpoint.as_ref().map_or(Index::ZERO, |c| c.last.index)
    }

    fn offset(&self, index: Index) -> Option<usize> {
        let offset = index.0.checked_sub(self.base.index.0 + 1)?;
        usize::try_from(offset).ok().filter(|o| *o < self.entries.len())
    }

    /// Returns the term at `index`, or `None` if the index is compacted or past the end.
    pub(crate) fn term(&self, index: Index) -> Option<Term> {
        if index == self.base.index {
            return Some(self.base.term);
        }
        self.offset(index).map(|o| self.entries[o].term)
    }

    /// Returns whether the log has an entry with this index and term.
    pub(crate) fn has(&self, position: Position) -> bool {
        self.term(position.index) == Some(position.term)
    }

    /// Returns the backup hint for a failed consistency check at `index`.
    pub(crate) fn conflict(&self, index: Index) -> Conflict {
        let Some(term) = self.term(index) else {
            return Conflict { term: None, first: self.last().index.next() };
        };
        // Terms never decrease along a log.
        let before = self.entries.partition_point(|e| e.term < term);
        let first = match self.entries.get(before) {
            _ if self.base.term == term => self.base.index,
            Some(entry) => entry.index,
            None => index,
        };
        Conflict { term: Some(term), first }
    }

    /// Returns the last index before `below` whose entry has this term.
    pub(crate) fn last_of(&self, term: Term, below: Index) -> Option<Index> {
        let after = self.entries.partition_point(|e| e.term <= term);
        let last = after.checked_sub(1).map_or(self.base.index, |at| self.entries[at].index);
        let index = last.min(below.back());
        (index > Index::ZERO && self.term(index) == Some(term)).then_some(index)
    }

    /// Returns the entries in `from..=to`, up to `bytes` in total but at least one.
    pub(crate) fn slice(&self, from: Index, to: Index, bytes: usize) -> Vec<Entry> {
        let Some(start) = self.offset(from) else { return Vec::new() };
        let mut total = 0;
        let count = to.0.saturating_sub(from.0) + 1;
        let capacity =
            (count.min(MAX_PREALLOCATED_ENTRIES) as usize).min(self.entries.len() - start);
        let mut slice = Vec::with_capacity(capacity);
        for entry in self.entries.range(start..) {
            total += entry.size();
            if entry.index > to || (total > bytes && !slice.is_empty()) {
                break;
            }
            slice.push(entry.clone());
        }
        slice
    }

    /// Appends an entry, which must follow the last one.
    pub(crate) fn append(&mut self, entry: Entry) {
        assert_eq!(entry.index, self.last().index.next());
        self.bytes += entry.size();
        self.configurations.extend(configuration(&entry));
        self.entries.push_back(entry);
    }

    /// Removes the entries from `from` on.
    pub(crate) fn truncate(&mut self, from: Index) {
        let Some(offset) = self.offset(from) else { return };
        self.bytes -= self.entries.range(offset..).map(Entry::size).sum::<usize>();
        self.entries.truncate(offset);
        self.configurations.retain(|(index, _)| *index < from || *index == Index::ZERO);
        if self.submitted >= from {
            self.truncate_from =
                Some(self.truncate_from.map_or(from, |truncate_from| truncate_from.min(from)));
            self.submitted = from.back();
        }
        self.limit_stable(from.back());
    }

    /// Replaces the whole log with the leader's checkpoint.
    pub(crate) fn reset(&mut self, checkpoint: Checkpoint) {
        self.entries.clear();
        self.bytes = 0;
        self.configurations = vec![(Index::ZERO, checkpoint.configuration.clone())];
        self.base = checkpoint.last;
        self.submitted = checkpoint.last.index;
        self.checkpoint = Some(checkpoint);
        self.installing = true;
        self.truncate_from = None;
        self.limit_stable(Index::ZERO);
    }

    /// Ensures that no completed or pending write makes an index above `index` stable.
    fn limit_stable(&mut self, index: Index) {
        self.stable = self.stable.min(index);
        for (_, last) in &mut self.in_flight {
            *last = (*last).min(index);
        }
    }

    /// Records a local checkpoint and compacts the log. Entries after `keep` are retained, up to
    /// `keep_bytes` below the checkpoint. Returns the new base if entries were removed.
    pub(crate) fn checkpoint_taken(
        &mut self,
        checkpoint: Checkpoint,
        keep: Index,
        keep_bytes: usize,
    ) -> Option<Index> {
        let last = checkpoint.last.index;
        self.checkpoint = Some(checkpoint);
        let mut offset = self.offset(last)?;
        let mut kept = 0;
        while self.entries[offset].index > keep {
            kept += self.entries[offset].size();
            if kept > keep_bytes {
                break;
            }
            offset = offset.checked_sub(1)?;
        }
        self.base = self.entries[offset].position();
        self.bytes -= self.entries.drain(..=offset).map(|e| e.size()).sum::<usize>();
        // Keep the newest configuration at or below the base.
        let below = self.configurations.partition_point(|(index, _)| *index <= self.base.index);
        self.configurations.drain(..below - 1);
        Some(self.base.index)
    }

    /// Returns the size of the in-memory entries, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the size of the entries after `index`, up to and including `to`.
    pub(crate) fn bytes_between(&self, index: Index, to: Index) -> usize {
        let from = self.offset(index.next()).unwrap_or(self.entries.len());
        let end = self.offset(to.next()).unwrap_or(self.entries.len());
        self.entries.range(from..end.max(from)).map(Entry::size).sum()
    }

    /// Returns the current configuration and its index.
    pub(crate) fn configuration(&self) -> &(Index, Arc<Configuration>) {
        &self.configurations[self.configurations.len() - 1]
    }

    /// Returns the configurations that can still take effect: the one at `commit` and all later
    /// ones.
    pub(crate) fn possible_configurations(&self, commit: Index) -> &[(Index, Arc<Configuration>)] {
        let after = self.configurations.partition_point(|(at, _)| *at <= commit);
        &self.configurations[after.saturating_sub(1)..]
    }

    /// Returns whether the log has changes that no persist contains yet.
    pub(crate) fn dirty(&self) -> bool {
        self.installing || self.truncate_from.is_some() || self.submitted < self.last().index
    }

    /// Moves all unsubmitted changes into `persist`.
    pub(crate) fn submit(&mut self, persist: &mut Persist) {
        if self.installing {
            persist.checkpoint.clone_from(&self.checkpoint);
        }
        persist.truncate = self.truncate_from.take();
        persist.entries = self.slice(self.submitted.next(), self.last().index, usize::MAX);
        self.installing = false;
        self.submitted = self.last().index;
        self.in_flight.push_back((persist.sequence, self.submitted));
    }

    /// Advances the stable index after all persists up to `sequence` have completed.
    pub(crate) fn persisted(&mut self, sequence: Sequence) {
        while let Some((_, last)) = self.in_flight.pop_front_if(|(s, _)| *s <= sequence) {
            self.stable = self.stable.max(last);
        }
    }
}

fn configuration(entry: &Entry) -> Option<(Index, Arc<Configuration>)> {
    match &entry.payload {
        Payload::Configuration(configuration) => Some((entry.index, configuration.clone())),
        _ => None,
    }
}

/// Rejects stored state that the protocol cannot have produced.
fn check(stored: &Stored, base: Position) -> Result<(), Error> {
    let mut newest = Term::ZERO;
    let mut next = None;
    for entry in &stored.entries {
        if entry.index == Index::ZERO || next.is_some_and(|n| n != entry.index) {
            return Err(Error::Stored("entries are not consecutive"));
        }
        if entry.term < newest || entry.term == Term::ZERO {
            return Err(Error::Stored("entry terms decrease"));
        }
        if let Payload::Configuration(configuration) = &entry.payload {
            configuration.check().map_err(Error::Stored)?;
        }
        newest = entry.term;
        next = Some(entry.index.next());
    }
    if stored.entries.first().is_some_and(|e| e.index > base.index.next()) {
        return Err(Error::Stored("entries are missing after the checkpoint"));
    }
    if stored.checkpoint.as_ref().is_some_and(|c| c.configuration.check().is_err()) {
        return Err(Error::Stored("the checkpoint has an invalid configuration"));
    }
    if newest.max(base.term) > stored.hard.term {
        return Err(Error::Stored("the term is older than the log"));
    }
    Ok(())
}

#[cfg(test)]
mod tests;
