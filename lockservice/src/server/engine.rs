//! The interface between the server and whatever replicates the lock table.
//!
//! [`Replicated`] uses Raft. [`InMemory`] is an unreplicated table for tests.

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{StreamExt, stream::BoxStream};
use parking_lot::Mutex;
use tokio_stream::wrappers::WatchStream;
use wire::Version;
use world::{Time, watch};

use replica::{Host, Role};

use crate::{
    protocol::{error::Error, message::Command},
    table::Table,
};

/// A replicated table.
#[async_trait]
pub trait Engine: Send + Sync + 'static {
    /// Commits a command and returns the table's encoded reply.
    async fn propose(&self, command: Command, deadline: Time) -> Result<Bytes, Error>;
    /// A linearizable read barrier: confirms that this replica led at some point during the call,
    /// and has applied everything committed before the call.
    async fn barrier(&self, deadline: Time) -> Result<(), Error>;
    /// Calls the closure exactly once with this replica's table.
    fn look(&self, visit: &mut dyn FnMut(&mut Table));
    /// The current term, if this replica is the leader and has applied an entry of that term.
    fn leading(&self) -> Option<u64>;
    /// Yields whenever an entry is applied or the role changes.
    fn moves(&self) -> BoxStream<'static, ()>;
    /// The version by whose rules all replicas apply commands.
    fn version(&self) -> Version {
        wire::VERSIONS.newest
    }
}

/// An in-memory table that is always the leader.
pub struct InMemory {
    table: Mutex<Table>,
    applied: watch::Sender<u64>,
}

impl Default for InMemory {
    fn default() -> Self {
        Self { table: Mutex::new(Table::new()), applied: watch::Sender::new(0) }
    }
}

#[async_trait]
impl Engine for InMemory {
    async fn propose(&self, command: Command, _: Time) -> Result<Bytes, Error> {
        let reply = self.table.lock().handle(command);
        self.applied.send_modify(|applied| *applied += 1);
        Ok(reply.encode().into())
    }

    async fn barrier(&self, _: Time) -> Result<(), Error> {
        Ok(())
    }

    fn look(&self, visit: &mut dyn FnMut(&mut Table)) {
        visit(&mut self.table.lock());
    }

    fn leading(&self) -> Option<u64> {
        Some(1)
    }

    fn moves(&self) -> BoxStream<'static, ()> {
        self.applied.subscribe().into_changes().boxed()
    }
}

/// This node's replica of a table in a Raft group.
pub struct Replicated {
    host: Host<Table>,
    role: tokio::sync::watch::Receiver<Role>,
}

impl Replicated {
    /// The table of `host`.
    #[must_use]
    pub fn new(host: Host<Table>) -> Self {
        let role = host.role();
        Self { host, role }
    }
}

fn convert_error(error: replica::Error) -> Error {
    match error {
        replica::Error::NotLeader { leader } => {
            Error::NotLeader { leader: leader.map(|node| node.0) }
        }
        error => {
            tracing::debug!(%error, "the lock service's Raft group is unavailable");
            Error::Unreachable
        }
    }
}

#[async_trait]
impl Engine for Replicated {
    async fn propose(&self, command: Command, deadline: Time) -> Result<Bytes, Error> {
        let entry = command.encode();
        Command::decode(&entry).map_err(|error| Error::Protocol(error.to_string()))?;
        self.host.propose(entry.into(), deadline).await.map_err(convert_error)
    }

    async fn barrier(&self, deadline: Time) -> Result<(), Error> {
        self.host.barrier(deadline).await.map_err(convert_error)
    }

    fn look(&self, visit: &mut dyn FnMut(&mut Table)) {
        self.host.with(|table| visit(table));
    }

    fn leading(&self) -> Option<u64> {
        match *self.role.borrow() {
            Role::Leader { term, ready: true } => Some(term.0),
            _ => None,
        }
    }

    fn moves(&self) -> BoxStream<'static, ()> {
        let role = WatchStream::from_changes(self.host.role()).map(|_| ());
        let applied = WatchStream::from_changes(self.host.applied()).map(|_| ());
        futures_util::stream::select(role, applied).boxed()
    }

    fn version(&self) -> Version {
        self.host.version()
    }
}
