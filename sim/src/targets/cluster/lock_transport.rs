//! The lock service's RPCs over the simulated network.
//!
//! Calls can be lost or delayed independently. Streams keep their order, stall during a partition,
//! and end if it lasts.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use futures_util::StreamExt;
use lockservice::{
    Error, Grant, SessionId,
    message::{Assignment, Client, Event, LockOp, LockRows, Opened, Renewal, Seq, SessionRow},
    registry::{Op, OpResults, Query, QueryResults, Revision, Store, WatchBatches, WatchSpec},
    service::{Events, Service},
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use world::Time;

use crate::targets::blocks::net::ServiceConnection;

/// How long a stream can stall before its connection is closed.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// A connection to one coordinator's lock service.
pub(super) type LockConnection = ServiceConnection<dyn Service>;

impl LockConnection {
    async fn relay<R: Send + 'static, F>(
        &self,
        deadline: Time,
        call: impl FnOnce(Arc<dyn Service>, Time) -> F + Send,
    ) -> Result<R, Error>
    where
        F: Future<Output = Result<R, Error>> + Send + 'static,
    {
        self.ask(deadline, call).await.unwrap_or(Err(Error::Unreachable))
    }

    /// Forwards a stream from the coordinator to the client.
    fn forward<T: Send + 'static>(
        &self,
        mut events: futures_util::stream::BoxStream<'static, T>,
    ) -> futures_util::stream::BoxStream<'static, T> {
        let (sender, receiver) = mpsc::channel(64);
        let (net, local, from) = (self.net.clone(), self.local, self.remote);
        let Some((remote_world, _)) = self.service_slot.lock().clone() else {
            return futures_util::stream::empty().boxed();
        };
        let world = remote_world.clone();
        remote_world.spawn("stream", async move {
            while let Some(event) = events.next().await {
                let began = world.clock.now();
                // Retransmit a lost item, as TCP would.
                while !net.transmit(&world, from, local).await {
                    if world.clock.now().since(began) > STALL_TIMEOUT || sender.is_closed() {
                        return;
                    }
                    world.clock.sleep(Duration::from_millis(50)).await;
                }
                if sender.send(event).await.is_err() {
                    return;
                }
            }
        });
        ReceiverStream::new(receiver).boxed()
    }
}

#[async_trait]
impl Store for LockConnection {
    async fn change(
        &self,
        session: SessionId,
        seq: Seq,
        ops: &[Op],
        deadline: Time,
    ) -> Result<OpResults, Error> {
        let ops = ops.to_vec();
        self.relay(deadline, move |service_slot, until| async move {
            service_slot.change(session, seq, &ops, until).await
        })
        .await
    }

    async fn read(
        &self,
        questions: &[Query],
        seen: Revision,
        deadline: Time,
    ) -> Result<QueryResults, Error> {
        let questions = questions.to_vec();
        self.relay(deadline, move |service_slot, until| async move {
            service_slot.read(&questions, seen, until).await
        })
        .await
    }

    async fn sync(&self, deadline: Time) -> Result<Revision, Error> {
        self.relay(deadline, |service_slot, until| async move { service_slot.sync(until).await })
            .await
    }

    async fn watch(
        &self,
        watching: WatchSpec,
        seen: Revision,
        deadline: Time,
    ) -> Result<WatchBatches, Error> {
        let batches = self
            .relay(deadline, move |service_slot, until| async move {
                service_slot.watch(watching, seen, until).await
            })
            .await?;
        Ok(self.forward(batches))
    }
}

#[async_trait]
impl Service for LockConnection {
    async fn open(&self, client: Client, replace: bool, deadline: Time) -> Result<Opened, Error> {
        self.relay(deadline, move |service_slot, until| async move {
            service_slot.open(client, replace, until).await
        })
        .await
    }

    async fn request(
        &self,
        session: SessionId,
        seq: Seq,
        ops: &[LockOp],
        deadline: Time,
    ) -> Result<(), Error> {
        let ops = ops.to_vec();
        self.relay(deadline, move |service_slot, until| async move {
            service_slot.request(session, seq, &ops, until).await
        })
        .await
    }

    async fn listen(&self, session: SessionId, deadline: Time) -> Result<Events, Error> {
        let events: futures_util::stream::BoxStream<'static, Vec<Event>> = self
            .relay(deadline, move |service_slot, until| async move {
                service_slot.listen(session, until).await
            })
            .await?;
        Ok(self.forward(events))
    }

    async fn renew(
        &self,
        session: SessionId,
        renewal: Renewal,
        deadline: Time,
    ) -> Result<(), Error> {
        self.relay(deadline, move |service_slot, until| async move {
            service_slot.renew(session, renewal, until).await
        })
        .await
    }

    async fn close(&self, session: SessionId, deadline: Time) -> Result<(), Error> {
        self.relay(deadline, move |service_slot, until| async move {
            service_slot.close(session, until).await
        })
        .await
    }

    async fn recovered(
        &self,
        dead: SessionId,
        by: SessionId,
        seen: Grant,
        deadline: Time,
    ) -> Result<(), Error> {
        self.relay(deadline, move |service_slot, until| async move {
            service_slot.recovered(dead, by, seen, until).await
        })
        .await
    }

    async fn sessions(&self, deadline: Time) -> Result<Vec<SessionRow>, Error> {
        self.relay(
            deadline,
            |service_slot, until| async move { service_slot.sessions(until).await },
        )
        .await
    }

    async fn locks(&self, deadline: Time) -> Result<LockRows, Error> {
        self.relay(deadline, |service_slot, until| async move { service_slot.locks(until).await })
            .await
    }

    async fn groups(&self, deadline: Time) -> Result<Assignment, Error> {
        self.relay(deadline, |service_slot, until| async move { service_slot.groups(until).await })
            .await
    }
}
