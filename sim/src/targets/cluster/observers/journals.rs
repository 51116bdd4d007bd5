//! Wrappers around a session's quorum journals that report to the checkers, and the trap that kills a
//! recoverer halfway.

use std::sync::Arc;

use async_trait::async_trait;
use blockstore::{
    Error,
    quorum::{Batch, JournalStore, Quorum, QuorumJournal, ReplicaSet},
};

use super::Observers;

/// Kills the next recoverer that finds batches on a read quorum, before one of its writes.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(in crate::targets::cluster) enum RecovererTrap {
    #[default]
    Off,
    /// The recoverer will complete this many writes of journals.
    Armed(u64),
    /// This session has sealed, and has this many writes left.
    Counting(u64, u64),
    /// This client waits to be killed.
    Caught(u64),
}

impl RecovererTrap {
    /// Counts a write of a journal. Returns whether `session` must stop before that write.
    pub(super) fn stops(&mut self, session: u64) -> bool {
        let Self::Counting(recoverer, left) = self else { return false };
        if *recoverer != session {
            return false;
        }
        let Some(fewer) = left.checked_sub(1) else { return true };
        *left = fewer;
        false
    }
}

pub(super) struct ObservedStore {
    pub(super) store: Arc<dyn JournalStore>,
    pub(super) session: u64,
    pub(super) observers: Observers,
}

#[async_trait]
impl JournalStore for ObservedStore {
    async fn choose_servers(&self, offset: u64, quorum: Quorum) -> Result<Vec<u64>, Error> {
        self.store.choose_servers(offset, quorum).await
    }

    async fn open(&self, set: ReplicaSet, copied: u64) -> Result<Arc<dyn QuorumJournal>, Error> {
        let (journal, observers) = (self.store.open(set, copied).await?, self.observers.clone());
        Ok(Arc::new(ObservedJournal { journal, session: self.session, observers }))
    }

    async fn seal(&self, set: &ReplicaSet) -> Result<Vec<Batch>, Error> {
        let batches = self.store.seal(set).await?;
        let Observers { quorums, blocks, trap, .. } = &self.observers;
        quorums.lock().sealed(&mut blocks.lock().results, set.session, &batches);
        let mut trap = trap.lock();
        if let RecovererTrap::Armed(writes) = *trap
            && !batches.is_empty()
        {
            *trap = RecovererTrap::Counting(self.session, writes);
        }
        Ok(batches)
    }

    fn remove(&self, set: &ReplicaSet) {
        self.store.remove(set);
    }
}

struct ObservedJournal {
    journal: Arc<dyn QuorumJournal>,
    session: u64,
    observers: Observers,
}

#[async_trait]
impl QuorumJournal for ObservedJournal {
    async fn append(&self, batch: Batch, copied: u64) -> Result<(), Error> {
        self.journal.append(batch.clone(), copied).await?;
        let Observers { quorums, blocks, .. } = &self.observers;
        quorums.lock().committed(&mut blocks.lock().results, self.session, &batch);
        Ok(())
    }

    fn release(&self, copied: u64) {
        self.journal.release(copied);
    }

    fn has_lost_replica(&self) -> bool {
        self.journal.has_lost_replica()
    }
}
