//! The bulk server. It reads requests within limits on bytes and calls in flight, and sends each
//! reply as soon as it is ready.

use std::{pin::pin, sync::Arc, task::Poll, time::Duration};

use futures_util::future::{BoxFuture, Either, poll_fn, select};
use tokio::sync::{Semaphore, mpsc, watch};
use world::{Listener, Stream, World, background};

use super::{
    Service,
    connection::{Permits, Reader, Writer, send_control, split},
    frame::{FrameType, Header, Hello, Message},
    progress::{MIN_PROGRESS_BYTES, Progress},
};
use crate::{
    accept::{Acceptor, Handshake},
    auth::{Denied, Principal},
    identity::{Identity, Role},
    server::ServerHandle,
    shutdown::{AbortableStream, Shutdown},
    timing::{PAYLOAD_TIMEOUT, STALL_CHECK_INTERVAL},
    tls::{self, Caller, Credentials},
};

/// The limit on request bytes in flight per connection.
const REQUEST_WINDOW: u32 = 32 << 20;
/// The limit on reply bytes in flight per connection.
const REPLY_WINDOW: u32 = 8 << 20;
/// The limits on request bytes and reply bytes in flight across all clients. Block servers are
/// exempt, because a client's request may depend on a call between servers.
const CLIENT_WINDOWS: (u32, u32) = (64 << 20, 32 << 20);
/// Messages up to this size are exempt from `CLIENT_WINDOWS`, so that read requests do not wait
/// behind other clients' writes.
const MAX_UNCOUNTED_SIZE: usize = 16 << 10;
/// The limit on requests in flight per connection.
const MAX_CONCURRENT_CALLS: u32 = 256;
/// The bytes that one permit represents.
pub(crate) const PERMIT_BYTES: u32 = 1 << 10;

/// Returns the number of permits that a message of `size` bytes needs.
pub(crate) fn permits_for(size: usize, window: u32) -> u32 {
    let permits = (size as u32 + 64).div_ceil(PERMIT_BYTES);
    // A message larger than the window takes the whole window.
    permits.min((window / PERMIT_BYTES).max(1))
}

/// Serves `service` on `listener`.
pub fn serve(
    world: &World,
    me: Identity,
    listener: Box<dyn Listener>,
    service: Arc<dyn Service>,
) -> ServerHandle {
    let (handle, stopping, done) = ServerHandle::new(world, listener.address());
    let context = world.clone();
    let clients = [byte_credits(CLIENT_WINDOWS.0), byte_credits(CLIENT_WINDOWS.1)];
    background::spawn(world, "bulk server", async move {
        let (alive, mut all_gone) = mpsc::channel::<()>(1);
        let mut signal = stopping.clone();
        let address = listener.address();
        let acceptor = Acceptor::new(&context, listener);
        loop {
            let connected = pin!(acceptor.accept());
            let stopped = pin!(signal.wait_for(|stop| *stop != Shutdown::No));
            let (stream, handshake) = match select(stopped, connected).await {
                Either::Left(_) => break,
                Either::Right((accepted, _)) => accepted,
            };
            let connection = Connection {
                world: context.clone(),
                me,
                service: service.clone(),
                clients: clients.clone(),
                stopping: stopping.clone(),
            };
            let (alive, credentials) = (alive.clone(), tls::server_credentials(&context, &address));
            context.spawn("bulk connection", async move {
                connection.run(stream, credentials, &handshake).await;
                drop(alive);
            });
        }
        drop((acceptor, alive));
        all_gone.recv().await;
        let _ = done.send(true);
    });
    handle
}

struct Connection {
    world: World,
    me: Identity,
    service: Arc<dyn Service>,
    /// The request and reply credits that all clients share.
    clients: [Arc<Semaphore>; 2],
    stopping: watch::Receiver<Shutdown>,
}

/// The client of an established connection.
#[derive(Clone)]
struct Peer {
    identity: Identity,
    /// The holder of the client's certificate; `None` without TLS.
    principal: Option<Arc<Principal>>,
}

/// Creates a semaphore with permits for this many bytes.
fn byte_credits(bytes: u32) -> Arc<Semaphore> {
    Arc::new(Semaphore::new((bytes / PERMIT_BYTES) as usize))
}

/// The flow-control credits of one connection.
struct Credits {
    requests: Arc<Semaphore>,
    replies: Arc<Semaphore>,
    calls: Arc<Semaphore>,
    /// The credits that all clients share; `None` if the peer is a block server.
    clients: Option<[Arc<Semaphore>; 2]>,
}

impl Credits {
    fn new(peer: Identity, clients: &[Arc<Semaphore>; 2]) -> Self {
        Self {
            requests: byte_credits(REQUEST_WINDOW),
            replies: byte_credits(REPLY_WINDOW),
            calls: Arc::new(Semaphore::new(MAX_CONCURRENT_CALLS as usize)),
            clients: (peer.role != Role::Block).then(|| clients.clone()),
        }
    }

    /// Acquires the permits that a request holds until its reply is written.
    async fn reserve_request(&self, size: usize) -> Permits {
        let shared = self.clients.as_ref().map(|[requests, _]| requests);
        let mut permits = acquire(&self.requests, shared, (size, REQUEST_WINDOW)).await;
        permits.extend(self.calls.clone().acquire_owned().await);
        permits
    }

    /// Acquires the permits that a reply holds until it is written.
    async fn reserve_reply(&self, size: usize) -> Permits {
        let shared = self.clients.as_ref().map(|[_, replies]| replies);
        acquire(&self.replies, shared, (size, REPLY_WINDOW)).await
    }
}

/// Acquires permits from the connection's semaphore and the shared one. Neither is ever closed.
async fn acquire(
    own: &Arc<Semaphore>,
    shared: Option<&Arc<Semaphore>>,
    (size, window): (usize, u32),
) -> Permits {
    let need = permits_for(size, window);
    let mut permits = Permits::new();
    for semaphore in [Some(own), shared.filter(|_| size > MAX_UNCOUNTED_SIZE)].into_iter().flatten()
    {
        permits.extend(semaphore.clone().acquire_many_owned(need).await);
    }
    permits
}

impl Connection {
    /// Runs the TLS handshake if the listener has credentials, unless the server stops first.
    async fn secure(
        &self,
        stream: Box<dyn Stream>,
        credentials: Option<Credentials>,
        handshake: &Handshake,
    ) -> Option<(Box<dyn Stream>, Caller)> {
        let Some(credentials) = credentials else { return Some((stream, Caller::Trusted)) };
        let mut stopping = self.stopping.clone();
        let stopped = pin!(stopping.wait_for(|stop| *stop != Shutdown::No));
        match select(pin!(tls::accept(&self.world, &credentials, stream, handshake)), stopped).await
        {
            Either::Left((accepted, _)) => accepted,
            Either::Right(_) => None,
        }
    }

    async fn run(
        self,
        stream: Box<dyn Stream>,
        credentials: Option<Credentials>,
        handshake: &Handshake,
    ) {
        let Some((stream, caller)) = self.secure(stream, credentials, handshake).await else {
            return;
        };
        let stream = AbortableStream::new(stream, self.stopping.clone());
        let (mut reader, writer) = split(&self.world, stream);
        let mut stopping = self.stopping.clone();
        let accepted = tokio::select! {
            biased;
            accepted = self.accept_hello(&caller, &mut reader, &writer) => Some(accepted),
            _ = stopping.wait_for(|stop| *stop != Shutdown::No) => None,
        };
        match accepted {
            Some(Ok(peer)) => {
                handshake.complete();
                self.serve_requests(peer, reader, &writer).await;
            }
            // The acceptor logs its timeouts and evictions, at a limited rate.
            Some(Err(reason)) if !handshake.is_closed() => {
                tracing::warn!(me = %self.me, reason, "bulk connection refused");
            }
            _ => {}
        }
        writer.close();
    }

    async fn accept_hello(
        &self,
        caller: &Caller,
        reader: &mut Reader,
        writer: &Writer,
    ) -> Result<Peer, String> {
        let (header, message) =
            reader.handshake_frame().await.map_err(|error| error.to_string())?;
        let checked = if header.frame == FrameType::Hello {
            Hello::decode(&message.head).map_err(|error| error.to_string()).and_then(|hello| {
                let version = self.me.negotiate_version(hello.identity.versions)?;
                self.me.check_cluster(hello.identity)?;
                let principal = caller.admit(hello.identity)?;
                if principal.as_ref().is_some_and(|principal| principal.is_anonymous()) {
                    let reason = "bulk connections need a certificate: join the cluster first";
                    return Err(Denied(reason.to_owned()).to_string());
                }
                Ok((Peer { identity: hello.identity, principal }, version))
            })
        } else {
            Err("a bulk connection must begin with a hello".to_owned())
        };
        match &checked {
            Ok((_, version)) => {
                let hello = Hello { identity: self.me, window: REQUEST_WINDOW }.encode();
                send_control(writer, FrameType::Welcome, 0, hello)
                    .map_err(|error| error.to_string())?;
                writer.set_version(*version);
                reader.set_version(*version);
            }
            Err(reason) => {
                let refusal = Message::new(0, reason.clone().into_bytes(), Vec::new());
                send_control(writer, FrameType::Refuse, 0, refusal)
                    .map_err(|error| error.to_string())?;
                // Give the peer time to read the reason and disconnect.
                let deadline = self.world.clock.now() + Duration::from_millis(500);
                let _ = self.world.until(deadline, reader.header(4096)).await;
            }
        }
        checked.map(|(peer, _)| peer)
    }

    /// Serves requests until the peer disconnects or the server stops, then waits for those in
    /// flight.
    async fn serve_requests(&self, peer: Peer, mut reader: Reader, writer: &Arc<Writer>) {
        let credits = Credits::new(peer.identity, &self.clients);
        let mut stopping = self.stopping.clone();
        let stopped = pin!(stopping.wait_for(|stop| *stop != Shutdown::No));
        let stalled = pin!(until_stalled(&self.world, writer));
        let mut ended = select(stopped, stalled);
        loop {
            let next_request = pin!(self.next_request(&mut reader, writer, &credits));
            // Replies that were ready immediately are written together once no further request is
            // waiting.
            let request = match writer.flush_while_waiting(select(next_request, &mut ended)).await {
                Either::Left((Ok(Some(request)), _)) => request,
                Either::Left((Ok(None), _)) => break,
                Either::Left((Err(error), _)) => {
                    tracing::debug!(
                        peer = %peer.identity,
                        %error,
                        "cannot read a bulk request; closing the connection"
                    );
                    break;
                }
                Either::Right((Either::Left(_), _)) => break,
                // The peer would otherwise hold shared permits indefinitely.
                Either::Right((Either::Right(_), _)) => {
                    tracing::warn!(
                        peer = %peer.identity,
                        "peer is not reading replies; closing the bulk connection"
                    );
                    return;
                }
            };
            self.handle_request(peer.clone(), request, writer, &credits).await;
        }
        // All permits return once the last reply is written or dropped with the connection.
        let mut aborted = self.stopping.clone();
        let aborted = pin!(aborted.wait_for(|stop| *stop == Shutdown::Now));
        let _ = writer
            .flush_while_waiting(select(
                pin!(credits.calls.acquire_many(MAX_CONCURRENT_CALLS)),
                aborted,
            ))
            .await;
    }

    async fn next_request(
        &self,
        reader: &mut Reader,
        writer: &Writer,
        credits: &Credits,
    ) -> std::io::Result<Option<Request>> {
        loop {
            let Some(header) = reader.header(self.service.limit()).await? else { return Ok(None) };
            match header.frame {
                FrameType::Ping => {
                    reader.message(&header).await?;
                    send_control(writer, FrameType::Pong, header.id, Message::default())
                        .map_err(std::io::Error::other)?;
                }
                FrameType::Request => {
                    let arrived = self.world.clock.now();
                    let size = header.head_length as usize + header.body_length as usize;
                    let mut permits = credits.reserve_request(size).await;
                    let message =
                        self.read_payload(writer.progress(), reader.message(&header)).await?;
                    let reply_size = self.service.answer_size(&message);
                    if reply_size > 0 {
                        permits.extend(credits.reserve_reply(reply_size).await);
                    }
                    let limit = Duration::from_millis(u64::from(header.deadline_ms));
                    let expired =
                        header.deadline_ms != 0 && self.world.clock.now().since(arrived) > limit;
                    return Ok(Some(Request { id: header.id, message, permits, expired }));
                }
                _ => return Err(std::io::Error::other("unexpected frame type from the client")),
            }
        }
    }

    /// Waits for a request's payload, as long as it advances: the request holds shared permits.
    async fn read_payload(
        &self,
        progress: &Progress,
        message: impl Future<Output = std::io::Result<Message>>,
    ) -> std::io::Result<Message> {
        let mut message = pin!(message);
        // A small payload arrives with its header and needs no timer.
        let first = poll_fn(|context| Poll::Ready(message.as_mut().poll(context))).await;
        if let Poll::Ready(message) = first {
            return message;
        }
        loop {
            let (before, now) = (progress.moved().bytes, self.world.clock.now());
            if let Ok(message) = self.world.until(now + PAYLOAD_TIMEOUT, &mut message).await {
                return message;
            }
            if progress.moved().bytes - before < MIN_PROGRESS_BYTES {
                return Err(std::io::Error::other("timed out waiting for a request's payload"));
            }
        }
    }

    async fn handle_request(
        &self,
        Peer { identity, principal }: Peer,
        request: Request,
        writer: &Arc<Writer>,
        credits: &Credits,
    ) {
        let Request { id, message, permits, expired } = request;
        if expired {
            reply(writer, &*self.service, (FrameType::Expired, Message::default()), id, permits);
            return;
        }
        let service = self.service.clone();
        let mut call: BoxFuture<'static, (FrameType, Message)> = Box::pin(async move {
            let result = match principal {
                Some(principal) => service.call_as(identity, &principal, message).await,
                None => Ok(service.call(identity, message).await),
            };
            match result {
                Ok(message) => (FrameType::Reply, message),
                Err(denied) => (FrameType::Refuse, Message::new(0, denied.to_string(), Vec::new())),
            }
        });
        // Most calls are ready at the first poll and need no task switch.
        let first = poll_fn(|context| Poll::Ready(call.as_mut().poll(context))).await;
        match first {
            Poll::Ready(answer) => reply(writer, &*self.service, answer, id, permits),
            Poll::Pending => {
                let (writer, calls) = (writer.clone(), credits.calls.clone());
                let service = self.service.clone();
                self.world.spawn("bulk call", async move {
                    let answer = call.await;
                    reply(&writer, &*service, answer, id, permits);
                    writer.dispatch(MAX_CONCURRENT_CALLS as usize - calls.available_permits());
                });
            }
        }
    }
}

/// Completes when the peer has stopped reading.
async fn until_stalled(world: &World, writer: &Writer) {
    let mut seen = None;
    loop {
        world.clock.sleep(STALL_CHECK_INTERVAL).await;
        let now = writer.stalled_at();
        if now.is_some() && now == seen {
            return;
        }
        seen = now;
    }
}

struct Request {
    id: u64,
    message: Message,
    permits: Permits,
    expired: bool,
}

/// Queues a reply.
fn reply(
    writer: &Writer,
    service: &dyn Service,
    (frame, message): (FrameType, Message),
    id: u64,
    permits: Permits,
) {
    let header = if frame == FrameType::Reply && service.is_checksummed(&message) {
        Header::without_body_crc(frame, id, 0, &message)
    } else {
        Header::for_message(frame, id, 0, &message)
    };
    match header {
        // Queueing fails only if the connection is closed, which fails the peer's calls.
        Ok(header) => drop(writer.queue(&header, message, permits)),
        Err(error) => {
            tracing::error!(%error, "cannot encode a bulk reply; closing the connection");
            writer.close();
        }
    }
}

#[cfg(test)]
mod tests;
