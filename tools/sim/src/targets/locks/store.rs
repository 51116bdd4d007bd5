//! The data that the locks protect: a shared store with one value per name, and one journal per
//! session. The store rejects writes of fenced sessions.

use std::collections::{BTreeMap, BTreeSet};

use lockservice::{Grant, Held, Mode, Name, SessionId};

/// The stored values, the journals, and the expected values.
#[derive(Default)]
pub(super) struct Store {
    values: BTreeMap<Name, u64>,
    fenced: BTreeSet<SessionId>,
    journals: BTreeMap<SessionId, BTreeMap<Name, (u64, Grant)>>,
    /// The last value written under a lock, even if it has not reached the store.
    latest: BTreeMap<Name, u64>,
    /// The writes that were applied, by session and write number.
    applied: BTreeSet<(SessionId, u64)>,
    next: u64,
}

impl Store {
    /// Records a write under an exclusive lock in the session's journal. Returns the new value.
    pub(super) fn write(&mut self, session: SessionId, name: Name, grant: Grant) -> u64 {
        self.next += 1;
        self.latest.insert(name, self.next);
        self.journals.entry(session).or_default().insert(name, (self.next, grant));
        self.next
    }

    pub(super) fn read(&self, name: Name) -> u64 {
        self.values.get(&name).copied().unwrap_or_default()
    }

    pub(super) fn latest(&self, name: Name) -> u64 {
        self.latest.get(&name).copied().unwrap_or_default()
    }

    /// Applies a write-back, ignoring duplicates. Returns false if the session is fenced.
    pub(super) fn write_back(
        &mut self,
        session: SessionId,
        number: u64,
        values: &[(Name, u64)],
    ) -> bool {
        if self.fenced.contains(&session) {
            return false;
        }
        if !self.applied.insert((session, number)) {
            return true;
        }
        for &(name, value) in values {
            self.values.insert(name, value);
            if let Some(journal) = self.journals.get_mut(&session)
                && journal.get(&name).is_some_and(|(journaled, _)| *journaled == value)
            {
                journal.remove(&name);
            }
        }
        true
    }

    /// Gives a session a placeholder record, for a real journal that is kept elsewhere.
    pub(super) fn add_placeholder_record(&mut self, session: SessionId) {
        self.journals.entry(session).or_default().insert(Name(0), (0, Grant(0)));
    }

    /// Drops a session's journal after it has been replayed elsewhere.
    pub(super) fn drop_journal(&mut self, session: SessionId) {
        self.journals.remove(&session);
    }

    pub(super) fn fence(&mut self, session: SessionId) {
        self.fenced.insert(session);
    }

    pub(super) fn is_fenced(&self, session: SessionId) -> bool {
        self.fenced.contains(&session)
    }

    /// Returns whether the session's journal has no records left to replay.
    pub(super) fn is_replayed(&self, session: SessionId) -> bool {
        self.journals.get(&session).is_none_or(BTreeMap::is_empty)
    }

    /// Replays the records of `dead` that were written under a grant that it still held. Returns
    /// false if `by` is fenced.
    pub(super) fn replay(&mut self, dead: SessionId, held: &[Held], by: SessionId) -> bool {
        if self.fenced.contains(&by) {
            return false;
        }
        for (name, (value, grant)) in self.journals.remove(&dead).unwrap_or_default() {
            let still_held = |held: &Held| {
                held.span.contains(name) && held.mode == Mode::Exclusive && held.grant == grant
            };
            if held.iter().any(still_held) {
                self.values.insert(name, value);
            }
        }
        true
    }
}
