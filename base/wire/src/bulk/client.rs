//! The bulk client. It connects lazily, reconnects with backoff, and keeps the bytes in flight
//! within the server's window. Every call ends with a reply, an error or its deadline.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot, watch};
use world::{Address, Elapsed, Time, World};

use super::{
    connection::{Permits, Reader, Writer, send_control, split},
    frame::{FRAME_LIMIT, FrameType, Header, Hello, Message},
    serve::{PERMIT_BYTES, permits_for},
};
use crate::{
    auth::Principal,
    connector::{Connected, Connector},
    error::{Error, Happened},
    identity::{Identity, Role},
    shutdown::{AbortableStream, Shutdown},
    timing::{KEEPALIVE_INTERVAL, MAX_PAUSE_IF_ABSENT},
    tls,
    version::Version,
};

/// What the deadline of a call limits.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Limit {
    AllTime,
    /// Only the time in which the connection makes no progress.
    IdleTime,
}

/// A client of one bulk server. Cheap to clone; clones share the connection.
#[derive(Clone)]
pub struct Client(Arc<Shared>);

struct Shared {
    world: World,
    me: Identity,
    address: Address,
    connection: Mutex<Option<Arc<Connection>>>,
    /// Held while connecting, so that only one attempt runs at a time.
    attempt: Arc<tokio::sync::Mutex<ConnectState>>,
}

struct ConnectState {
    connector: Connector,
    /// The time and error of the last failed attempt.
    failed: Option<(Time, Error)>,
}

/// An established connection.
struct Connection {
    address: Address,
    writer: Arc<Writer>,
    calls: Mutex<Calls>,
    next_id: AtomicU64,
    /// The server's limit on request bytes in flight.
    window: u32,
    credits: Arc<Semaphore>,
    /// The number of frames received, for the keepalive check.
    received: AtomicU64,
    /// Closes the connection's stream.
    shutdown: watch::Sender<Shutdown>,
}

#[derive(Default)]
struct Calls {
    /// Calls that wait for a reply, by request id.
    in_flight: BTreeMap<u64, Call>,
    /// Set once the connection has failed.
    lost: Option<Error>,
}

struct Call {
    reply: oneshot::Sender<Result<Message, Error>>,
    sent: Time,
    /// Released with the reply, not at the deadline, because the server still holds the request.
    _credit: OwnedSemaphorePermit,
}

impl Client {
    /// Creates a client of the server at `address`, which connects at the first call.
    #[must_use]
    pub fn new(world: &World, me: Identity, address: Address) -> Self {
        let connector =
            Connector::new(world, (address.clone(), me.cluster, Role::Block), MAX_PAUSE_IF_ABSENT);
        Self(Arc::new(Shared {
            world: world.clone(),
            me,
            address,
            connection: Mutex::new(None),
            attempt: Arc::new(ConnectState { connector, failed: None }.into()),
        }))
    }

    /// Returns the server's address.
    #[must_use]
    pub fn address(&self) -> &Address {
        &self.0.address
    }

    /// Sends `request` and waits for its reply until `deadline`. While the server is unreachable,
    /// calls fail after a growing backoff, so callers may retry in a loop.
    ///
    /// # Errors
    /// [`Error::happened`] says whether the server may have executed the request.
    pub async fn call(&self, request: Message, deadline: Time) -> Result<Message, Error> {
        self.send(request, (deadline, Limit::AllTime), false).await
    }

    pub(crate) async fn send(
        &self,
        request: Message,
        (mut deadline, limit): (Time, Limit),
        is_checksummed: bool,
    ) -> Result<Message, Error> {
        let world = &self.0.world;
        let timed_out = |_| Error::Deadline { happened: Happened::No };
        let remaining = deadline.since(world.clock.now());
        if remaining.is_zero() {
            return Err(Error::Deadline { happened: Happened::No });
        }
        // The server would also count the time in which the request is on its way.
        let milliseconds = match limit {
            Limit::AllTime => u32::try_from(remaining.as_millis()).unwrap_or(0).max(1),
            Limit::IdleTime => 0,
        };
        let size = request.head.len() + request.body.len();
        if size > FRAME_LIMIT as usize {
            return Err(Error::TooLarge { size: size as u64, limit: u64::from(FRAME_LIMIT) });
        }
        loop {
            let connection = match self.current() {
                Some(connection) => connection,
                None => world.until(deadline, self.connect()).await.map_err(timed_out)??,
            };
            let frame = FrameType::Request;
            let header = if is_checksummed {
                Header::without_body_crc(frame, 0, milliseconds, &request)?
            } else {
                Header::for_message(frame, 0, milliseconds, &request)?
            };
            let need = permits_for(size, connection.window);
            let credit = match connection.credits.clone().try_acquire_many_owned(need) {
                Ok(credit) => Ok(credit),
                Err(_) => {
                    let wait = connection.credits.clone().acquire_many_owned(need);
                    let credit = connection.wait(world, (deadline, limit), wait).await;
                    if limit == Limit::IdleTime {
                        deadline = world.clock.now() + remaining;
                    }
                    credit.map_err(timed_out)?
                }
            };
            // The semaphore is closed if the connection was lost before anything was sent.
            // Reconnect.
            let Ok(credit) = credit else { continue };
            let Some((id, reply)) = connection.register_call(credit) else { continue };
            if connection.writer.queue(&header.with_id(id), request, Permits::new()).is_err() {
                let lost = Error::unreachable(&self.0.address, "the connection was lost");
                return Err(lost);
            }
            let calls = connection.calls.lock().in_flight.len();
            connection.writer.dispatch(calls);
            let reply = tls::suspect_if_slow(world, &self.0.address, reply);
            return match connection.wait(world, (deadline, limit), reply).await {
                Ok(Ok(reply)) => reply,
                Ok(Err(_)) => Err(Error::lost(&self.0.address, "the connection was dropped")),
                Err(elapsed) => Err(elapsed.into()),
            };
        }
    }

    fn current(&self) -> Option<Arc<Connection>> {
        let mut current = self.0.connection.lock();
        if current.as_ref().is_some_and(|connection| connection.calls.lock().lost.is_some()) {
            *current = None;
        }
        current.clone()
    }

    async fn connect(&self) -> Result<Arc<Connection>, Error> {
        let shared = &self.0;
        let started_at = shared.world.clock.now();
        let mut attempt = Arc::clone(&shared.attempt).lock_owned().await;
        if let Some(connection) = self.current() {
            return Ok(connection);
        }
        // Callers that waited for one attempt share its failure, instead of each making its own
        // attempt in turn.
        if let Some((_, error)) = attempt.failed.as_ref().filter(|(when, _)| *when > started_at) {
            return Err(error.clone());
        }
        let (sender, connected) = oneshot::channel();
        let own = Arc::clone(shared);
        shared.world.spawn("bulk handshake", async move {
            let result = attempt.connector.connect(|connected| own.greet(connected)).await;
            attempt.failed =
                result.as_ref().err().map(|error| (own.world.clock.now(), error.clone()));
            *own.connection.lock() = result.as_ref().ok().cloned();
            // The caller may have timed out.
            let _ = sender.send(result);
        });
        let stopped = |_| Err(Error::unreachable(&shared.address, "the process is stopping"));
        connected.await.unwrap_or_else(stopped)
    }

    /// As [`Client::call`]. With `is_checksummed`, the head has checksums of the body, which the
    /// service verifies, and the frame has none. The time in which the connection moves bytes,
    /// or answers earlier calls, does not count towards `deadline`.
    ///
    /// # Errors
    /// As for [`Client::call`].
    pub async fn call_patiently(
        &self,
        request: Message,
        deadline: Time,
        is_checksummed: bool,
    ) -> Result<Message, Error> {
        self.send(request, (deadline, Limit::IdleTime), is_checksummed).await
    }
}

/// Closes a connection whose handshake has failed or timed out.
struct CloseOnDrop(Option<Arc<Writer>>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.take().inspect(|writer| writer.close());
    }
}

impl Shared {
    async fn greet(&self, (stream, server): Connected) -> Result<Arc<Connection>, Error> {
        let failed = |error: std::io::Error| Error::unreachable(&self.address, &error);
        let (shutdown, shutdown_signal) = watch::channel(Shutdown::No);
        let (mut reader, writer) =
            split(&self.world, AbortableStream::new(stream, shutdown_signal));
        let mut unfinished = CloseOnDrop(Some(Arc::clone(&writer)));
        send_control(
            &writer,
            FrameType::Hello,
            0,
            Hello { identity: self.me, window: 0 }.encode(),
        )?;
        let (header, message) = reader.handshake_frame().await.map_err(failed)?;
        let (version, window) = self.read_welcome(&header, &message, server.as_deref())?;
        writer.set_version(version);
        reader.set_version(version);
        unfinished.0 = None;
        let connection = Arc::new(Connection {
            address: self.address.clone(),
            writer,
            calls: Mutex::default(),
            next_id: AtomicU64::new(1),
            window,
            credits: Arc::new(Semaphore::new((window / PERMIT_BYTES).max(1) as usize)),
            received: AtomicU64::new(0),
            shutdown,
        });
        let (for_reader, for_keepalive) = (connection.clone(), connection.clone());
        self.world.spawn("bulk replies", async move { for_reader.read_all(reader).await });
        let world = self.world.clone();
        self.world.spawn("bulk keepalive", async move { for_keepalive.keepalive(&world).await });
        Ok(connection)
    }

    /// Returns the negotiated version and the server's window in bytes. `server` is the holder of
    /// the server's certificate.
    fn read_welcome(
        &self,
        header: &Header,
        message: &Message,
        server: Option<&Principal>,
    ) -> Result<(Version, u32), Error> {
        let refused = |reason| Error::Refused { address: self.address.to_string(), reason };
        match header.frame {
            FrameType::Welcome => {
                let hello = Hello::decode(&message.head)?;
                let version =
                    self.me.negotiate_version(hello.identity.versions).map_err(refused)?;
                self.me.check_cluster(hello.identity).map_err(refused)?;
                if let Some(server) = server.filter(|server| !server.covers(hello.identity)) {
                    let reason = format!(
                        "the server claims to be {}, but its certificate is that of {server}",
                        hello.identity
                    );
                    return Err(Error::unreachable(&self.address, &reason));
                }
                Ok((version, hello.window))
            }
            FrameType::Refuse => Err(refused(String::from_utf8_lossy(&message.head).into_owned())),
            _ => Err(Error::Damaged("unexpected frame type in the handshake")),
        }
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        if let Some(connection) = self.connection.lock().take() {
            connection.fail("the client was dropped");
        }
    }
}

impl Connection {
    async fn wait<F: Future>(
        &self,
        world: &World,
        (deadline, limit): (Time, Limit),
        work: F,
    ) -> Result<F::Output, Elapsed> {
        match limit {
            Limit::AllTime => world.until(deadline, work).await,
            Limit::IdleTime => self.writer.progress().wait(world, deadline, work).await,
        }
    }

    fn register_call(
        &self,
        credit: OwnedSemaphorePermit,
    ) -> Option<(u64, oneshot::Receiver<Result<Message, Error>>)> {
        let id = self.next_id.fetch_add(1, Relaxed);
        let (reply, receiver) = oneshot::channel();
        let sent = self.writer.progress().now();
        let mut calls = self.calls.lock();
        if calls.lost.is_some() {
            return None;
        }
        calls.in_flight.insert(id, Call { reply, sent, _credit: credit });
        Some((id, receiver))
    }

    async fn read_all(&self, mut reader: Reader) {
        let reason = loop {
            match self.read(&mut reader).await {
                Ok(true) => {}
                Ok(false) => break "the server closed the connection".to_owned(),
                Err(error) => break error.to_string(),
            }
        };
        self.fail(&reason);
    }

    async fn read(&self, reader: &mut Reader) -> std::io::Result<bool> {
        let Some(header) = reader.header(FRAME_LIMIT).await? else { return Ok(false) };
        self.received.fetch_add(1, Relaxed);
        // Every other call was waiting behind the oldest one.
        let oldest = self.calls.lock().in_flight.first_key_value().map(|(id, it)| (*id, it.sent));
        if let Some((_, sent)) = oldest.filter(|(id, _)| *id == header.id) {
            self.writer.progress().record(sent, 0);
        }
        let message = reader.message(&header).await?;
        let result = match header.frame {
            FrameType::Reply => Ok(message),
            FrameType::Expired => Err(Error::Deadline { happened: Happened::No }),
            FrameType::Refuse => Err(Error::Refused {
                address: self.address.to_string(),
                reason: String::from_utf8_lossy(&message.head).into_owned(),
            }),
            FrameType::Pong => return Ok(true),
            _ => return Err(std::io::Error::other("unexpected frame type from the server")),
        };
        let call = self.calls.lock().in_flight.remove(&header.id);
        match call {
            // Sending fails if the caller has timed out.
            Some(call) => drop(call.reply.send(result)),
            None => return Err(std::io::Error::other("reply to an unknown request")),
        }
        Ok(true)
    }

    fn fail(&self, reason: &str) {
        let error = Error::lost(&self.address, reason);
        let in_flight = {
            let mut calls = self.calls.lock();
            calls.lost.get_or_insert_with(|| error.clone());
            std::mem::take(&mut calls.in_flight)
        };
        for call in in_flight.into_values() {
            drop(call.reply.send(Err(error.clone())));
        }
        self.credits.close();
        self.writer.close();
        self.shutdown.send_replace(Shutdown::Now);
    }

    /// Closes the connection if calls are in flight and the server does not even reply to a ping.
    async fn keepalive(&self, world: &World) {
        let (mut seen, mut pinged) = (Default::default(), false);
        loop {
            let mut shutdown = self.shutdown.subscribe();
            let ended = shutdown.wait_for(|stop| *stop == Shutdown::Now);
            if world.until(world.clock.now() + KEEPALIVE_INTERVAL, ended).await.is_ok() {
                return;
            }
            let received = (self.received.load(Relaxed), self.writer.progress().moved());
            let waiting = !self.calls.lock().in_flight.is_empty();
            if received != seen || !waiting {
                (seen, pinged) = (received, false);
            } else if pinged {
                self.fail("the server did not respond for ten seconds");
                return;
            } else {
                pinged = true;
                // A ping has no payload, so it cannot be too large.
                let _ = send_control(&self.writer, FrameType::Ping, 0, Message::default());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use async_trait::async_trait;
    use world::testing::DEADLINE;

    use super::*;
    use crate::{
        bulk::{Service, serve},
        identity::{ClusterId, NodeId},
    };

    struct Echo;

    #[async_trait]
    impl Service for Echo {
        async fn call(&self, _: Identity, request: Message) -> Message {
            request
        }
    }

    #[tokio::test]
    async fn request_numbers_continue_from_their_ten_year_value() {
        /// Ten years at 100 million a second.
        const TEN_YEARS: u64 = 32_000_000_000_000_000;
        let world = World::real();
        let dir = tempfile::tempdir().unwrap();
        let address = Address::Unix(dir.path().join("bulk"));
        let identity = |role| Identity::new(ClusterId(1), NodeId(5), role);
        let listener = crate::listen(&world, &address).await.unwrap();
        let _serving = serve(&world, identity(Role::Block), listener, Arc::new(Echo));
        let client = Client::new(&world, identity(Role::Mount), address);
        let deadline = world.clock.now() + DEADLINE;
        client.call(Message::default(), deadline).await.unwrap();
        let connection = client.0.connection.lock().clone().unwrap();
        // The third run uses the last number.
        for first in [(1 << 32) - 4, TEN_YEARS, u64::MAX - 7] {
            connection.next_id.store(first, Relaxed);
            let call = |byte| client.call(Message::new(1, Vec::new(), vec![byte]), deadline);
            let replies = futures_util::future::try_join_all((0..8_u8).map(call)).await.unwrap();
            let bytes: Vec<u8> = replies.iter().map(|reply| reply.body[0]).collect();
            assert_eq!(bytes, [0, 1, 2, 3, 4, 5, 6, 7]);
            assert_eq!(connection.next_id.load(Relaxed), first.wrapping_add(8));
        }
    }
}
