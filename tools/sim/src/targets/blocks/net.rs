//! The simulated network of a storage cluster. Block requests and replies travel in their wire
//! encoding.
//!
//! Loss, delay and duplication are decided when a message is sent, and partitions when it arrives.
//! A caller notices a loss only through its deadline. As in the real transport, the time of a block request
//! in the queue of a [link](super::links) does not count towards that.

mod map;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use blockstore::{
    BLOCK,
    ids::ServerId,
    protocol::{
        bulk::{decode_reply, decode_request, encode_reply, encode_request},
        journal::JournalOp,
        request::{MemberRequest, Read, Reply, Request},
        service::{Dial, Service, Unanswered},
    },
};
use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use world::{Address, Time, World};

pub(crate) use self::map::MapConnection;
use super::{
    faults::{Fault, FaultCounts},
    links::{DOWN, Links, UP},
};
use crate::runtime::rng::Rng;

/// A network address: a server's id, or a higher number for any other machine.
pub(crate) type NodeAddr = u64;
/// The addresses of the coordinators.
pub(crate) const COORDINATORS: [NodeAddr; 3] = [101, 102, 103];

#[derive(Default)]
struct NetFaults {
    /// The percentages of messages that are lost, delayed and duplicated.
    loss: u64,
    delay: u64,
    repeat: u64,
    /// Directed links that drop everything, each with the fault to count.
    cut: BTreeMap<(NodeAddr, NodeAddr), Fault>,
    /// A machine whose switch port hinders block requests and replies.
    bad_port: Option<(NodeAddr, BadPort)>,
}

/// A fault that depends on the size of a message.
#[derive(Clone, Copy)]
pub(crate) enum BadPort {
    /// Messages of more bytes than this are lost.
    Mtu(usize),
    BytesPerSecond(u32),
}

/// The attached servers and the active faults. Clones share them.
#[derive(Clone)]
pub(crate) struct Net {
    rng: Arc<Mutex<Rng>>,
    faults: Arc<Mutex<NetFaults>>,
    pub(crate) links: Links,
    servers: Arc<Mutex<BTreeMap<NodeAddr, (World, Arc<dyn Service>)>>>,
    fault_counts: FaultCounts,
    /// The maximum latency without faults, in milliseconds.
    max_latency_millis: u64,
}

impl Net {
    pub(crate) fn new(mut rng: Rng, fault_counts: FaultCounts) -> Self {
        let max_latency_millis = [2, 5, 30][rng.pick(3)];
        Self {
            rng: Arc::new(Mutex::new(rng)),
            faults: Arc::default(),
            links: Links::default(),
            servers: Arc::default(),
            fault_counts,
            max_latency_millis,
        }
    }

    pub(crate) fn attach(&self, addr: NodeAddr, world: World, service: Arc<dyn Service>) {
        self.servers.lock().insert(addr, (world, service));
    }

    pub(crate) fn detach(&self, addr: NodeAddr) {
        let gone = self.servers.lock().remove(&addr);
        drop(gone);
    }

    pub(crate) fn set_loss(&self, percent: u64) {
        self.faults.lock().loss = percent;
    }

    pub(crate) fn set_delay(&self, percent: u64) {
        self.faults.lock().delay = percent;
    }

    pub(crate) fn set_duplication(&self, percent: u64) {
        self.faults.lock().repeat = percent;
    }

    pub(crate) fn cut(&self, links: &[(NodeAddr, NodeAddr)], fault: Fault) {
        self.faults.lock().cut.extend(links.iter().map(|link| (*link, fault)));
    }

    pub(crate) fn set_bad_port(&self, machine: NodeAddr, fault: BadPort) {
        self.faults.lock().bad_port = Some((machine, fault));
    }

    pub(crate) fn heal(&self) {
        *self.faults.lock() = NetFaults::default();
        self.links.remove_limits();
    }

    /// Returns whether no partition, loss or delay is active.
    pub(crate) fn is_healthy(&self) -> bool {
        let faults = self.faults.lock();
        faults.cut.is_empty() && faults.loss == 0 && faults.delay == 0
    }

    fn with_rng<R>(&self, with_rng: impl FnOnce(&mut Rng) -> R) -> R {
        with_rng(&mut self.rng.lock())
    }

    /// Returns the latency of a new message, or `None` if it is lost.
    fn latency(&self) -> Option<Duration> {
        let (loss, delay) = {
            let faults = self.faults.lock();
            (faults.loss, faults.delay)
        };
        if self.with_rng(|rng| rng.chance(loss)) {
            self.fault_counts.add(Fault::Loss);
            return None;
        }
        let base = self.with_rng(|rng| rng.millis(0, self.max_latency_millis));
        if self.with_rng(|rng| rng.chance(delay)) {
            self.fault_counts.add(Fault::Delay);
            return Some(base + self.with_rng(|rng| rng.millis(20, 900)));
        }
        Some(base)
    }

    fn duplicate_delay(&self) -> Option<Duration> {
        let repeat = self.faults.lock().repeat;
        if !self.with_rng(|rng| rng.chance(repeat)) {
            return None;
        }
        self.fault_counts.add(Fault::Duplicate);
        Some(self.with_rng(|rng| rng.millis(0, 300)))
    }

    /// Runs `call` on the remote machine and sends its result back. Returns `None` if the reply is
    /// lost.
    pub(crate) async fn relay<R: Send + 'static>(
        &self,
        world: &World,
        remote_world: &World,
        (local, remote): (NodeAddr, NodeAddr),
        call: impl Future<Output = R> + Send + 'static,
    ) -> Option<R> {
        let (sender, answer) = oneshot::channel();
        remote_world.spawn("call", async move {
            // The caller may have timed out.
            let _ = sender.send(call.await);
        });
        let answer = answer.await.ok()?;
        self.transmit(world, remote, local).await.then_some(answer)
    }

    /// Waits for a message to travel over a link. Returns whether it arrived.
    pub(crate) async fn transmit(&self, world: &World, from: NodeAddr, to: NodeAddr) -> bool {
        let Some(delay) = self.latency() else { return false };
        world.clock.sleep(delay + self.links.enqueue((from, to), 0)).await;
        let cut = self.faults.lock().cut.get(&(from, to)).copied();
        if let Some(fault) = cut {
            self.fault_counts.add(fault);
        }
        cut.is_none()
    }
}

/// Waits for `call` until `deadline`. A lost message shows only as a timeout.
pub(crate) async fn await_reply<R>(
    world: &World,
    deadline: Time,
    call: impl Future<Output = Option<R>>,
) -> Option<R> {
    let lost = async {
        match call.await {
            Some(reply) => reply,
            None => std::future::pending().await,
        }
    };
    world.until(deadline, lost).await.ok()
}

/// One machine's dialer for block servers.
pub(crate) struct Dialer {
    pub(crate) net: Net,
    pub(crate) local: NodeAddr,
    pub(crate) world: World,
}

impl Dial for Dialer {
    fn dial(&self, server: ServerId, _: &Address) -> Arc<dyn Service> {
        let (net, world) = (self.net.clone(), self.world.clone());
        Arc::new(ServerConnection {
            net,
            world,
            from: self.local,
            to: server.0,
            turns: Arc::default(),
        })
    }
}

#[derive(Clone)]
struct ServerConnection {
    net: Net,
    world: World,
    from: NodeAddr,
    to: NodeAddr,
    /// Keeps the requests in order, and the replies.
    turns: Arc<[tokio::sync::Mutex<()>; 2]>,
}

type Encoded = (u16, bytes::Bytes, bytes::Bytes);

impl ServerConnection {
    /// Sends the bytes of a request or a reply over the links. Returns how long that took.
    async fn carry(&self, direction: usize, bytes: usize) -> Duration {
        let ends = if direction == UP { (self.from, self.to) } else { (self.to, self.from) };
        self.net.links.carry(&self.world, (ends, &self.turns[direction]), bytes).await
    }

    /// Waits until a message of `bytes` has passed a bad port at either end, which may be never.
    async fn pass_ports(&self, bytes: usize) {
        let port = self.net.faults.lock().bad_port;
        match port.filter(|(machine, _)| [self.from, self.to].contains(machine)) {
            Some((_, BadPort::Mtu(limit))) if bytes > limit => std::future::pending().await,
            Some((_, BadPort::BytesPerSecond(rate))) => {
                self.world.clock.sleep(Duration::from_secs(bytes as u64) / rate).await;
            }
            _ => {}
        }
    }

    /// Runs a request as a task on the server's machine, and sends the reply to `answer`.
    fn deliver(
        &self,
        (bytes, unverified): (&Encoded, bool),
        time_left: Duration,
        answer: oneshot::Sender<Encoded>,
    ) {
        let Some((world, service)) = self.net.servers.lock().get(&self.to).cloned() else { return };
        let Ok(request) = decode_request(bytes.0, &bytes.1, bytes.2.clone()) else {
            unreachable!("an encoded request decodes")
        };
        let deadline = world.clock.now() + time_left;
        world.spawn("call", async move {
            let reply = match request {
                Request::Read(read) if unverified => service.read_unverified(read, deadline).await,
                request => service.call(request, deadline).await,
            };
            if let Ok(reply) = reply {
                // Nobody waits for the reply to a duplicate.
                let _ = answer.send(encode_reply(&reply));
            }
        });
    }

    /// Sends a request, as [`Service::read_unverified`] if `unverified`.
    async fn send(
        &self,
        request: Request,
        unverified: bool,
        deadline: Time,
    ) -> Result<Reply, Unanswered> {
        let encoded = encode_request(&request);
        let time_left = deadline.since(self.world.clock.now());
        let deadline = deadline + self.carry(UP, encoded.2.len()).await;
        let call = async {
            self.pass_ports(encoded.2.len()).await;
            if !self.net.transmit(&self.world, self.from, self.to).await {
                return None;
            }
            let (sender, answer) = oneshot::channel();
            self.deliver((&encoded, unverified), time_left, sender);
            if let Some(duplicate_after) = self.net.duplicate_delay() {
                let (connection, encoded) = (self.clone(), encoded.clone());
                self.world.spawn("again", async move {
                    connection.world.clock.sleep(duplicate_after).await;
                    connection.deliver((&encoded, unverified), time_left, oneshot::channel().0);
                });
            }
            let (kind, head, body) = answer.await.ok()?;
            self.pass_ports(body.len()).await;
            if !self.net.transmit(&self.world, self.to, self.from).await {
                return None;
            }
            Some((body.len(), decode_reply(kind, &head, body).ok()?))
        };
        let reply = await_reply(&self.world, deadline, call.boxed()).await;
        let (bytes, reply) = reply.ok_or_else(|| Unanswered("lost".to_owned()))?;
        self.carry(DOWN, bytes).await;
        Ok(reply)
    }
}

#[async_trait]
impl Service for ServerConnection {
    async fn call(&self, request: Request, deadline: Time) -> Result<Reply, Unanswered> {
        let bytes = match &request {
            Request::Ping { is_padded: true } => 2 * BLOCK as usize,
            Request::Journal(_, JournalOp::Append { batch, .. }) => batch.bytes.len(),
            Request::Ping { .. }
            | Request::Journal(..)
            | Request::HasRoom { .. }
            | Request::ListChanges(_)
            | Request::Member(
                MemberRequest::Digests { .. } | MemberRequest::List { chunks: Some(_), .. },
            ) => 0,
            _ => return self.send(request, false, deadline).await,
        };
        let deadline = deadline + self.carry(UP, bytes).await;
        let passed = self.world.until(deadline, self.pass_ports(bytes)).await;
        passed.map_err(|_| Unanswered("lost".to_owned()))?;
        let service_slot = Arc::new(Mutex::new(self.net.servers.lock().get(&self.to).cloned()));
        let (net, world) = (self.net.clone(), self.world.clone());
        let connection =
            ServiceConnection { net, local: self.from, world, remote: self.to, service_slot };
        let call =
            |server: Arc<dyn Service>, until| async move { server.call(request, until).await };
        connection.ask(deadline, call).await.unwrap_or_else(|| Err(Unanswered("lost".to_owned())))
    }

    async fn read_unverified(&self, read: Read, deadline: Time) -> Result<Reply, Unanswered> {
        self.send(Request::Read(read), true, deadline).await
    }
}

/// A coordinator's service and its world; `None` while the coordinator is down.
pub(crate) type ServiceSlot<S> = Arc<Mutex<Option<(World, Arc<S>)>>>;

/// One machine's connection to a coordinator's service.
pub(crate) struct ServiceConnection<S: ?Sized> {
    pub(crate) net: Net,
    pub(crate) local: NodeAddr,
    pub(crate) world: World,
    /// The coordinator's address.
    pub(crate) remote: NodeAddr,
    pub(crate) service_slot: ServiceSlot<S>,
}

impl<S: ?Sized + Send + Sync> ServiceConnection<S> {
    /// Calls the service instance that is running when the request arrives. Returns `None` if no
    /// reply comes before `deadline`.
    pub(crate) async fn ask<R: Send + 'static, F>(
        &self,
        deadline: Time,
        call: impl FnOnce(Arc<S>, Time) -> F + Send,
    ) -> Option<R>
    where
        F: Future<Output = R> + Send + 'static,
    {
        let ends = (self.local, self.remote);
        let time_left = deadline.since(self.world.clock.now());
        let asked = async {
            if !self.net.transmit(&self.world, ends.0, ends.1).await {
                return None;
            }
            let (remote_world, service) = self.service_slot.lock().clone()?;
            let call = call(service, remote_world.clock.now() + time_left);
            self.net.relay(&self.world, &remote_world, ends, call).await
        };
        await_reply(&self.world, deadline, asked.boxed()).await
    }
}

/// Returns the links between `one` and each of `others`, in both directions.
pub(crate) fn between(one: NodeAddr, others: &[NodeAddr]) -> Vec<(NodeAddr, NodeAddr)> {
    let links: BTreeSet<(NodeAddr, NodeAddr)> =
        others.iter().flat_map(|other| [(one, *other), (*other, one)]).collect();
    links.into_iter().collect()
}
