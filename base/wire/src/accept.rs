//! Accepts connections so that idle ones cannot lock clients out.
//!
//! A connection is *pending* until its server reports a completed handshake. A pending connection
//! is closed after [`HANDSHAKE_TIMEOUT`]. At the listener's connection limit each new connection
//! replaces the oldest pending one or, if few are pending, the one that was silent longest.

use std::{
    collections::BTreeMap,
    io,
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll, Waker},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use world::{Listener, Stream, Time, World};

use crate::timing::{HANDSHAKE_TIMEOUT, MIN_PENDING_AGE};

/// Bounds the memory of pending connections where the descriptor limit is very high.
const MAX_PENDING: usize = 1024;
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(100);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// A listener with a handshake timeout and a connection limit. Both are enforced while
/// [`Acceptor::accept`] is being awaited.
pub struct Acceptor {
    world: World,
    listener: Box<dyn Listener>,
    table: Arc<Table>,
    next_warning: Mutex<Time>,
}

/// The open connections of one listener.
#[derive(Default)]
struct Table {
    /// Connections accepted so far: the next id, and the logical clock of `last_read`.
    accepted: AtomicU64,
    connections: Mutex<Connections>,
}

/// Connections by id, and therefore by age.
#[derive(Default)]
struct Connections {
    pending: BTreeMap<u64, Arc<Connection>>,
    established: BTreeMap<u64, Arc<Connection>>,
}

struct Connection {
    id: u64,
    accepted_at: Time,
    established: AtomicBool,
    last_read: AtomicU64,
    socket: Mutex<Socket>,
}

/// The acceptor closes the socket itself, because the connection's task may be waiting for
/// something else.
struct Socket {
    stream: Option<Box<dyn Stream>>,
    /// The waiting reader and writer.
    wakers: [Option<Waker>; 2],
}

const READER: usize = 0;
const WRITER: usize = 1;

/// Reports to the [`Acceptor`] that the peer of a connection is a real client.
#[derive(Clone)]
pub struct Handshake {
    table: Arc<Table>,
    connection: Arc<Connection>,
}

impl Handshake {
    /// Ends the handshake timeout. Further calls are cheap and do nothing.
    pub fn complete(&self) {
        let connection = &self.connection;
        if connection.established.load(Relaxed) {
            return;
        }
        connection.established.store(true, Relaxed);
        let mut connections = self.table.connections.lock();
        if let Some(connection) = connections.pending.remove(&connection.id) {
            connections.established.insert(connection.id, connection);
        }
    }

    /// Whether the acceptor has closed the connection.
    pub(crate) fn is_closed(&self) -> bool {
        self.connection.socket.lock().stream.is_none()
    }
}

impl Acceptor {
    /// Takes over `listener`.
    #[must_use]
    pub fn new(world: &World, listener: Box<dyn Listener>) -> Self {
        let (table, next_warning) = (Arc::default(), Mutex::new(Time::ZERO));
        Self { world: world.clone(), listener, table, next_warning }
    }

    /// The next connection. Errors of the listener are retried.
    pub async fn accept(&self) -> (Box<dyn Stream>, Handshake) {
        let stream = loop {
            match self.accept_and_expire().await {
                Ok(stream) => break stream,
                // The peer gave up while the connection was in the backlog.
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(error) => {
                    self.warn(&format!("cannot accept a connection, retrying: {error}"));
                    // The usual cause is that the process has no descriptor left.
                    if !self.close_pending(MIN_PENDING_AGE) {
                        self.world.clock.sleep(ACCEPT_RETRY_INTERVAL).await;
                    }
                }
            }
        };
        while let Some(retry_at) = self.evict() {
            self.world.clock.sleep_until(retry_at).await;
        }
        let id = self.table.accepted.fetch_add(1, Relaxed);
        let connection = Arc::new(Connection {
            id,
            accepted_at: self.world.clock.now(),
            established: AtomicBool::new(false),
            last_read: AtomicU64::new(id),
            socket: Mutex::new(Socket { stream: Some(stream), wakers: [None, None] }),
        });
        self.table.connections.lock().pending.insert(id, Arc::clone(&connection));
        let handshake = Handshake { table: Arc::clone(&self.table), connection };
        (Box::new(Accepted(handshake.clone())), handshake)
    }

    /// Waits for the listener, and closes pending connections as they time out.
    async fn accept_and_expire(&self) -> io::Result<Box<dyn Stream>> {
        let mut accept = pin!(self.listener.accept());
        loop {
            if self.close_pending(HANDSHAKE_TIMEOUT) {
                self.warn("closing connections that sent no handshake in time");
            }
            let oldest = self.table.connections.lock().oldest_pending();
            let Some(oldest) = oldest else { return accept.await };
            if let Ok(accepted) = self.world.until(oldest + HANDSHAKE_TIMEOUT, &mut accept).await {
                return accepted;
            }
        }
    }

    /// Closes the pending connections of at least this age. Returns whether there were any.
    fn close_pending(&self, age: Duration) -> bool {
        let now = self.world.clock.now();
        let mut connections = self.table.connections.lock();
        let before = connections.pending.len();
        while let Some(oldest) = connections.pending.first_entry()
            && now.since(oldest.get().accepted_at) >= age
        {
            oldest.remove().close();
        }
        connections.pending.len() < before
    }

    /// Frees a slot for one connection, or returns the time at which to try again.
    fn evict(&self) -> Option<Time> {
        let limit = self.listener.connection_limit().max(1);
        let mut connections = self.table.connections.lock();
        loop {
            let pending = connections.pending.len();
            if pending + connections.established.len() < limit && pending < MAX_PENDING {
                return None;
            }
            // A quarter of the limit is available to pending connections. With fewer,
            // `MIN_PENDING_AGE` would keep the backlog from draining.
            if pending >= limit.div_ceil(4).min(MAX_PENDING) {
                let evictable_at = connections.oldest_pending()? + MIN_PENDING_AGE;
                if self.world.clock.now() < evictable_at {
                    return Some(evictable_at);
                }
                connections.pending.pop_first()?.1.close();
                self.warn("too many connections without a handshake; closing the oldest");
            } else {
                let all = connections.established.values();
                let id = all.min_by_key(|connection| connection.last_read.load(Relaxed))?.id;
                connections.established.remove(&id)?.close();
                self.warn(&format!(
                    "connection limit of {limit} reached; closing idle clients; raise the hard \
                     limit on open files"
                ));
            }
        }
    }

    /// Logs at most one warning per interval, because peers decide how often these events occur.
    fn warn(&self, message: &str) {
        let (now, mut next) = (self.world.clock.now(), self.next_warning.lock());
        if now >= *next {
            *next = now + WARNING_INTERVAL;
            tracing::warn!(address = %self.listener.address(), "{message}");
        }
    }
}

impl Connections {
    fn oldest_pending(&self) -> Option<Time> {
        self.pending.first_key_value().map(|(_, connection)| connection.accepted_at)
    }
}

impl Connection {
    fn close(&self) {
        let mut socket = self.socket.lock();
        socket.stream = None;
        socket.wakers.iter_mut().filter_map(Option::take).for_each(Waker::wake);
    }
}

/// An accepted stream. Reads and writes fail once the acceptor has closed the connection.
struct Accepted(Handshake);

impl Accepted {
    fn poll<T>(
        &self,
        side: usize,
        context: &mut Context<'_>,
        operation: impl FnOnce(Pin<&mut dyn Stream>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let mut socket = self.0.connection.socket.lock();
        let Some(stream) = &mut socket.stream else {
            let reason = "the server closed the idle connection";
            return Poll::Ready(Err(io::Error::new(io::ErrorKind::ConnectionAborted, reason)));
        };
        let result = operation(Pin::new(&mut **stream), context);
        let waker = &mut socket.wakers[side];
        if result.is_pending() && !waker.as_ref().is_some_and(|old| old.will_wake(context.waker()))
        {
            *waker = Some(context.waker().clone());
        }
        result
    }
}

impl Drop for Accepted {
    fn drop(&mut self) {
        let Handshake { table, connection } = &self.0;
        connection.close();
        let mut connections = table.connections.lock();
        connections.pending.remove(&connection.id);
        connections.established.remove(&connection.id);
    }
}

impl AsyncRead for Accepted {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let result = self.poll(READER, context, |stream, cx| stream.poll_read(cx, buffer));
        if result.is_ready() {
            self.0.connection.last_read.store(self.0.table.accepted.load(Relaxed), Relaxed);
        }
        result
    }
}

impl AsyncWrite for Accepted {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll(WRITER, context, |stream, cx| stream.poll_write(cx, bytes))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll(WRITER, context, |stream, cx| stream.poll_write_vectored(cx, slices))
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll(WRITER, context, |stream, cx| stream.poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll(WRITER, context, |stream, cx| stream.poll_shutdown(cx))
    }

    fn is_write_vectored(&self) -> bool {
        let socket = self.0.connection.socket.lock();
        socket.stream.as_ref().is_some_and(|stream| stream.is_write_vectored())
    }
}

#[cfg(test)]
mod tests {
    use world::{Address, testing::FakeClock};

    use super::*;

    #[tokio::test]
    async fn connection_numbers_continue_from_their_ten_year_value() {
        /// Ten years at 100 million a second.
        const TEN_YEARS: u64 = 32_000_000_000_000_000;
        const STEP: Duration = Duration::from_millis(1);
        for first in [(1 << 32) - 2, TEN_YEARS] {
            let clock = FakeClock::manual(Time::ZERO);
            let world = World { clock: clock.clone(), ..World::real() };
            let dir = tempfile::tempdir().unwrap();
            let address = Address::Unix(dir.path().join("socket"));
            let acceptor = Acceptor::new(&world, crate::listen(&world, &address).await.unwrap());
            acceptor.table.accepted.store(first, Relaxed);
            let mut streams = Vec::new();
            let mut handshakes = Vec::new();
            for _ in 0..4 {
                let client = world.net.connect(&address).await.unwrap();
                let (accepted, handshake) = acceptor.accept().await;
                streams.extend([client, accepted]);
                handshakes.push(handshake);
                clock.advance(STEP);
            }
            handshakes[2].complete();
            // The numbers give the order of age, in which pending connections are closed.
            acceptor.close_pending(2 * STEP);
            let closed: Vec<bool> = handshakes.iter().map(Handshake::is_closed).collect();
            assert_eq!(closed, [true, true, false, false]);
            assert_eq!(handshakes[3].connection.id, first + 3);
        }
    }
}
