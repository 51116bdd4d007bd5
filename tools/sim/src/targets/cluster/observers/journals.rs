//! Wrappers around a session's quorum journals that report to the checkers, and the traps that time
//! faults to a commit or a recovery.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use blockstore::{
    Error,
    quorum::{Batch, JournalStore, Quorum, QuorumJournal, ReplicaSet},
};
use world::World;

use super::Observers;
use crate::targets::blocks::{
    faults::Fault,
    net::{Net, NodeAddr, between},
};

/// The network address of client 0.
pub(in crate::targets::cluster) const CLIENTS: NodeAddr = 1000;
/// How long a client with a partitioned commit waits for the acknowledgements before it is killed.
const COMMIT_WAIT: Duration = Duration::from_millis(100);

/// Lets the next commit of a quorum journal reach only some replicas.
#[derive(Clone, Default)]
pub(in crate::targets::cluster) enum CommitTrap {
    #[default]
    Off,
    /// The commit will reach this many thirds of the replicas.
    Armed(Net, usize),
    /// The commit is in progress.
    Partitioned,
    /// The client waits to be killed. The server is one that the commit has reached.
    Caught { client: u64, server: NodeAddr },
}

/// Kills the next recoverer that must copy batches from a read quorum, before one of its writes.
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
    /// The client's number and machine.
    pub(super) owner: Option<(u64, World)>,
    pub(super) observers: Observers,
}

#[async_trait]
impl JournalStore for ObservedStore {
    async fn choose_servers(&self, offset: u64, quorum: Quorum) -> Result<Vec<u64>, Error> {
        self.store.choose_servers(offset, quorum).await
    }

    async fn open(&self, set: ReplicaSet, copied: u64) -> Result<Arc<dyn QuorumJournal>, Error> {
        let (servers, owner) = (set.servers.clone(), self.owner.clone());
        let (journal, observers) = (self.store.open(set, copied).await?, self.observers.clone());
        Ok(Arc::new(ObservedJournal { journal, servers, session: self.session, owner, observers }))
    }

    async fn seal(&self, set: &ReplicaSet) -> Result<Vec<Batch>, Error> {
        let batches = self.store.seal(set).await?;
        let Observers { quorums, blocks, trap, .. } = &self.observers;
        quorums.lock().sealed(&mut blocks.lock().results, set.session, &batches);
        let needs_copy = quorums.lock().needs_copy(&batches);
        let mut trap = trap.lock();
        if let RecovererTrap::Armed(writes) = *trap
            && needs_copy
        {
            *trap = RecovererTrap::Counting(self.session, writes);
        }
        Ok(batches)
    }

    async fn has_replica(&self, set: &ReplicaSet) -> Result<bool, Error> {
        self.store.has_replica(set).await
    }

    fn remove(&self, set: &ReplicaSet) {
        self.store.remove(set);
    }
}

struct ObservedJournal {
    journal: Arc<dyn QuorumJournal>,
    servers: Vec<NodeAddr>,
    session: u64,
    owner: Option<(u64, World)>,
    observers: Observers,
}

impl ObservedJournal {
    /// If the trap is armed, partitions the client from the first replicas.
    fn pass_trap(&self) {
        let (Some((client, world)), Some(&server)) = (&self.owner, self.servers.last()) else {
            return;
        };
        let trap = Arc::clone(&self.observers.commit_trap);
        let armed = trap.lock().clone();
        let CommitTrap::Armed(net, reached) = armed else { return };
        *trap.lock() = CommitTrap::Partitioned;
        let reached = reached * self.servers.len().div_ceil(3);
        let unreached = &self.servers[..self.servers.len().saturating_sub(reached)];
        net.cut(&between(CLIENTS + client, unreached), Fault::Partition);
        let (client, clock) = (*client, Arc::clone(&world.clock));
        world.spawn("commit trap", async move {
            clock.sleep(COMMIT_WAIT).await;
            let mut trap = trap.lock();
            if matches!(*trap, CommitTrap::Partitioned) {
                *trap = CommitTrap::Caught { client, server };
            }
        });
    }
}

#[async_trait]
impl QuorumJournal for ObservedJournal {
    async fn append(&self, batch: Batch, copied: u64) -> Result<(), Error> {
        self.pass_trap();
        self.journal.append(batch.clone(), copied).await?;
        let Observers { quorums, blocks, .. } = &self.observers;
        quorums.lock().committed(&mut blocks.lock().results, self.session, &batch);
        quorums.lock().commits_on_six += u64::from(self.servers.len() == 6);
        Ok(())
    }

    fn release(&self, copied: u64) {
        self.journal.release(copied);
    }

    fn has_lost_replica(&self) -> bool {
        self.journal.has_lost_replica()
    }
}
