//! The writer of a quorum journal.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use async_trait::async_trait;
use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::sync::Semaphore;
use world::{Budget, World};

use super::detach::DetachOnDrop;
use crate::{
    bug::Bug,
    error::Error,
    ids::ServerId,
    protocol::{
        journal::{JournalId, JournalOp},
        message::Refusal,
        request::{Reply, Request},
        service::Service,
    },
    quorum::{Batch, QuorumJournal},
    timing::JOURNAL_ATTEMPT_TIMEOUT,
};

/// Limit on the unanswered requests to one replica. A replica that falls further behind skips
/// batches, and fetches them from the others.
const MAX_IN_FLIGHT: usize = 16;

/// The connection to one replica.
pub(super) struct Replica {
    pub(super) server: ServerId,
    service: Arc<dyn Service>,
    world: World,
    id: JournalId,
    window: Semaphore,
    /// The server has answered that it does not know the journal.
    is_lost: AtomicBool,
}

impl Replica {
    pub(super) fn new(
        world: &World,
        id: JournalId,
        server: ServerId,
        service: Arc<dyn Service>,
    ) -> Arc<Self> {
        let (window, is_lost) = (Semaphore::new(MAX_IN_FLIGHT), AtomicBool::new(false));
        Arc::new(Self { server, service, world: world.clone(), id, window, is_lost })
    }

    /// Sends one request, which continues if the caller is cancelled.
    pub(super) fn call(self: &Arc<Self>, op: JournalOp) -> DetachOnDrop<Result<Reply, Refusal>> {
        let replica = Arc::clone(self);
        DetachOnDrop::new(&self.world, async move { replica.send(op).await })
    }

    async fn send(&self, op: JournalOp) -> Result<Reply, Refusal> {
        let unanswered = Refusal::Waiting(self.server);
        let _permit = self.window.try_acquire().map_err(|_| unanswered.clone())?;
        let deadline = self.world.clock.now() + JOURNAL_ATTEMPT_TIMEOUT;
        let reply = self.service.call(Request::Journal(self.id, op), deadline).await;
        let reply = reply.map_err(|_| unanswered)?.into_result()?;
        self.is_lost.fetch_or(reply == Reply::UnknownJournal, Relaxed);
        Ok(reply)
    }
}

/// The open replicas of one journal.
pub(super) struct Writer {
    pub(super) replicas: Vec<Arc<Replica>>,
    pub(super) write_quorum: usize,
}

impl Writer {
    /// Sends `op` to all replicas, and waits until `needed` of them have executed it.
    pub(super) async fn execute(&self, op: JournalOp, needed: usize) -> Result<(), Error> {
        let calls = self.replicas.iter().map(|replica| {
            let call = replica.call(op.clone());
            async move { (replica.server, call.await) }
        });
        let mut calls: FuturesUnordered<_> = calls.collect();
        let mut done = 0;
        let mut failed = Vec::new();
        while done < needed {
            match calls.next().await.filter(|_| self.replicas.len() - failed.len() >= needed) {
                Some((_, Ok(Reply::Done { .. }))) => done += 1,
                Some((_, Err(Refusal::Fenced(session)))) => return Err(Error::Fenced(session.0)),
                Some((server, _)) => failed.push(server.to_string()),
                None => return Err(Error::Stalled { server: failed.join(", ") }),
            }
        }
        Ok(())
    }
}

#[async_trait]
impl QuorumJournal for Writer {
    async fn append(&self, batch: Batch, copied: u64) -> Result<(), Error> {
        let needed = if Bug::CommitOnOneReplica.is_enabled() { 1 } else { self.write_quorum };
        let bytes = batch.bytes.len() as u64;
        self.execute(JournalOp::Append { batch, copied }, needed).await?;
        self.replicas.first().inspect(|replica| Budget::of(&replica.world).earn(bytes));
        Ok(())
    }

    fn release(&self, copied: u64) {
        for replica in &self.replicas {
            drop(replica.call(JournalOp::Release { copied }));
        }
    }

    fn has_lost_replica(&self) -> bool {
        self.replicas.iter().any(|replica| replica.is_lost.load(Relaxed))
    }
}
