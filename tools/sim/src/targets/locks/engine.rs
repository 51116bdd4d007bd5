//! Connects a lock server to a simulated Raft member.
//!
//! The server queues proposals and read barriers here. The schedule passes them to the member and
//! returns the results.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{StreamExt as _, stream::BoxStream};
use lockservice::{Error, Table, engine::Engine, message::Command};
use parking_lot::Mutex;
use raft::Ticket;
use tokio::sync::oneshot;
use world::{Time, World};

use super::state_machine::Replica;

/// A server's request to its Raft member.
pub(super) enum EngineRequest {
    Propose(Bytes),
    Barrier,
}

type EngineResult = Result<Bytes, Error>;

/// Requests that are queued or waiting for a result.
#[derive(Default)]
pub(super) struct EngineRequests {
    /// Requests that no member has received yet, each with the member's index.
    pub(super) queued: VecDeque<(usize, Ticket, EngineRequest)>,
    pub(super) waiting: BTreeMap<Ticket, oneshot::Sender<EngineResult>>,
    next: u64,
}

impl EngineRequests {
    /// Returns a unique ticket.
    fn ticket(&mut self) -> Ticket {
        self.next += 1;
        Ticket(self.next)
    }

    /// Removes the oldest request whose member is not paused.
    pub(super) fn pop_first(
        &mut self,
        is_running: impl Fn(usize) -> bool,
    ) -> Option<(usize, Ticket, EngineRequest)> {
        let at = self.queued.iter().position(|(member_index, ..)| is_running(*member_index))?;
        self.queued.remove(at)
    }

    pub(super) fn complete(&mut self, ticket: Ticket, result: EngineResult) {
        if let Some(waiter) = self.waiting.remove(&ticket) {
            // The server may have stopped waiting.
            let _ = waiter.send(result);
        }
    }
}

/// The [`Engine`] of one coordinator's server.
pub(crate) struct MemberEngine {
    pub(super) world: World,
    pub(super) member_index: usize,
    pub(super) replica: Arc<Mutex<Replica>>,
    pub(super) requests: Arc<Mutex<EngineRequests>>,
}

impl MemberEngine {
    async fn submit(&self, request: EngineRequest, deadline: Time) -> EngineResult {
        let (sender, receiver) = oneshot::channel();
        {
            let mut requests = self.requests.lock();
            let ticket = requests.ticket();
            requests.waiting.insert(ticket, sender);
            requests.queued.push_back((self.member_index, ticket, request));
        }
        match self.world.until(deadline, receiver).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) | Err(_) => Err(Error::Unreachable),
        }
    }
}

#[async_trait]
impl Engine for MemberEngine {
    async fn propose(&self, command: Command, deadline: Time) -> Result<Bytes, Error> {
        self.submit(EngineRequest::Propose(command.encode().into()), deadline).await
    }

    async fn barrier(&self, deadline: Time) -> Result<(), Error> {
        self.submit(EngineRequest::Barrier, deadline).await.map(|_| ())
    }

    fn look(&self, look: &mut dyn FnMut(&mut Table)) {
        look(&mut self.replica.lock().table);
    }

    fn leading(&self) -> Option<u64> {
        self.replica.lock().leading
    }

    fn moves(&self) -> BoxStream<'static, ()> {
        self.replica.lock().changed.subscribe().into_changes().boxed()
    }
}
