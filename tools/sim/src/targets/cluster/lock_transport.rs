//! The lock service's RPCs over the simulated network.
//!
//! Calls can be lost or delayed independently. Streams keep their order, stall during a partition,
//! and end if it lasts.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use futures_util::{StreamExt, stream::BoxStream};
use lockservice::{
    Error, Forfeited, Grant, Mode, Namespace, Reports, Resume, SessionId, Span, Transfer,
    Transferred,
    message::{Assignment, Client, Event, LockOp, LockRows, Opened, Renewal, Seq, SessionRow},
    registry::{Op, OpResults, Query, QueryResults, Revision, Store, WatchBatches, WatchSpec},
    relay::Relay,
    service::{Events, Service},
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use world::{Time, World};

use crate::targets::blocks::net::{NodeAddr, ServiceConnection};
use lockservice::{
    LockGroup, MoveId, Name, Shard,
    message::{GroupCommand, GroupPart, GroupReply, LoadRow, LocksToRecover},
};

/// How long a stream can stall before its connection is closed.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// A connection to one coordinator's lock service.
pub(super) type LockConnection = ServiceConnection<dyn Service>;

impl LockConnection {
    async fn call<R: Send + 'static, F>(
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
    fn forward<T: Send + 'static>(&self, items: BoxStream<'static, T>) -> BoxStream<'static, T> {
        let Some((remote_world, _)) = self.service_slot.lock().clone() else {
            return futures_util::stream::empty().boxed();
        };
        self.transmit(&remote_world, (self.remote, self.local), items)
    }

    /// Carries a stream over the network. `world` is the sender's machine.
    fn transmit<T: Send + 'static>(
        &self,
        world: &World,
        (from, to): (NodeAddr, NodeAddr),
        mut items: BoxStream<'static, T>,
    ) -> BoxStream<'static, T> {
        let (sender, receiver) = mpsc::channel(64);
        let (net, task_world) = (self.net.clone(), world.clone());
        world.spawn("stream", async move {
            let clock = &task_world.clock;
            while let Some(item) = items.next().await {
                let began = clock.now();
                // Retransmit a lost item, as TCP would.
                while !net.transmit(&task_world, from, to).await {
                    if clock.now().since(began) > STALL_TIMEOUT || sender.is_closed() {
                        return;
                    }
                    clock.sleep(Duration::from_millis(50)).await;
                }
                if sender.send(item).await.is_err() {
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
        self.call(deadline, move |service_slot, until| async move {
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
        self.call(deadline, move |service_slot, until| async move {
            service_slot.read(&questions, seen, until).await
        })
        .await
    }

    async fn sync(&self, deadline: Time) -> Result<Revision, Error> {
        self.call(deadline, |service_slot, until| async move { service_slot.sync(until).await })
            .await
    }

    async fn watch(
        &self,
        watching: WatchSpec,
        seen: Revision,
        deadline: Time,
    ) -> Result<WatchBatches, Error> {
        let batches = self
            .call(deadline, move |service_slot, until| async move {
                service_slot.watch(watching, seen, until).await
            })
            .await?;
        Ok(self.forward(batches))
    }
}

#[async_trait]
impl Service for LockConnection {
    async fn open(&self, client: Client, replace: bool, deadline: Time) -> Result<Opened, Error> {
        self.call(deadline, move |service_slot, until| async move {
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
        self.call(deadline, move |service_slot, until| async move {
            service_slot.request(session, seq, &ops, until).await
        })
        .await
    }

    async fn listen(&self, session: SessionId, deadline: Time) -> Result<Events, Error> {
        let events: BoxStream<'static, Vec<Event>> = self
            .call(deadline, move |service_slot, until| async move {
                service_slot.listen(session, until).await
            })
            .await?;
        Ok(self.forward(events))
    }

    async fn relay(
        &self,
        session: SessionId,
        namespace: Namespace,
        deadline: Time,
    ) -> Result<Relay, Error> {
        let Relay { sender, incoming } = self
            .call(deadline, move |service_slot, until| async move {
                service_slot.relay(session, namespace, until).await
            })
            .await?;
        let (queue, queued) = mpsc::channel(1024);
        let queued = ReceiverStream::new(queued).boxed();
        let receive = self.transmit(&self.world, (self.local, self.remote), queued);
        let receive = receive.for_each(move |envelope| {
            sender(envelope);
            std::future::ready(())
        });
        // As over gRPC, the coordinator receives for as long as it sends.
        let incoming = self.forward(incoming.take_until(Box::pin(receive)).boxed());
        Ok(Relay { sender: Arc::new(move |envelope| drop(queue.try_send(envelope))), incoming })
    }

    async fn renew(
        &self,
        session: SessionId,
        renewal: Renewal,
        deadline: Time,
    ) -> Result<(), Error> {
        self.call(deadline, move |service_slot, until| async move {
            service_slot.renew(session, renewal, until).await
        })
        .await
    }

    async fn resume(&self, resume: Resume, deadline: Time) -> Result<Forfeited, Error> {
        self.call(deadline, move |service_slot, until| async move {
            service_slot.resume(resume, until).await
        })
        .await
    }

    async fn retain(
        &self,
        session: SessionId,
        retention: Duration,
        deadline: Time,
    ) -> Result<(), Error> {
        self.call(deadline, move |service_slot, until| async move {
            service_slot.retain(session, retention, until).await
        })
        .await
    }

    async fn report_crash(
        &self,
        session: SessionId,
        nonce: u64,
        is_cache_gone: bool,
        deadline: Time,
    ) -> Result<(), Error> {
        self.call(deadline, move |service_slot, until| async move {
            service_slot.report_crash(session, nonce, is_cache_gone, until).await
        })
        .await
    }

    async fn find_silent_blockers(
        &self,
        session: SessionId,
        spans: &[Span],
        mode: Mode,
        deadline: Time,
    ) -> Result<Vec<bool>, Error> {
        let spans = spans.to_vec();
        self.call(deadline, move |service_slot, until| async move {
            service_slot.find_silent_blockers(session, &spans, mode, until).await
        })
        .await
    }

    async fn expire_silent(
        &self,
        namespace: Namespace,
        only: Option<SessionId>,
        deadline: Time,
    ) -> Result<(), Error> {
        self.call(deadline, move |service_slot, until| async move {
            service_slot.expire_silent(namespace, only, until).await
        })
        .await
    }

    async fn transfer(&self, transfer: Transfer, deadline: Time) -> Result<Transferred, Error> {
        self.call(deadline, move |service_slot, until| async move {
            service_slot.transfer(transfer, until).await
        })
        .await
    }

    async fn close(&self, session: SessionId, deadline: Time) -> Result<(), Error> {
        self.call(deadline, move |service_slot, until| async move {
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
        self.call(deadline, move |service_slot, until| async move {
            service_slot.recovered(dead, by, seen, until).await
        })
        .await
    }

    async fn list_sessions(
        &self,
        reports: Reports,
        deadline: Time,
    ) -> Result<Vec<SessionRow>, Error> {
        self.call(deadline, move |service_slot, until| {
            let reports = reports.clone();
            async move { service_slot.list_sessions(reports, until).await }
        })
        .await
    }

    async fn locks(&self, deadline: Time) -> Result<LockRows, Error> {
        self.call(deadline, |service_slot, until| async move { service_slot.locks(until).await })
            .await
    }

    async fn groups(&self, deadline: Time) -> Result<Assignment, Error> {
        self.call(deadline, |service_slot, until| async move { service_slot.groups(until).await })
            .await
    }

    async fn open_owned(
        &self,
        _: Client,
        _: bool,
        _: wire::rights::SessionOwner,
        _: Time,
    ) -> Result<Opened, Error> {
        unreachable!()
    }

    fn shard(&self, _: Shard) -> Option<Arc<dyn Service>> {
        None
    }

    async fn load(&self, _: Time) -> Result<Vec<LoadRow>, Error> {
        unreachable!()
    }

    async fn estate(&self, _: SessionId, _: Time) -> Result<LocksToRecover, Error> {
        unreachable!()
    }

    async fn direct(&self, _: GroupCommand, _: Time) -> Result<GroupReply, Error> {
        unreachable!()
    }

    async fn export(&self, _: LockGroup, _: MoveId, _: Name, _: Time) -> Result<GroupPart, Error> {
        unreachable!()
    }

    async fn accuse(&self, _: SessionId, _: bool, _: Time) -> Result<(), Error> {
        unreachable!()
    }
}
