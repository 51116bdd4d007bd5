//! The read and write halves of a bulk connection, shared by client and server.
//!
//! A task with a frame to send writes it directly if no other task is writing, and otherwise leaves
//! it to that task. Sending thus needs no task switch, and queued frames go out in one vectored
//! write. On a busy connection, small frames wait for other runnable tasks to add theirs.

use std::{
    collections::VecDeque,
    io,
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicU16, AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll, Waker},
};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::future::poll_fn;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncReadExt, AsyncWrite, ReadHalf, WriteHalf},
    sync::OwnedSemaphorePermit,
    task::yield_now,
};
use world::{Time, World, buffer};

use super::{
    frame::{FrameType, HANDSHAKE, HEADER_SIZE, Header, Message},
    progress::{MIN_PROGRESS_BYTES, Progress},
};
use crate::{error::Error, shutdown::AbortableStream, version::Version};

/// The size of the header read buffer. Payloads are read into their own buffers.
const READ_BUFFER_SIZE: usize = 64 << 10;
/// The maximum number of buffers in one vectored write.
const MAX_WRITE_BUFFERS: usize = 64;
/// This many queued buffers are written at once, so that the receiver has work meanwhile.
const FLUSH_THRESHOLD: usize = 16;
/// A connection lets other tasks run after it has read or written this much. Tokio's own budget counts
/// system calls, and would let a stream keep its thread for 16 MiB while small requests wait.
const READ_BYTES_PER_TURN: usize = 512 << 10;
const WRITE_BYTES_PER_TURN: usize = 2 << 20;

/// With this many calls in flight, more frames are likely within microseconds, so writes are
/// batched.
const BATCHING_THRESHOLD: usize = 4;
/// A body larger than this is written immediately, without batching.
const MAX_BATCHED_BODY: usize = 16 << 10;

/// Permits that a frame holds until it has been written.
pub(crate) type Permits = Vec<OwnedSemaphorePermit>;

struct Buffer {
    bytes: Bytes,
    _permits: Permits,
}

#[derive(Default)]
struct Queue {
    buffers: VecDeque<Buffer>,
    closed: bool,
    /// The writer task should yield to other tasks before it writes.
    should_yield: bool,
    /// The writer task's waker, which the socket wakes when it becomes writable.
    waker: Option<Waker>,
}

/// The socket and the buffers being written. The holder of its lock is the current writer.
struct Sink {
    stream: WriteHalf<AbortableStream>,
    writing: VecDeque<Buffer>,
    /// Since when the socket has been full, and the bytes written by then.
    blocked: Option<(Time, u64)>,
}

/// The write half.
pub(crate) struct Writer {
    queue: Mutex<Queue>,
    sink: Mutex<Sink>,
    /// The total bytes written to the socket.
    bytes_written: AtomicU64,
    /// The frame version: `HANDSHAKE` at first, then the negotiated one.
    version: AtomicU16,
    progress: Arc<Progress>,
}

/// The connection is closed: the frame was not sent.
#[derive(Debug)]
pub(crate) struct Closed;

/// Starts to use `stream`.
pub(crate) fn split(world: &World, stream: AbortableStream) -> (Reader, Arc<Writer>) {
    let ((reading, writing), progress) = (tokio::io::split(stream), Progress::new(world));
    (Reader::new(reading, Arc::clone(&progress)), Writer::start(world, writing, progress))
}

impl Writer {
    pub(super) fn progress(&self) -> &Progress {
        &self.progress
    }

    fn start(
        world: &World,
        stream: WriteHalf<AbortableStream>,
        progress: Arc<Progress>,
    ) -> Arc<Self> {
        let sink = Sink { stream, writing: VecDeque::new(), blocked: None };
        let writer = Arc::new(Self {
            queue: Mutex::default(),
            sink: Mutex::new(sink),
            bytes_written: AtomicU64::new(0),
            version: AtomicU16::new(HANDSHAKE.0),
            progress,
        });
        let task = writer.clone();
        world.spawn("bulk writer", async move { task.run().await });
        writer
    }

    /// Sets the version of all further frames.
    pub(crate) fn set_version(&self, version: Version) {
        self.version.store(version.0, Relaxed);
    }

    /// The version of the frames that are queued now.
    pub(crate) fn version(&self) -> Version {
        Version(self.version.load(Relaxed))
    }

    /// Queues a frame for the next [`Writer::dispatch`]. A large frame or a long queue is written
    /// immediately.
    pub(crate) fn queue(
        &self,
        header: &Header,
        message: Message,
        permits: Permits,
    ) -> Result<(), Closed> {
        let mut front = BytesMut::with_capacity(HEADER_SIZE + message.head.len());
        front.put_slice(&header.encode(self.version()));
        front.put_slice(&message.head);
        let flush_now = {
            let mut queue = self.queue.lock();
            if queue.closed {
                return Err(Closed);
            }
            let large = message.body.len() > MAX_BATCHED_BODY;
            if message.body.is_empty() {
                queue.buffers.push_back(Buffer { bytes: front.freeze(), _permits: permits });
            } else {
                queue.buffers.push_back(Buffer { bytes: front.freeze(), _permits: Permits::new() });
                queue.buffers.push_back(Buffer { bytes: message.body, _permits: permits });
            }
            large || queue.buffers.len() >= FLUSH_THRESHOLD
        };
        if flush_now {
            self.drain();
        }
        Ok(())
    }

    /// Writes the queued frames now or, with many `calls` in flight, after the other runnable tasks
    /// have run. For a small frame the system call is the dominant cost.
    pub(crate) fn dispatch(&self, calls: usize) {
        if calls < BATCHING_THRESHOLD {
            return self.drain();
        }
        let mut queue = self.queue.lock();
        if !queue.buffers.is_empty() && !std::mem::replace(&mut queue.should_yield, true) {
            drop(queue);
            self.wake();
        }
    }

    /// Wakes the writer task. A task that has not started yet checks the queue anyway.
    fn wake(&self) {
        let waker = self.queue.lock().waker.clone();
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Awaits `future`, and writes the queued frames whenever it is pending.
    pub(crate) async fn flush_while_waiting<F: Future + Unpin>(&self, mut future: F) -> F::Output {
        poll_fn(|context| {
            let polled = Pin::new(&mut future).poll(context);
            if polled.is_pending() {
                self.drain();
            }
            polled
        })
        .await
    }

    /// Discards the queue and refuses further frames.
    pub(crate) fn close(&self) {
        {
            let mut queue = self.queue.lock();
            queue.closed = true;
            queue.buffers.clear();
        }
        self.wake();
    }

    /// Returns the total bytes written so far, if more are waiting to be written.
    pub(crate) fn stalled_at(&self) -> Option<u64> {
        let sink = self.sink.try_lock()?;
        let has_backlog = !sink.writing.is_empty() || !self.queue.lock().buffers.is_empty();
        drop(sink);
        // Tasks that found the lock taken have left their frames to its holder.
        self.drain();
        has_backlog.then(|| self.bytes_written.load(Relaxed))
    }

    /// Writes until the queue is empty or the socket is full, unless another task is writing.
    fn drain(&self) {
        let Some(waker) = self.queue.lock().waker.clone() else { return };
        loop {
            let Some(mut sink) = self.sink.try_lock() else {
                // The lock's holder rechecks the queue after releasing it.
                return;
            };
            let mut context = Context::from_waker(&waker);
            let written = sink.write(&self.queue, &self.bytes_written, &mut context);
            self.note_write(&mut sink, written.is_pending());
            drop(sink);
            match written {
                Poll::Pending => return,
                Poll::Ready(Err(error)) => {
                    tracing::debug!(%error, "cannot write to a bulk connection; closing it");
                    self.close();
                    return;
                }
                Poll::Ready(Ok(())) => {}
            }
            if self.queue.lock().buffers.is_empty() {
                return;
            }
        }
    }

    /// Counts the wait for a full socket as progress, once that has taken more bytes.
    fn note_write(&self, sink: &mut Sink, is_blocked: bool) {
        let total = self.bytes_written.load(Relaxed);
        let has_moved = |it: &mut (Time, u64)| !is_blocked || total - it.1 >= MIN_PROGRESS_BYTES;
        if let Some((since, _)) = sink.blocked.take_if(has_moved) {
            self.progress.record(since, 0);
        }
        if is_blocked {
            sink.blocked.get_or_insert_with(|| (self.progress.now(), total));
        }
    }

    /// The writer task: writes what the socket did not accept at once, until the connection closes.
    async fn run(&self) {
        let mut yielded = false;
        poll_fn(|context| {
            // Tokio runs a task woken by another task next, but a self-woken task after all others.
            yielded = !yielded && self.queue.lock().should_yield;
            if yielded {
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            {
                let mut queue = self.queue.lock();
                queue.should_yield = false;
                queue.waker = Some(context.waker().clone());
            }
            // The socket may have woken this task just after refusing another writer, which will
            // not retry. Wait until that writer has released the lock.
            drop(self.sink.lock());
            self.drain();
            if self.queue.lock().closed { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
        // Release the permits of the unsent frames.
        self.sink.lock().writing.clear();
        poll_fn(|context| Pin::new(&mut self.sink.lock().stream).poll_shutdown(context)).await.ok();
    }
}

impl Sink {
    fn write(
        &mut self,
        queue: &Mutex<Queue>,
        bytes_written: &AtomicU64,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        let mut turn_bytes = 0;
        loop {
            if self.writing.is_empty() {
                std::mem::swap(&mut self.writing, &mut queue.lock().buffers);
            }
            if self.writing.is_empty() {
                return Pin::new(&mut self.stream).poll_flush(context);
            }
            if turn_bytes >= WRITE_BYTES_PER_TURN {
                std::task::ready!(pin!(yield_now()).poll(context));
            }
            let slices: Vec<io::IoSlice<'_>> = self
                .writing
                .iter()
                .take(MAX_WRITE_BUFFERS)
                .map(|buffer| io::IoSlice::new(&buffer.bytes))
                .collect();
            let written = std::task::ready!(
                Pin::new(&mut self.stream).poll_write_vectored(context, &slices)
            )?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            bytes_written.fetch_add(written as u64, Relaxed);
            turn_bytes += written;
            self.advance(written);
        }
    }

    fn advance(&mut self, mut written: usize) {
        while let Some(first) = self.writing.front_mut() {
            if written < first.bytes.len() {
                first.bytes.advance(written);
                return;
            }
            written -= first.bytes.len();
            self.writing.pop_front();
        }
    }
}

/// The read half.
pub(crate) struct Reader {
    stream: ReadHalf<AbortableStream>,
    buffer: BytesMut,
    version: Version,
    /// The payload bytes since the last yield.
    turn_bytes: usize,
    progress: Arc<Progress>,
}

impl Reader {
    fn new(stream: ReadHalf<AbortableStream>, progress: Arc<Progress>) -> Self {
        Self {
            stream,
            buffer: BytesMut::with_capacity(READ_BUFFER_SIZE),
            version: HANDSHAKE,
            turn_bytes: 0,
            progress,
        }
    }

    /// Sets the version that all further frames must have.
    pub(crate) fn set_version(&mut self, version: Version) {
        self.version = version;
    }

    /// Reads the next header. Returns `None` if the peer closed the connection between frames.
    pub(crate) async fn header(&mut self, limit: u32) -> io::Result<Option<Header>> {
        if self.turn_bytes >= READ_BYTES_PER_TURN {
            self.turn_bytes = 0;
            yield_now().await;
        }
        while self.buffer.len() < HEADER_SIZE {
            self.buffer.reserve(READ_BUFFER_SIZE - HEADER_SIZE);
            if self.stream.read_buf(&mut self.buffer).await? == 0 {
                if self.buffer.is_empty() {
                    return Ok(None);
                }
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        let mut bytes = [0; HEADER_SIZE];
        self.buffer.copy_to_slice(&mut bytes);
        Header::decode(&bytes, self.version, limit).map(Some).map_err(io::Error::other)
    }

    /// Reads the head and body that follow `header`, each into an exactly sized buffer.
    pub(crate) async fn message(&mut self, header: &Header) -> io::Result<Message> {
        let head = self.part(header.head_length as usize).await?;
        let body = self.part(header.body_length as usize).await?;
        let message = Message { kind: header.kind, head, body };
        header.check(&message).map_err(io::Error::other)?;
        Ok(message)
    }

    async fn part(&mut self, length: usize) -> io::Result<Bytes> {
        if length == 0 {
            return Ok(Bytes::new());
        }
        self.turn_bytes += length;
        let buffered = length.min(self.buffer.len());
        if let Some(mut part) = buffer::Buffer::pooled(length) {
            self.buffer.copy_to_slice(&mut part[..buffered]);
            self.fill(&mut &mut part[buffered..]).await?;
            return Ok(part.freeze());
        }
        let mut part = BytesMut::with_capacity(length);
        part.put_slice(&self.buffer[..buffered]);
        self.buffer.advance(buffered);
        self.fill(&mut (&mut part).limit(length - buffered)).await?;
        Ok(part.freeze())
    }

    /// Reads the rest of a payload. The wait for it counts as progress.
    async fn fill(&mut self, rest: &mut impl BufMut) -> io::Result<()> {
        let mut began = None;
        while rest.has_remaining_mut() {
            let began = *began.get_or_insert_with(|| self.progress.now());
            match self.stream.read_buf(rest).await? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                bytes => self.progress.record(began, bytes),
            }
        }
        Ok(())
    }

    /// Reads a handshake frame, which must be small.
    pub(crate) async fn handshake_frame(&mut self) -> io::Result<(Header, Message)> {
        let header = self.header(4096).await?.ok_or(io::ErrorKind::UnexpectedEof)?;
        let message = self.message(&header).await?;
        Ok((header, message))
    }
}

/// Sends a handshake or keepalive frame, which has no deadline and holds no permits.
pub(crate) fn send_control(
    writer: &Writer,
    frame: FrameType,
    id: u64,
    message: Message,
) -> Result<(), Error> {
    let header = Header::for_message(frame, id, 0, &message)?;
    // The reader detects a closed connection.
    let _ = writer.queue(&header, message, Permits::new());
    writer.drain();
    Ok(())
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;
    use crate::shutdown::Shutdown;

    #[tokio::test]
    async fn reader_yields_after_a_large_message_only() {
        for (length, yields) in [(4 << 10, false), (1 << 20, true)] {
            let message = Message::new(0, Vec::new(), vec![7; length]);
            let header = Header::for_message(FrameType::Request, 1, 0, &message).unwrap();
            let frames = [&header.encode(HANDSHAKE)[..], &message.body[..]].concat().repeat(2);
            let (_sender, stopping) = tokio::sync::watch::channel(Shutdown::No);
            let stream = AbortableStream::new(Box::new(io::Cursor::new(frames)), stopping);
            let mut reader = split(&World::real(), stream).0;
            let first = reader.header(2 << 20).await.unwrap().unwrap();
            reader.message(&first).await.unwrap();
            assert_eq!(reader.header(2 << 20).now_or_never().is_none(), yields);
        }
    }
}
