//! The transport between processes: one gRPC stream to each peer, shared by all groups and batched
//! by `send_queue`.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use futures_util::{FutureExt, StreamExt, future::BoxFuture};
use parking_lot::Mutex;
use raft::{Body, Message, codec};
use tokio::sync::watch;
use tonic::{Request, Response, Status, Streaming};
use wire::{Identity, NodeId, Role};
use world::notes::{Topic, note_change};
use world::{Address, Task, Time, World};

use crate::{
    config::{GroupId, node},
    net::{
        admin::{self, encode_failure},
        route::Route,
        send_queue::{BatchScope, SendQueue},
        transport::{Inbox, Transport},
    },
};

use super::proto::{
    Delivered, Envelope, Order, Ordered, Parcel, Question, Rows,
    peers_client::PeersClient,
    peers_server::{Peers, PeersServer},
};

/// The gRPC service that receives other nodes' messages, for [`wire::Server`].
pub type PeersService = PeersServer<PeerHandler>;

/// The delay before reconnecting to a peer.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(100);
/// The longest delay of a status query that waits for a membership change.
const MAX_STATUS_WAIT: Duration = Duration::from_secs(60);

/// One node's connections to all of its peers, for all of its groups.
pub struct Mesh {
    world: World,
    me: Identity,
    peers: Mutex<BTreeMap<NodeId, Peer>>,
    inboxes: Arc<Inboxes>,
    published: watch::Sender<Published>,
}

/// What status queries report beside the groups.
#[derive(Clone, Default)]
struct Published {
    addresses: BTreeMap<NodeId, String>,
    generation: u64,
    settings: String,
}

struct Peer {
    route: Arc<Mutex<Route>>,
    queue: Arc<SendQueue>,
    task: Option<Task>,
}

impl Drop for Peer {
    fn drop(&mut self) {
        self.queue.close();
        if let Some(task) = &self.task {
            task.abort();
        }
    }
}

#[derive(Default)]
struct Inboxes(Mutex<BTreeMap<GroupId, Arc<dyn Inbox>>>);

impl Mesh {
    /// Creates the mesh of node `me`. `peers` lists the initially known nodes, including `me`.
    /// Streams are opened immediately and reopened after a failure.
    #[must_use]
    pub fn new(world: &World, me: Identity, peers: &BTreeMap<NodeId, Address>) -> Arc<Self> {
        // The generation must differ from that of the process before a restart, and from zero.
        let generation = (world.rng().next_u64() >> 1) + 1;
        let published = watch::Sender::new(Published { generation, ..Published::default() });
        let inboxes = Arc::default();
        let mesh = Self { world: world.clone(), me, peers: Mutex::default(), inboxes, published };
        for (peer, address) in peers {
            mesh.introduce(*peer, address);
        }
        Arc::new(mesh)
    }

    /// Opens a stream to a new `peer`. A known one is called at `address` if its replicated address
    /// fails. That changes only under a leader, so a node whose peers have all changed needs this.
    pub fn introduce(&self, peer: NodeId, address: &Address) {
        let mut peers = self.peers.lock();
        let known = peers.entry(peer).or_insert_with(|| {
            self.publish_address(peer, address);
            self.connect(peer, Arc::new(Mutex::new(Route::new(address))))
        });
        known.route.lock().introduced = address.clone();
    }

    /// Sets the text that [`crate::NodeReport::settings`] returns.
    pub fn publish_settings(&self, settings: String) {
        self.published.send_modify(|published| published.settings = settings);
    }

    /// Answers the status queries that wait for a membership change, for example before a shutdown.
    pub fn wake_watchers(&self) {
        self.published.send_modify(|published| published.generation += 1);
    }

    /// Applies a replicated address.
    fn record(&self, peer: NodeId, address: &Address) {
        let mut peers = self.peers.lock();
        self.publish_address(peer, address);
        let route = match peers.get(&peer) {
            Some(known) if !known.route.lock().record(address) => return,
            Some(known) => known.route.clone(),
            None => Arc::new(Mutex::new(Route::new(address))),
        };
        peers.insert(peer, self.connect(peer, route));
    }

    fn publish_address(&self, peer: NodeId, address: &Address) {
        self.published.send_modify(|published| {
            published.addresses.insert(peer, address.to_string());
        });
    }

    fn connect(&self, peer: NodeId, route: Arc<Mutex<Route>>) -> Peer {
        let queue = Arc::new(SendQueue::default());
        let task = (peer != self.me.node).then(|| {
            let work = deliver(self.world.clone(), self.me, peer, route.clone(), queue.clone());
            self.world.spawn("raft stream", work)
        });
        Peer { route, queue, task }
    }

    /// Returns the receiving service, which must be added to the node's [`wire::Server`].
    #[must_use]
    pub fn service(&self) -> PeersService {
        let world = self.world.clone();
        let (inboxes, published) = (Arc::downgrade(&self.inboxes), self.published.subscribe());
        let handler = PeerHandler { world, me: self.me, inboxes, published };
        wire::limits!(PeersServer::new(handler))
    }
}

impl Transport for Mesh {
    fn send(&self, group: GroupId, to: NodeId, message: Message) {
        if let Some(peer) = self.peers.lock().get(&to) {
            let envelope = Envelope { group: group.0, message: codec::encode(&message) };
            peer.queue.send(envelope, can_wait(&message));
        }
    }

    fn peek(
        &self,
        group: GroupId,
        node: NodeId,
        deadline: Time,
    ) -> BoxFuture<'static, Option<crate::Status>> {
        let address = self.peers.lock().get(&node).map(|peer| peer.route.lock().active.clone());
        let (world, me) = (self.world.clone(), self.me);
        Box::pin(async move {
            let reports = admin::fetch_status(&world, me, &address?, deadline).await.ok()?;
            reports.into_iter().map(|report| report.status).find(|status| status.group == group)
        })
    }

    fn attach(&self, group: GroupId, inbox: Arc<dyn Inbox>) {
        self.inboxes.0.lock().insert(group, inbox);
    }

    fn detach(&self, group: GroupId) {
        self.inboxes.0.lock().remove(&group);
    }

    fn learn(&self, node: NodeId, address: &str) {
        match address.parse() {
            Ok(address) => self.record(node, &address),
            Err(error) => {
                tracing::error!(%node, %error, "invalid member address; the member is unreachable");
            }
        }
        self.wake_watchers();
    }

    fn addresses(&self) -> BTreeMap<NodeId, String> {
        self.published.borrow().addresses.clone()
    }
}

/// Returns whether later messages may overtake `message`. An append with entries must keep its
/// order, or the follower would see a gap.
fn can_wait(message: &Message) -> bool {
    match &message.body {
        Body::Append(append) => append.entries.is_empty(),
        Body::AppendReply(_) => true,
        _ => false,
    }
}

/// Keeps a stream to one peer open and sends the queued batches on it.
async fn deliver(
    world: World,
    me: Identity,
    peer: NodeId,
    route: Arc<Mutex<Route>>,
    queue: Arc<SendQueue>,
) {
    let connect = |to: &Address| wire::limits!(PeersClient::new(wire::channel(&world, me, to)));
    let mut client = connect(&route.lock().active);
    let mut reachable = true;
    loop {
        // Messages queued while the peer was unreachable are stale.
        queue.clear();
        let source = queue.clone();
        let stream = futures_util::stream::poll_fn(move |context| source.poll(context));
        let ended = client.deliver(Request::new(stream)).await;
        let reason = match ended {
            Ok(_) if queue.is_closed() => return,
            Ok(_) => "the peer ended the stream".to_owned(),
            Err(status) => wire::Error::from(status).to_string(),
        };
        if std::mem::replace(&mut reachable, false) {
            if wire::is_of_distant_release(&reason) {
                tracing::error!(%peer, reason, "a peer's release is too far from this one");
            } else {
                tracing::info!(%peer, reason, "Raft stream to a peer is down; reconnecting");
            }
        }
        world.clock.sleep(RECONNECT_INTERVAL).await;
        if let Some(other) = route.lock().fail_over() {
            client = connect(other);
        }
    }
}

/// Handles the peer RPCs by passing them to this node's groups.
#[derive(Clone)]
pub struct PeerHandler {
    world: World,
    me: Identity,
    inboxes: Weak<Inboxes>,
    published: watch::Receiver<Published>,
}

impl PeerHandler {
    fn inboxes(&self) -> Result<Arc<Inboxes>, Status> {
        self.inboxes.upgrade().ok_or_else(|| Status::unavailable("the node is shutting down"))
    }

    fn deliver_one(&self, peer: Identity, envelope: Envelope) -> Result<(), Status> {
        let message = codec::decode(envelope.message)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        if node(message.from) != peer.node || node(message.to) != self.me.node {
            return Err(Status::invalid_argument(format!(
                "node {} sent a message from node {} to node {} to node {}: check the addresses \
                 of the coordinators",
                peer.node, message.from, message.to, self.me.node
            )));
        }
        let inbox = self.inboxes()?.0.lock().get(&GroupId(envelope.group)).cloned();
        if let Some(inbox) = inbox {
            inbox.receive(message);
        }
        Ok(())
    }
}

#[tonic::async_trait]
impl Peers for PeerHandler {
    async fn deliver(
        &self,
        request: Request<Streaming<Parcel>>,
    ) -> Result<Response<Delivered>, Status> {
        let peer = wire::peer(&request)
            .filter(|peer| peer.role == Role::Coordinator)
            .ok_or_else(|| Status::permission_denied("only coordinators send these messages"))?;
        let mut stream = request.into_inner();
        while let Some(parcel) = stream.next().await {
            let envelopes = parcel?.envelopes;
            let _batch = BatchScope::begin();
            envelopes.into_iter().try_for_each(|envelope| self.deliver_one(peer, envelope))?;
        }
        Ok(Response::new(Delivered {}))
    }

    async fn look(&self, request: Request<Question>) -> Result<Response<Rows>, Status> {
        let Question { generation, wait_ms } = request.into_inner();
        let mut published = self.published.clone();
        let deadline = self.world.clock.now() + Duration::from_millis(wait_ms).min(MAX_STATUS_WAIT);
        if wait_ms > 0 {
            let changed = published.wait_for(|published| published.generation != generation);
            let _ = self.world.until(deadline, changed.map(drop)).await;
        }
        // Read the generation first, so that a change during this call ends the next wait.
        let Published { addresses, generation, settings } = published.borrow().clone();
        let peers = addresses.iter().map(admin::encode_address).collect();
        let inboxes: Vec<_> = self.inboxes()?.0.lock().values().cloned().collect();
        let rows = inboxes.iter().filter_map(|inbox| {
            let status = inbox.status()?;
            Some(admin::encode_report(&status, &inbox.book()))
        });
        Ok(Response::new(Rows { rows: rows.collect(), peers, generation, settings }))
    }

    async fn order(&self, request: Request<Order>) -> Result<Response<Ordered>, Status> {
        let operator = wire::peer(&request).is_some_and(|peer| peer.role == Role::Tool);
        if !operator {
            return Err(Status::permission_denied("only administrative tools may send commands"));
        }
        let by = wire::principal(&request).map(|principal| principal.node);
        let (command, group, timeout) = admin::decode_command(request.into_inner())?;
        let change = admin::describe_change(&command);
        let inbox = self.inboxes()?.0.lock().get(&group).cloned();
        let inbox = inbox.ok_or_else(|| Status::not_found(format!("there is no group {group}")))?;
        let deadline = self.world.clock.now() + timeout;
        let result = inbox.order(command, deadline).await;
        if let Some(text) = change.filter(|_| result.is_ok()) {
            note_change(Topic::Node, by, text);
        }
        Ok(Response::new(
            result.map_or_else(|error| encode_failure(&error), |()| Ordered::default()),
        ))
    }
}
