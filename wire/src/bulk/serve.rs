//! The serving side of bulk connections: handshake, reading requests within a budget of bytes and
//! calls, answering as they are done. What the requests mean is not known here.

use std::{pin::pin, sync::Arc, task::Poll, time::Duration};

use futures_util::future::{BoxFuture, Either, poll_fn, select};
use tokio::sync::{Semaphore, mpsc, watch};
use world::{Listener, Stream, World};

use super::{
    Service,
    connection::{Held, Reader, Writer, send_plain},
    frame::{Header, Hello, Message, Type},
};
use crate::{
    accept::{Acceptor, Handshake},
    identity::{Identity, Role},
    server::ServerHandle,
    shutdown::{CutStream, Stop},
};

/// Bytes of requests that one connection may have under way.
const WINDOW: u32 = 32 << 20;
/// Bytes of answers that one connection may have under way.
const ANSWERS: u32 = 8 << 20;
/// Bytes of requests, and of answers, that all clients may have under way together. Servers among themselves have only
/// the bounds of each connection: what a client waits for may need a call between them.
const CLIENTS: (u32, u32) = (64 << 20, 32 << 20);
/// Smaller ones do not count among those of all clients: whoever reads does not wait until all others' writes are done.
const SMALL: usize = 16 << 10;
/// Requests that one connection may have under way.
const CALLS: u32 = 256;
/// A peer that takes nothing of what it is sent for two of these has stopped.
const SILENCE: Duration = Duration::from_secs(5);
/// How long a request may take to arrive once it has begun to: less than others wait for an answer before they take the
/// server for dead.
const ARRIVAL: Duration = Duration::from_secs(8);
/// One permit of the window stands for this many bytes.
pub(crate) const UNIT: u32 = 1 << 10;

/// How many permits a message takes of a window.
pub(crate) fn units(size: usize, window: u32) -> u32 {
    let units = (size as u32 + 64).div_ceil(UNIT);
    // A message larger than the window takes all of it.
    units.min((window / UNIT).max(1))
}

/// Serves `service` on `listener`.
pub fn serve(
    world: &World,
    me: Identity,
    listener: Box<dyn Listener>,
    service: Arc<dyn Service>,
) -> ServerHandle {
    let (serving, stopping, done) = ServerHandle::new(world, listener.address());
    let context = world.clone();
    let clients = [bytes(CLIENTS.0), bytes(CLIENTS.1)];
    world.spawn("bulk server", async move {
        let (alive, mut all_gone) = mpsc::channel::<()>(1);
        let mut signal = stopping.clone();
        let acceptor = Acceptor::new(&context, listener);
        loop {
            let connected = pin!(acceptor.accept());
            let stopped = pin!(signal.wait_for(|stop| *stop != Stop::No));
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
            let alive = alive.clone();
            context.spawn("bulk connection", async move {
                connection.run(stream, &handshake).await;
                drop(alive);
            });
        }
        drop((acceptor, alive));
        all_gone.recv().await;
        let _ = done.send(true);
    });
    serving
}

struct Connection {
    world: World,
    me: Identity,
    service: Arc<dyn Service>,
    /// What all clients share: requests and answers.
    clients: [Arc<Semaphore>; 2],
    stopping: watch::Receiver<Stop>,
}

/// Permits for so many bytes.
fn bytes(bytes: u32) -> Arc<Semaphore> {
    Arc::new(Semaphore::new((bytes / UNIT) as usize))
}

/// What the requests of one connection take their permits from.
struct Credits {
    requests: Arc<Semaphore>,
    answers: Arc<Semaphore>,
    calls: Arc<Semaphore>,
    /// Shared with the connections of all clients, if the peer is one.
    clients: Option<[Arc<Semaphore>; 2]>,
}

impl Credits {
    fn new(peer: Identity, clients: &[Arc<Semaphore>; 2]) -> Self {
        Self {
            requests: bytes(WINDOW),
            answers: bytes(ANSWERS),
            calls: Arc::new(Semaphore::new(CALLS as usize)),
            clients: (peer.role != Role::Block).then(|| clients.clone()),
        }
    }

    /// What a request of so many bytes holds until it is answered.
    async fn request(&self, size: usize) -> Held {
        let shared = self.clients.as_ref().map(|[requests, _]| requests);
        let mut held = take(&self.requests, shared, (size, WINDOW)).await;
        held.extend(self.calls.clone().acquire_owned().await);
        held
    }

    /// What its answer holds until it has left.
    async fn answer(&self, size: usize) -> Held {
        let shared = self.clients.as_ref().map(|[_, answers]| answers);
        take(&self.answers, shared, (size, ANSWERS)).await
    }
}

/// Permits of the connection, and of all clients. Nobody ever closes these semaphores.
async fn take(
    own: &Arc<Semaphore>,
    shared: Option<&Arc<Semaphore>>,
    (size, window): (usize, u32),
) -> Held {
    let need = units(size, window);
    let mut held = Held::new();
    for semaphore in [Some(own), shared.filter(|_| size > SMALL)].into_iter().flatten() {
        held.extend(semaphore.clone().acquire_many_owned(need).await);
    }
    held
}

impl Connection {
    async fn run(self, stream: Box<dyn Stream>, handshake: &Handshake) {
        let stream = CutStream::new(stream, self.stopping.clone());
        let (reading, writing) = tokio::io::split(stream);
        let writer = Writer::start(&self.world, writing);
        let mut reader = Reader::new(reading);
        let soon = self.world.clock.now() + Duration::from_secs(5);
        match self.world.until(soon, self.welcome(&mut reader, &writer)).await {
            Ok(Ok(peer)) => {
                handshake.complete();
                self.answer_all(peer, reader, &writer).await;
            }
            // The acceptor logs evictions, at a limited rate.
            Ok(Err(_)) if handshake.is_closed() => {}
            Ok(Err(reason)) => tracing::warn!(me = %self.me, reason, "bulk connection refused"),
            Err(_) => tracing::debug!(me = %self.me, "a bulk connection said no hello"),
        }
        writer.close();
    }

    async fn welcome(&self, reader: &mut Reader, writer: &Writer) -> Result<Identity, String> {
        let (header, message) = reader.greeting().await.map_err(|error| error.to_string())?;
        let checked = if header.frame == Type::Hello {
            Hello::decode(&message.head).map_err(|error| error.to_string()).and_then(|hello| {
                let version = self.me.common(hello.identity.versions)?;
                self.me.check_cluster(hello.identity)?;
                Ok((hello.identity, version))
            })
        } else {
            Err("a bulk connection must begin with a hello".to_owned())
        };
        match &checked {
            Ok((_, version)) => {
                let hello = Hello { identity: self.me, window: WINDOW }.encode();
                send_plain(writer, Type::Welcome, 0, hello).map_err(|error| error.to_string())?;
                writer.speak(*version);
                reader.speak(*version);
            }
            Err(reason) => {
                let refusal = Message::new(0, reason.clone().into_bytes(), Vec::new());
                send_plain(writer, Type::Refuse, 0, refusal).map_err(|error| error.to_string())?;
                // The peer reads the sentence and hangs up; leave it the time to.
                let soon = self.world.clock.now() + Duration::from_millis(500);
                let _ = self.world.until(soon, reader.header(4096)).await;
            }
        }
        checked.map(|(peer, _)| peer)
    }

    /// Reads and answers requests until the peer hangs up or the server stops; then lets those
    /// under way end.
    async fn answer_all(&self, peer: Identity, mut reader: Reader, writer: &Arc<Writer>) {
        let credits = Credits::new(peer, &self.clients);
        let mut stopping = self.stopping.clone();
        let stopped = pin!(stopping.wait_for(|stop| *stop != Stop::No));
        let stuck = pin!(until_stuck(&self.world, writer));
        let mut over = select(stopped, stuck);
        loop {
            let next = pin!(self.next(&mut reader, writer, &credits));
            // Answers that were ready at once leave together, when there is no further request to answer.
            let request = match writer.with(select(next, &mut over)).await {
                Either::Left((Ok(Some(request)), _)) => request,
                Either::Left((Ok(None), _)) => break,
                Either::Left((Err(error), _)) => {
                    tracing::debug!(%peer, %error, "bulk connection ends");
                    break;
                }
                Either::Right((Either::Left(_), _)) => break,
                // It would hold the permits of others for as long as it likes.
                Either::Right((Either::Right(_), _)) => {
                    tracing::warn!(%peer, "takes no answers: its bulk connection ends");
                    return;
                }
            };
            self.answer(peer, request, writer, &credits).await;
        }
        // All permits are back when the last reply was written, or dropped with the connection.
        let mut cut = self.stopping.clone();
        let cut = pin!(cut.wait_for(|stop| *stop == Stop::Now));
        let _ = writer.with(select(pin!(credits.calls.acquire_many(CALLS)), cut)).await;
    }

    async fn next(
        &self,
        reader: &mut Reader,
        writer: &Writer,
        credits: &Credits,
    ) -> std::io::Result<Option<Request>> {
        loop {
            let Some(header) = reader.header(self.service.limit()).await? else { return Ok(None) };
            match header.frame {
                Type::Ping => {
                    reader.message(&header).await?;
                    send_plain(writer, Type::Pong, header.id, Message::default())
                        .map_err(std::io::Error::other)?;
                }
                Type::Request => {
                    let arrived = self.world.clock.now();
                    let size = header.head_length as usize + header.body_length as usize;
                    let mut held = credits.request(size).await;
                    let message = self.arrival(reader.message(&header)).await?;
                    let answer = self.service.answer_size(&message);
                    if answer > 0 {
                        held.extend(credits.answer(answer).await);
                    }
                    let limit = Duration::from_millis(u64::from(header.deadline_ms));
                    let late =
                        header.deadline_ms != 0 && self.world.clock.now().since(arrived) > limit;
                    return Ok(Some(Request { id: header.id, message, held, late }));
                }
                _ => return Err(std::io::Error::other("a frame that clients do not send")),
            }
        }
    }

    /// Waits for a message that was announced, and for which its peer holds the permits of others.
    async fn arrival(
        &self,
        message: impl Future<Output = std::io::Result<Message>>,
    ) -> std::io::Result<Message> {
        let mut message = pin!(message);
        // Small ones are there with their announcement, and need no timer.
        let first = poll_fn(|context| Poll::Ready(message.as_mut().poll(context))).await;
        if let Poll::Ready(message) = first {
            return message;
        }
        let late = |_| std::io::Error::other("a request was announced and did not come");
        self.world.until(self.world.clock.now() + ARRIVAL, message).await.map_err(late)?
    }

    async fn answer(
        &self,
        peer: Identity,
        request: Request,
        writer: &Arc<Writer>,
        credits: &Credits,
    ) {
        let Request { id, message, held, late } = request;
        if late {
            reply(writer, Type::Late, id, Message::default(), held);
            return;
        }
        let service = self.service.clone();
        let mut call: BoxFuture<'static, Message> =
            Box::pin(async move { service.call(peer, message).await });
        // Most calls are ready at the first poll: they are answered without a task switch.
        let first = poll_fn(|context| Poll::Ready(call.as_mut().poll(context))).await;
        match first {
            Poll::Ready(message) => reply(writer, Type::Reply, id, message, held),
            Poll::Pending => {
                let (writer, calls) = (writer.clone(), credits.calls.clone());
                self.world.spawn("bulk call", async move {
                    reply(&writer, Type::Reply, id, call.await, held);
                    writer.dispatch(CALLS as usize - calls.available_permits());
                });
            }
        }
    }
}

/// Ready when the peer takes nothing of what it is sent.
async fn until_stuck(world: &World, writer: &Writer) {
    let mut seen = None;
    loop {
        world.clock.sleep(SILENCE).await;
        let now = writer.held_up();
        if now.is_some() && now == seen {
            return;
        }
        seen = now;
    }
}

struct Request {
    id: u64,
    message: Message,
    held: Held,
    late: bool,
}

/// Queues an answer.
fn reply(writer: &Writer, frame: Type, id: u64, message: Message, held: Held) {
    match Header::of(frame, id, 0, &message) {
        // The peer is gone if this fails, and its calls with it.
        Ok(header) => drop(writer.queue(&header, message, held)),
        Err(error) => {
            tracing::error!(%error, "a bulk reply cannot be sent; the connection ends");
            writer.close();
        }
    }
}

#[cfg(test)]
mod tests;
