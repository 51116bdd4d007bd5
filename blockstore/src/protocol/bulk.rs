//! The transport for block requests. [`BulkService`] serves a block server over `wire::bulk`,
//! [`Remote`] calls one, and [`ConnectionPool`] chooses between a connection and a function call.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock, Weak},
};

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use wire::{
    Identity, Role,
    auth::{Denied, Principal},
    bulk::{Client, Message},
};
use world::{Address, Time, World};

use crate::{
    ids::ServerId,
    protocol::{
        message::{MAX_BODY, Malformed, Refusal},
        request::{Read, Reply, Request},
        service::{Dial, LocalService, Service, Unanswered},
    },
};

mod access;
mod changes_codec;
mod codec;
pub(crate) mod protobuf_codec;
#[cfg(test)]
mod tests;

pub use codec::{decode_reply, decode_request, encode_reply, encode_request};

/// Size of the timeout that precedes a request's header: the milliseconds left when it was sent.
const TIMEOUT_BYTES: usize = 4;
/// Limit on the size of a request: a body, plus the deduplication records of all writers.
const MAX_REQUEST: u32 = 2 * MAX_BODY as u32;

/// The hop count that gives journal requests and probes a connection of their own. Writes to a
/// stalled chain can fill the flow-control window of the other connections.
pub(crate) const PRIORITY_HOP: usize = usize::MAX;

/// The body that marks a read as [`Service::read_unverified`].
const UNVERIFIED: &[u8] = &[1];

/// Adapts a block server to `wire::bulk::serve`.
pub struct BulkService {
    world: World,
    service: Arc<dyn LocalService>,
}

/// A decoded request.
struct Call {
    request: Request,
    deadline: Time,
    /// The body is [`UNVERIFIED`].
    is_unverified: bool,
}

impl BulkService {
    /// Serves `service`.
    #[must_use]
    pub fn new(world: &World, service: Arc<dyn LocalService>) -> Self {
        Self { world: world.clone(), service }
    }

    fn decode(&self, message: Message) -> Result<Call, Malformed> {
        let (deadline, header) = self.split_head(&message.head)?;
        let is_unverified = message.body == UNVERIFIED;
        let request = decode_request(message.kind, header, message.body)?;
        Ok(Call { request, deadline, is_unverified })
    }

    /// Returns the deadline of a request, and its header.
    fn split_head<'a>(&self, head: &'a [u8]) -> Result<(Time, &'a [u8]), Malformed> {
        let (timeout, header) = head.split_first_chunk::<TIMEOUT_BYTES>().ok_or(Malformed)?;
        let timeout = std::time::Duration::from_millis(u64::from(u32::from_le_bytes(*timeout)));
        Ok((self.world.clock.now() + timeout, header))
    }

    async fn execute(&self, peer: Identity, call: Call) -> Message {
        if call.request.is_internal() && peer.role != Role::Block {
            return invalid("only block servers may send this request");
        }
        let reply = match call.request {
            Request::Read(read) if call.is_unverified => {
                self.service.read_unverified(read, call.deadline).await
            }
            request => self.service.call(request, call.deadline).await,
        };
        to_message(&reply.unwrap_or_else(|error| {
            tracing::debug!(%error, "block request failed without a reply");
            Reply::Refused(Refusal::NotReady)
        }))
    }
}

fn to_message(reply: &Reply) -> Message {
    let (kind, head, body) = encode_reply(reply);
    Message { kind, head, body }
}

fn invalid(reason: &str) -> Message {
    to_message(&Reply::Refused(Refusal::Invalid(reason.to_owned())))
}

#[async_trait]
#[deny(clippy::missing_trait_methods, reason = "the defaults suit only test doubles")]
impl wire::bulk::Service for BulkService {
    async fn call(&self, peer: Identity, request: Message) -> Message {
        match self.decode(request) {
            Ok(decoded) => self.execute(peer, decoded).await,
            Err(error) => invalid(&error.to_string()),
        }
    }

    async fn call_as(
        &self,
        peer: Identity,
        principal: &Principal,
        request: Message,
    ) -> Result<Message, Denied> {
        let call = match self.decode(request) {
            Ok(decoded) => decoded,
            Err(error) => return Ok(invalid(&error.to_string())),
        };
        Ok(match access::check(principal, &call.request, &*self.service)? {
            Some(refusal) => to_message(&Reply::Refused(refusal)),
            None => self.execute(peer, call).await,
        })
    }

    fn answer_size(&self, request: &Message) -> usize {
        request
            .head
            .get(TIMEOUT_BYTES..)
            .map_or(0, |header| codec::reply_size(request.kind, header))
    }

    fn is_checksummed(&self, reply: &Message) -> bool {
        reply.kind == codec::DATA_REPLY
    }

    fn limit(&self) -> u32 {
        MAX_REQUEST
    }
}

/// A block server in another process. While the connection moves bytes, a call outlasts its deadline.
pub struct Remote {
    world: World,
    client: Client,
}

impl Remote {
    /// Creates a client for the server at `address`. The first call connects.
    #[must_use]
    pub fn new(world: &World, me: Identity, address: &Address) -> Self {
        Self { world: world.clone(), client: Client::new(world, me, address.clone()) }
    }

    /// Puts the time that is left before `header`.
    fn head(&self, header: &[u8], deadline: Time) -> Bytes {
        let timeout = deadline.since(self.world.clock.now()).as_millis();
        let timeout = u32::try_from(timeout).unwrap_or(u32::MAX);
        [&timeout.to_le_bytes(), header].concat().into()
    }

    /// Sends `request`, with `marker` as its body if there is one.
    async fn send(
        &self,
        request: Request,
        marker: Option<&'static [u8]>,
        deadline: Time,
    ) -> Result<Reply, Unanswered> {
        let (kind, header, body) = encode_request(&request);
        let body = marker.map_or(body, Bytes::from_static);
        let message = Message { kind, head: self.head(&header, deadline), body };
        // Each member verifies the page checksums of a write before it applies the write.
        let is_checksummed = matches!(request, Request::Mutate { .. } | Request::Forward(..));
        match self.client.call_patiently(message, deadline, is_checksummed).await {
            Ok(reply) => decode_reply(reply.kind, &reply.head, reply.body)
                .map_err(|malformed| Unanswered(malformed.to_string())),
            Err(error) if error.is_denied() => {
                Ok(Reply::Refused(Refusal::Invalid(error.to_string())))
            }
            Err(error) => Err(Unanswered(error.to_string())),
        }
    }
}

#[async_trait]
impl Service for Remote {
    async fn call(&self, request: Request, deadline: Time) -> Result<Reply, Unanswered> {
        self.send(request, None, deadline).await
    }

    async fn read_unverified(&self, read: Read, deadline: Time) -> Result<Reply, Unanswered> {
        self.send(Request::Read(read), Some(UNVERIFIED), deadline).await
    }
}

/// At this number of routes, a pool drops those without a call in flight. Servers whose addresses
/// change leave old routes behind.
const MAX_REMOTE_ROUTES: usize = 1 << 16;

#[derive(Default)]
struct Routes {
    local: BTreeMap<ServerId, Arc<dyn Service>>,
    /// One connection per address and hop count; see [`Dial::dial_hop`].
    remote: BTreeMap<(Address, usize), Arc<dyn Service>>,
}

/// Routes calls to block servers: directly to those in this process, otherwise over a connection.
/// Clones share the pool.
#[derive(Clone)]
pub struct ConnectionPool {
    world: World,
    me: Identity,
    table: Arc<Mutex<Routes>>,
}

impl ConnectionPool {
    /// Creates an empty pool. `me` identifies the caller to remote servers.
    #[must_use]
    pub fn new(world: &World, me: Identity) -> Self {
        Self { world: world.clone(), me, table: Arc::default() }
    }

    /// Registers a server that runs in this process. Calls to the server become function calls.
    pub fn attach(&self, server: ServerId, service: Arc<dyn Service>) {
        self.table.lock().local.insert(server, service);
    }

    /// Reverses [`Self::attach`].
    pub fn detach(&self, server: ServerId) {
        self.table.lock().local.remove(&server);
    }

    fn local(&self, server: ServerId) -> Option<Arc<dyn Service>> {
        self.table.lock().local.get(&server).cloned()
    }

    fn remote(&self, address: &Address, hops: usize) -> Arc<dyn Service> {
        let mut table = self.table.lock();
        if table.remote.len() >= MAX_REMOTE_ROUTES {
            table.remote.retain(|_, remote| Arc::strong_count(remote) > 1);
        }
        let remote = table
            .remote
            .entry((address.clone(), hops))
            .or_insert_with(|| Arc::new(Remote::new(&self.world, self.me, address)));
        Arc::clone(remote)
    }
}

#[deny(clippy::missing_trait_methods, reason = "the defaults suit only test doubles")]
impl Dial for ConnectionPool {
    fn dial(&self, server: ServerId, address: &Address) -> Arc<dyn Service> {
        self.dial_hop(server, address, 0)
    }

    fn dial_hop(&self, server: ServerId, address: &Address, hops: usize) -> Arc<dyn Service> {
        let (pool, address) = (self.clone(), address.clone());
        Arc::new(PooledService { pool, server, address, hops, remote: OnceLock::new() })
    }
}

/// Resolves its server on each call, because the server may be attached later.
struct PooledService {
    pool: ConnectionPool,
    server: ServerId,
    address: Address,
    hops: usize,
    /// Saves a lookup by address until the pool drops the route.
    remote: OnceLock<Weak<dyn Service>>,
}

impl PooledService {
    fn service(&self) -> Arc<dyn Service> {
        let known = self.pool.local(self.server).or_else(|| self.remote.get()?.upgrade());
        known.unwrap_or_else(|| {
            let remote = self.pool.remote(&self.address, self.hops);
            self.remote.get_or_init(|| Arc::downgrade(&remote));
            remote
        })
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods, reason = "the defaults suit only test doubles")]
impl Service for PooledService {
    async fn call(&self, request: Request, deadline: Time) -> Result<Reply, Unanswered> {
        self.service().call(request, deadline).await
    }

    async fn read_unverified(&self, read: Read, deadline: Time) -> Result<Reply, Unanswered> {
        self.service().read_unverified(read, deadline).await
    }
}
