//! The simulated network between lock clients and coordinators.
//!
//! A call consists of a request, a task on the coordinator, and a reply. If either message is lost,
//! the caller times out. A stream keeps its order like a connection, and ends when the link is cut
//! or the coordinator dies. Messages keep travelling while a machine is frozen.

use std::{collections::BTreeMap, future::Future, sync::Arc, time::Duration};

use async_trait::async_trait;
use futures_util::{FutureExt as _, StreamExt as _, future::BoxFuture, stream::BoxStream};
use lockservice::{
    Error, Forfeited, Grant, LockGroup, MoveId, Name, Namespace, Reports, Resume, Server, Service,
    SessionId, Shard, Transfer, Transferred,
    message::{
        Assignment, Client, GroupCommand, GroupPart, GroupReply, LockOp, LockRows, LocksToRecover,
        Opened, Renewal, Seq, SessionRow,
    },
    registry::{Op, OpResults, Query, QueryResults, Revision, Store, WatchBatches, WatchSpec},
    service::Events,
};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use world::{Time, World};

use super::check::LockChecker;
use crate::runtime::rng::Rng;
use lockservice::{Mode, Span, message::LoadRow};

/// A running coordinator's world and its servers by shard; `None` while it is down.
pub(super) type RunningCoordinator = Option<(World, Vec<Arc<Server>>)>;

/// The state of all links. End times are in true time.
pub(super) struct Links {
    rng: Rng,
    /// The percentage of messages that are subject to loss, duplication or delay.
    pub(super) fault_percent: u64,
    /// By client and coordinator: the time until which the link is cut.
    cut: BTreeMap<(usize, usize), Time>,
    /// By link: the time until which streams are held back without loss.
    slow: BTreeMap<(usize, usize), Time>,
    /// By client: the time until which its streams drop everything. The streams end afterwards.
    blackholed: BTreeMap<usize, Time>,
    /// Clients whose next renewal gets a late reply, followed by a partition of this length.
    late_renewals: BTreeMap<usize, Duration>,
    pub(super) fault_counts: BTreeMap<&'static str, u64>,
    pub(super) running: Vec<RunningCoordinator>,
}

/// The maximum latency of an ordinary message, in milliseconds.
const MAX_LATENCY_MILLIS: u64 = 8;
/// The maximum extra latency of a delayed message, in milliseconds.
const MAX_DELAY_MILLIS: u64 = 400;
/// The maximum delay of a late renewal reply, in milliseconds. After a longer one the client would
/// try another coordinator.
const MAX_RENEWAL_DELAY_MILLIS: u64 = 1_450;

impl Links {
    pub(super) fn new(rng: Rng, coordinators: usize, fault_percent: u64) -> Self {
        Self {
            rng,
            fault_percent,
            cut: BTreeMap::new(),
            slow: BTreeMap::new(),
            blackholed: BTreeMap::new(),
            late_renewals: BTreeMap::new(),
            fault_counts: BTreeMap::new(),
            running: (0..coordinators).map(|_| None).collect(),
        }
    }

    pub(super) fn count_fault(&mut self, fault: &'static str) {
        *self.fault_counts.entry(fault).or_default() += 1;
    }

    pub(super) fn cut(&mut self, client: usize, member_index: usize, until: Time) {
        self.cut.insert((client, member_index), until);
    }

    pub(super) fn heal(&mut self) {
        self.fault_percent = 0;
        self.cut.clear();
        self.slow.clear();
        self.blackholed.clear();
        self.late_renewals.clear();
    }

    pub(super) fn slow(&mut self, client: usize, member_index: usize, until: Time) {
        self.count_fault("streams slow");
        self.slow.insert((client, member_index), until);
    }

    pub(super) fn blackhole(&mut self, client: usize, until: Time) {
        self.count_fault("streams that swallow");
        self.blackholed.insert(client, until);
    }

    pub(super) fn delay_renewal(&mut self, client: usize, partition: Duration) {
        self.late_renewals.insert(client, partition);
    }

    /// Consumes a client's renewal fault. Returns the reply's delay and the length of the following
    /// partition.
    fn take_renewal_fault(&mut self, client: usize) -> Option<(Duration, Duration)> {
        let partition = self.late_renewals.remove(&client)?;
        self.count_fault("renewal answered late, then silence");
        Some((self.rng.millis(900, MAX_RENEWAL_DELAY_MILLIS), partition))
    }

    pub(super) fn cut_off(&mut self, client: usize, until: Time) {
        for member_index in 0..self.running.len() {
            self.cut(client, member_index, until);
        }
    }

    /// Returns the end of the link's partition, if it is cut now.
    fn cut_until(&self, link: (usize, usize), now: Time) -> Option<Time> {
        self.cut.get(&link).copied().filter(|until| *until > now)
    }

    /// Returns a message's latency, or `None` if it is lost.
    fn latency(&mut self, link: (usize, usize), now: Time) -> Option<Duration> {
        if self.cut_until(link, now).is_some() {
            self.count_fault("client cut off");
            return None;
        }
        let latency = self.rng.millis(0, MAX_LATENCY_MILLIS);
        let faulty = self.rng.chance(self.fault_percent);
        match self.rng.between(0, 3) {
            0 if faulty => {
                self.count_fault("call or answer lost");
                None
            }
            1 if faulty => {
                self.count_fault("call or answer late");
                Some(latency + self.rng.millis(20, MAX_DELAY_MILLIS))
            }
            _ => Some(latency),
        }
    }
}

/// One client's connection to one coordinator.
#[derive(Clone)]
pub(super) struct Connection {
    /// The client's machine.
    pub(super) client_world: World,
    /// The machine on which messages travel.
    pub(super) network: World,
    pub(super) links: Arc<Mutex<Links>>,
    pub(super) checker: Arc<Mutex<LockChecker>>,
    /// The indexes of the client and the coordinator.
    pub(super) link: (usize, usize),
    /// The shard whose server is called.
    pub(super) shard: usize,
    /// Whether the current call is a lease renewal.
    pub(super) renewal: bool,
}

/// The server-side timeout of a call.
const SERVER_TIMEOUT: Duration = Duration::from_secs(2);

type Handler<R> =
    Arc<dyn Fn(Arc<Server>, Time) -> BoxFuture<'static, Result<R, Error>> + Send + Sync>;

impl Connection {
    async fn call<R: Send + 'static>(
        &self,
        deadline: Time,
        handler: Handler<R>,
    ) -> Result<R, Error> {
        let (sender, mut receiver) = mpsc::channel(2);
        let copies = {
            let mut links = self.links.lock();
            let fault_percent = links.fault_percent;
            let twice = links.rng.chance(fault_percent / 3);
            if twice {
                links.count_fault("call repeated");
            }
            1 + usize::from(twice)
        };
        for _ in 0..copies {
            let latency = self.links.lock().latency(self.link, self.network.clock.now());
            if let Some(latency) = latency {
                let delivery = self.clone().deliver(latency, Arc::clone(&handler), sender.clone());
                self.network.spawn("call", delivery);
            }
        }
        // `sender` stays open, so that a lost message causes a timeout instead of an error.
        let answer = self.client_world.until(deadline, receiver.recv()).await;
        drop(sender);
        answer.ok().flatten().unwrap_or(Err(Error::Unreachable))
    }

    /// Delivers a call, runs it on the coordinator and sends the reply.
    async fn deliver<R: Send + 'static>(
        self,
        latency: Duration,
        handler: Handler<R>,
        sender: mpsc::Sender<Result<R, Error>>,
    ) {
        self.network.clock.sleep(latency).await;
        let (coordinator, is_cut) = {
            let links = self.links.lock();
            let is_cut = links.cut_until(self.link, self.network.clock.now()).is_some();
            (links.running[self.link.1].clone(), is_cut)
        };
        if is_cut {
            return;
        }
        let server = coordinator.and_then(|(server_world, servers)| {
            Some((server_world, servers.get(self.shard)?.clone()))
        });
        let Some((server_world, server)) = server else {
            // The connection is refused immediately.
            let _ = sender.try_send(Err(Error::Unreachable));
            return;
        };
        let server_deadline = server_world.clock.now() + SERVER_TIMEOUT;
        server_world.clone().spawn("serve", async move {
            let answer = handler(server, server_deadline).await;
            let (mut latency, renewal_fault) = {
                let mut links = self.links.lock();
                let is_renewal = self.renewal && answer.is_ok();
                let renewal_fault =
                    is_renewal.then(|| links.take_renewal_fault(self.link.0)).flatten();
                (links.latency(self.link, self.network.clock.now()), renewal_fault)
            };
            latency = renewal_fault.map(|(late, _)| late).or(latency);
            if let Some(latency) = latency {
                self.network.clone().spawn("answer", async move {
                    self.network.clock.sleep(latency).await;
                    // The caller may have timed out.
                    let _ = sender.try_send(answer);
                    if let Some((_, partition)) = renewal_fault {
                        let until = self.network.clock.now() + partition;
                        self.links.lock().cut_off(self.link.0, until);
                    }
                });
            }
        });
    }

    /// Opens a stream on the coordinator and forwards its items.
    async fn stream<T: Send + 'static>(
        &self,
        deadline: Time,
        handler: Handler<BoxStream<'static, T>>,
    ) -> Result<BoxStream<'static, T>, Error> {
        let connection = self.clone();
        let opened = self.call(
            deadline,
            Arc::new(move |server, until| {
                let (connection, handler) = (connection.clone(), Arc::clone(&handler));
                async move {
                    let server_world = connection.server_world().ok_or(Error::Unreachable)?;
                    let items = handler(server, until).await?;
                    Ok(connection.forward(&server_world, items))
                }
                .boxed()
            }),
        );
        opened.await
    }

    /// Returns the end times of the current stream faults: holding back, and dropping.
    fn stream_faults(&self) -> (Option<Time>, Option<Time>) {
        let (links, now) = (self.links.lock(), self.network.clock.now());
        let later = |until: &Time| *until > now;
        let slow = links.slow.get(&self.link).copied().filter(later);
        (slow, links.blackholed.get(&self.link.0).copied().filter(later))
    }

    /// Waits until streams stop dropping items. Healing can end the fault early.
    async fn wait_for_blackhole_end(&self) {
        while self.stream_faults().1.is_some() {
            self.network.clock.sleep(Duration::from_millis(50)).await;
        }
    }

    fn server_world(&self) -> Option<World> {
        self.links.lock().running[self.link.1]
            .as_ref()
            .map(|(server_world, _)| server_world.clone())
    }

    /// Forwards `items` in order, each after a random latency. Items that were sent arrive even if
    /// the coordinator dies.
    fn forward<T: Send + 'static>(
        self,
        server_world: &World,
        mut items: BoxStream<'static, T>,
    ) -> BoxStream<'static, T> {
        let (sent, mut arriving) = mpsc::channel(64);
        let (sender, receiver) = mpsc::channel(64);
        let network = self.network.clone();
        server_world.spawn("send", async move {
            while let Some(item) = items.next().await {
                let latency = { self.links.lock().rng.millis(0, MAX_LATENCY_MILLIS) };
                if sent
                    .send((self.network.clock.now() + latency, self.clone(), item))
                    .await
                    .is_err()
                {
                    return;
                }
            }
        });
        network.clone().spawn("stream", async move {
            while let Some((at, connection, item)) = arriving.recv().await {
                network.clock.sleep_until(at).await;
                let cut_until =
                    connection.links.lock().cut_until(connection.link, network.clock.now());
                if let Some(until) = cut_until {
                    // A long partition ends the connection. A short one only delays the items.
                    if until.since(network.clock.now()) > Duration::from_millis(300) {
                        connection.links.lock().count_fault("stream cut");
                        return;
                    }
                    network.clock.sleep_until(until).await;
                }
                let (slow, blackholed) = connection.stream_faults();
                if blackholed.is_some() {
                    // The stream delivers nothing more, and ends when the fault does.
                    connection.wait_for_blackhole_end().await;
                    return;
                }
                network.clock.sleep_until(slow.unwrap_or_default()).await;
                if sender.send(item).await.is_err() {
                    return;
                }
            }
        });
        ReceiverStream::new(receiver).boxed()
    }
}

/// Boxes the server side of a call, which can run more than once.
fn handler<R, F>(handler: impl Fn(Arc<Server>, Time) -> F + Send + Sync + 'static) -> Handler<R>
where
    F: Future<Output = Result<R, Error>> + Send + 'static,
{
    Arc::new(move |server, until| handler(server, until).boxed())
}

#[async_trait]
impl Service for Connection {
    async fn open(&self, client: Client, replace: bool, deadline: Time) -> Result<Opened, Error> {
        let open = handler(move |server, until| {
            let client = client.clone();
            async move { server.open(client, replace, until).await }
        });
        self.call(deadline, open).await
    }

    async fn request(
        &self,
        session: SessionId,
        seq: Seq,
        ops: &[LockOp],
        deadline: Time,
    ) -> Result<(), Error> {
        self.checker.lock().check_releases(self.shard, session, seq, ops);
        let ops: Arc<[LockOp]> = ops.into();
        let request = handler(move |server, until| {
            let ops = Arc::clone(&ops);
            async move { server.request(session, seq, &ops, until).await }
        });
        self.call(deadline, request).await
    }

    async fn listen(&self, session: SessionId, deadline: Time) -> Result<Events, Error> {
        let listen =
            handler(move |server, until| async move { server.listen(session, until).await });
        self.stream(deadline, listen).await
    }

    async fn renew(
        &self,
        session: SessionId,
        renewal: Renewal,
        deadline: Time,
    ) -> Result<(), Error> {
        let renew = handler(move |server, until| {
            let renewal = renewal.clone();
            async move { server.renew(session, renewal, until).await }
        });
        let connection = Self { renewal: true, ..self.clone() };
        let renewed = connection.call(deadline, renew).await;
        if renewed == Err(Error::Expired) {
            self.checker.lock().record_refused_renewal(session);
        }
        renewed
    }

    async fn resume(&self, resume: Resume, deadline: Time) -> Result<Forfeited, Error> {
        let call = handler(move |server, until| async move { server.resume(resume, until).await });
        self.call(deadline, call).await
    }

    async fn retain(
        &self,
        session: SessionId,
        retention: Duration,
        deadline: Time,
    ) -> Result<(), Error> {
        let call =
            handler(
                move |server, until| async move { server.retain(session, retention, until).await },
            );
        self.call(deadline, call).await
    }

    async fn expire_silent(
        &self,
        namespace: Namespace,
        only: Option<SessionId>,
        deadline: Time,
    ) -> Result<(), Error> {
        let call = handler(move |server, until| async move {
            server.expire_silent(namespace, only, until).await
        });
        self.call(deadline, call).await
    }

    async fn transfer(&self, transfer: Transfer, deadline: Time) -> Result<Transferred, Error> {
        let call = handler(move |server, until| {
            let transfer = transfer.clone();
            async move { server.transfer(transfer, until).await }
        });
        self.call(deadline, call).await
    }

    async fn close(&self, session: SessionId, deadline: Time) -> Result<(), Error> {
        self.checker.lock().check_close(session);
        let close = handler(move |server, until| async move { server.close(session, until).await });
        self.call(deadline, close).await
    }

    async fn recovered(
        &self,
        dead: SessionId,
        by: SessionId,
        seen: Grant,
        deadline: Time,
    ) -> Result<(), Error> {
        let call =
            handler(
                move |server, until| async move { server.recovered(dead, by, seen, until).await },
            );
        self.call(deadline, call).await
    }

    async fn list_sessions(
        &self,
        reports: Reports,
        deadline: Time,
    ) -> Result<Vec<SessionRow>, Error> {
        let list = handler(move |server, until| {
            let reports = reports.clone();
            async move { server.list_sessions(reports, until).await }
        });
        self.call(deadline, list).await
    }

    async fn locks(&self, deadline: Time) -> Result<LockRows, Error> {
        let list = handler(|server, until| async move { server.locks(until).await });
        self.call(deadline, list).await
    }

    fn shard(&self, shard: Shard) -> Option<Arc<dyn Service>> {
        Some(Arc::new(Self { shard: shard.0 as usize, ..self.clone() }))
    }

    async fn groups(&self, deadline: Time) -> Result<Assignment, Error> {
        let list = handler(|server, until| async move { server.groups(until).await });
        self.call(deadline, list).await
    }

    async fn estate(&self, dead: SessionId, deadline: Time) -> Result<LocksToRecover, Error> {
        let call = handler(move |server, until| async move { server.estate(dead, until).await });
        self.call(deadline, call).await
    }

    async fn direct(&self, command: GroupCommand, deadline: Time) -> Result<GroupReply, Error> {
        let direct = handler(move |server, until| {
            let command = command.clone();
            async move { server.direct(command, until).await }
        });
        self.call(deadline, direct).await
    }

    async fn export(
        &self,
        group: LockGroup,
        by: MoveId,
        from: Name,
        deadline: Time,
    ) -> Result<GroupPart, Error> {
        let export =
            handler(
                move |server, until| async move { server.export(group, by, from, until).await },
            );
        self.call(deadline, export).await
    }

    async fn accuse(
        &self,
        session: SessionId,
        hopeless: bool,
        deadline: Time,
    ) -> Result<(), Error> {
        let accuse =
            handler(
                move |server, until| async move { server.accuse(session, hopeless, until).await },
            );
        self.call(deadline, accuse).await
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

    async fn relay(
        &self,
        _: SessionId,
        _: Namespace,
        _: Time,
    ) -> Result<lockservice::relay::Relay, Error> {
        Err(Error::Protocol("the simulation does not carry this call".to_owned()))
    }

    async fn find_silent_blockers(
        &self,
        _: SessionId,
        spans: &[Span],
        _: Mode,
        _: Time,
    ) -> Result<Vec<bool>, Error> {
        Ok(vec![false; spans.len()])
    }

    async fn report_crash(&self, _: SessionId, _: u64, _: bool, _: Time) -> Result<(), Error> {
        unreachable!()
    }

    async fn load(&self, _: Time) -> Result<Vec<LoadRow>, Error> {
        unreachable!()
    }
}

#[async_trait]
impl Store for Connection {
    async fn change(
        &self,
        session: SessionId,
        seq: Seq,
        ops: &[Op],
        deadline: Time,
    ) -> Result<OpResults, Error> {
        let ops: Arc<[Op]> = ops.into();
        let change = handler(move |server, until| {
            let ops = Arc::clone(&ops);
            async move { server.change(session, seq, &ops, until).await }
        });
        self.call(deadline, change).await
    }

    async fn read(
        &self,
        questions: &[Query],
        seen: Revision,
        deadline: Time,
    ) -> Result<QueryResults, Error> {
        let questions: Arc<[Query]> = questions.into();
        let read = handler(move |server, until| {
            let questions = Arc::clone(&questions);
            async move { server.read(&questions, seen, until).await }
        });
        self.call(deadline, read).await
    }

    async fn sync(&self, deadline: Time) -> Result<Revision, Error> {
        let sync = handler(|server, until| async move { Store::sync(&*server, until).await });
        self.call(deadline, sync).await
    }

    async fn watch(
        &self,
        watching: WatchSpec,
        seen: Revision,
        deadline: Time,
    ) -> Result<WatchBatches, Error> {
        let watch = handler(move |server, until| {
            let watching = watching.clone();
            async move { server.watch(watching, seen, until).await }
        });
        self.stream(deadline, watch).await
    }
}
