//! The registry on a coordinator: writes go through the log, and reads use the local replica.

use async_trait::async_trait;
use futures_util::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use world::Time;

use super::Server;
use crate::{
    protocol::{
        error::Error,
        message::{Command, Reply, Seq},
        name::SessionId,
    },
    registry::{Op, OpResults, Query, QueryResults, Revision, Store, WatchBatches, WatchSpec},
};

impl Server {
    /// Waits until this replica's registry is at `seen` or later.
    async fn catch_up(&self, seen: Revision, deadline: Time) -> Result<(), Error> {
        loop {
            let changed = self.changed.notified();
            if self.look(|table| table.tree().revision()) >= seen {
                return Ok(());
            }
            if self.world.until(deadline, changed).await.is_err() {
                return Err(Error::Unreachable);
            }
        }
    }
}

#[async_trait]
impl Store for Server {
    async fn change(
        &self,
        session: SessionId,
        seq: Seq,
        ops: &[Op],
        deadline: Time,
    ) -> Result<OpResults, Error> {
        let command = Command::Tree { session, seq, ops: ops.to_vec() };
        match self.propose(command, deadline).await? {
            Reply::Tree(changed) => Ok(changed),
            other => {
                Err(Error::Protocol(format!("unexpected reply to registry operations: {other:?}")))
            }
        }
    }

    async fn read(
        &self,
        queries: &[Query],
        seen: Revision,
        deadline: Time,
    ) -> Result<QueryResults, Error> {
        self.catch_up(seen, deadline).await?;
        Ok(self.look(|table| {
            let tree = table.tree();
            let results = queries.iter().map(|query| tree.read(query)).collect();
            QueryResults { revision: tree.revision(), results }
        }))
    }

    async fn sync(&self, deadline: Time) -> Result<Revision, Error> {
        self.engine.barrier(deadline).await?;
        Ok(self.look(|table| table.tree().revision()))
    }

    async fn watch(
        &self,
        watching: WatchSpec,
        seen: Revision,
        deadline: Time,
    ) -> Result<WatchBatches, Error> {
        self.catch_up(seen, deadline).await?;
        let mut inner = self.inner.lock();
        let mut stream = None;
        self.engine.look(&mut |table| {
            stream = inner.watchers.add(table.tree_mut(), watching.clone());
        });
        stream.map(|receiver| ReceiverStream::new(receiver).boxed()).ok_or(Error::Full)
    }
}
