//! The two halves of a bulk connection, for both sides. Whoever has a frame to send writes it
//! right away if nobody else is writing, and leaves it to the one who is if somebody is: no task
//! switch on the way out, and frames that pile up leave in one vectored write. On a busy connection
//! small frames first let the other tasks that can run add theirs. What frames mean is not known here.

use std::{
    collections::VecDeque,
    io,
    pin::Pin,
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
};
use world::World;

use super::frame::{HANDSHAKE, HEADER, Header, Message, Type};
use crate::{error::Error, shutdown::CutStream, version::Version};

/// What one read asks for while it looks for a header; payloads are read into their own buffer.
const READ: usize = 64 << 10;
/// How many pieces one vectored write takes.
const PIECES: usize = 64;
/// So many pieces do not wait for more: their receiver shall have something to do meanwhile.
const TOGETHER: usize = 16;

/// With so many calls under way, more frames are likely to follow one within microseconds.
const BUSY: usize = 4;
/// A body beyond this is worth a system call of its own.
const SMALL: usize = 16 << 10;

/// Permits that a frame holds until it was written.
pub(crate) type Held = Vec<OwnedSemaphorePermit>;

struct Piece {
    bytes: Bytes,
    _held: Held,
}

#[derive(Default)]
struct Queue {
    pieces: VecDeque<Piece>,
    closed: bool,
    /// The writer task is to let others run before it writes.
    gathers: bool,
    /// The writer task's; the socket wakes it when it takes bytes again.
    waker: Option<Waker>,
}

struct Half {
    stream: WriteHalf<CutStream>,
    leaving: VecDeque<Piece>,
}

/// The sending half.
pub(crate) struct Writer {
    queue: Mutex<Queue>,
    half: Mutex<Half>,
    /// Bytes that the socket took.
    taken: AtomicU64,
    /// What frames are written in: the handshake's, then what it chose.
    version: AtomicU16,
}

/// The connection is closed: the frame was not sent.
#[derive(Debug)]
pub(crate) struct Closed;

impl Writer {
    pub(crate) fn start(world: &World, stream: WriteHalf<CutStream>) -> Arc<Self> {
        let half = Half { stream, leaving: VecDeque::new() };
        let writer = Arc::new(Self {
            queue: Mutex::default(),
            half: Mutex::new(half),
            taken: AtomicU64::new(0),
            version: AtomicU16::new(HANDSHAKE.0),
        });
        let task = writer.clone();
        world.spawn("bulk writer", async move { task.run().await });
        writer
    }

    /// All further frames are of this version.
    pub(crate) fn speak(&self, version: Version) {
        self.version.store(version.0, Relaxed);
    }

    /// Queues a frame, which leaves at the next [`Writer::dispatch`]; now, if it is large or there are many.
    pub(crate) fn queue(
        &self,
        header: &Header,
        message: Message,
        held: Held,
    ) -> Result<(), Closed> {
        let mut front = BytesMut::with_capacity(HEADER + message.head.len());
        front.put_slice(&header.encode(Version(self.version.load(Relaxed))));
        front.put_slice(&message.head);
        let many = {
            let mut queue = self.queue.lock();
            if queue.closed {
                return Err(Closed);
            }
            let large = message.body.len() > SMALL;
            if message.body.is_empty() {
                queue.pieces.push_back(Piece { bytes: front.freeze(), _held: held });
            } else {
                queue.pieces.push_back(Piece { bytes: front.freeze(), _held: Held::new() });
                queue.pieces.push_back(Piece { bytes: message.body, _held: held });
            }
            large || queue.pieces.len() >= TOGETHER
        };
        if many {
            self.drain();
        }
        Ok(())
    }

    /// Has what was queued leave: now, or, with many `calls` under way, when the tasks that can run now have had their turn. A
    /// system call costs more than all else that is done for a small frame.
    pub(crate) fn dispatch(&self, calls: usize) {
        if calls < BUSY {
            return self.drain();
        }
        let mut queue = self.queue.lock();
        if !queue.pieces.is_empty() && !std::mem::replace(&mut queue.gathers, true) {
            drop(queue);
            self.wake();
        }
    }

    /// Has the writer task look at the queue; one that has not begun yet will anyway.
    fn wake(&self) {
        let waker = self.queue.lock().waker.clone();
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Waits for `future`; whenever it is not ready, what was queued leaves first.
    pub(crate) async fn with<F: Future + Unpin>(&self, mut future: F) -> F::Output {
        poll_fn(|context| {
            let polled = Pin::new(&mut future).poll(context);
            if polled.is_pending() {
                self.drain();
            }
            polled
        })
        .await
    }

    /// No frame leaves after this.
    pub(crate) fn close(&self) {
        {
            let mut queue = self.queue.lock();
            queue.closed = true;
            queue.pieces.clear();
        }
        self.wake();
    }

    /// How many bytes the socket has taken so far, if there are more for it.
    pub(crate) fn held_up(&self) -> Option<u64> {
        let half = self.half.try_lock()?;
        let waits = !half.leaving.is_empty() || !self.queue.lock().pieces.is_empty();
        drop(half);
        // Whoever wanted to write meanwhile has left that to the holder.
        self.drain();
        waits.then(|| self.taken.load(Relaxed))
    }

    /// Writes while there is something and the socket takes it, unless another is at it.
    fn drain(&self) {
        let Some(waker) = self.queue.lock().waker.clone() else { return };
        loop {
            let Some(mut half) = self.half.try_lock() else {
                // Its holder looks at the queue again after it lets go.
                return;
            };
            let mut context = Context::from_waker(&waker);
            let written = half.write(&self.queue, &self.taken, &mut context);
            drop(half);
            match written {
                Poll::Pending => return,
                Poll::Ready(Err(error)) => {
                    tracing::debug!(%error, "bulk connection cannot be written");
                    self.close();
                    return;
                }
                Poll::Ready(Ok(())) => {}
            }
            if self.queue.lock().pieces.is_empty() {
                return;
            }
        }
    }

    /// Writes what the socket did not take at once, until the connection is closed.
    async fn run(&self) {
        let mut yielded = false;
        poll_fn(|context| {
            // A task that is woken runs next; one that wakes itself, after the others.
            yielded = !yielded && self.queue.lock().gathers;
            if yielded {
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            {
                let mut queue = self.queue.lock();
                queue.gathers = false;
                queue.waker = Some(context.waker().clone());
            }
            // The socket may have woken this task just after it refused another writer, who will not try again: wait until
            // that one has let go.
            drop(self.half.lock());
            self.drain();
            if self.queue.lock().closed { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
        // With what nobody takes any more goes what it holds.
        self.half.lock().leaving.clear();
        poll_fn(|context| Pin::new(&mut self.half.lock().stream).poll_shutdown(context)).await.ok();
    }
}

impl Half {
    fn write(
        &mut self,
        queue: &Mutex<Queue>,
        taken: &AtomicU64,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            if self.leaving.is_empty() {
                std::mem::swap(&mut self.leaving, &mut queue.lock().pieces);
            }
            if self.leaving.is_empty() {
                return Pin::new(&mut self.stream).poll_flush(context);
            }
            let slices: Vec<io::IoSlice<'_>> = self
                .leaving
                .iter()
                .take(PIECES)
                .map(|piece| io::IoSlice::new(&piece.bytes))
                .collect();
            let written = std::task::ready!(
                Pin::new(&mut self.stream).poll_write_vectored(context, &slices)
            )?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            taken.fetch_add(written as u64, Relaxed);
            self.advance(written);
        }
    }

    fn advance(&mut self, mut written: usize) {
        while let Some(first) = self.leaving.front_mut() {
            if written < first.bytes.len() {
                first.bytes.advance(written);
                return;
            }
            written -= first.bytes.len();
            self.leaving.pop_front();
        }
    }
}

/// The receiving half.
pub(crate) struct Reader {
    stream: ReadHalf<CutStream>,
    buffer: BytesMut,
    version: Version,
}

impl Reader {
    pub(crate) fn new(stream: ReadHalf<CutStream>) -> Self {
        Self { stream, buffer: BytesMut::with_capacity(READ), version: HANDSHAKE }
    }

    /// All further frames must be of this version.
    pub(crate) fn speak(&mut self, version: Version) {
        self.version = version;
    }

    /// The next header; `None` if the peer ended the connection between two frames.
    pub(crate) async fn header(&mut self, limit: u32) -> io::Result<Option<Header>> {
        while self.buffer.len() < HEADER {
            self.buffer.reserve(READ - HEADER);
            if self.stream.read_buf(&mut self.buffer).await? == 0 {
                if self.buffer.is_empty() {
                    return Ok(None);
                }
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        let mut bytes = [0; HEADER];
        self.buffer.copy_to_slice(&mut bytes);
        Header::decode(&bytes, self.version, limit).map(Some).map_err(io::Error::other)
    }

    /// What follows the header, each part in a buffer of exactly its size.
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
        let mut part = BytesMut::with_capacity(length);
        let here = length.min(self.buffer.len());
        part.put_slice(&self.buffer[..here]);
        self.buffer.advance(here);
        while part.len() < length {
            let missing = length - part.len();
            if self.stream.read_buf(&mut (&mut part).limit(missing)).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(part.freeze())
    }

    /// The next whole frame of a handshake, which must be short.
    pub(crate) async fn greeting(&mut self) -> io::Result<(Header, Message)> {
        let header = self.header(4096).await?.ok_or(io::ErrorKind::UnexpectedEof)?;
        let message = self.message(&header).await?;
        Ok((header, message))
    }
}

/// A frame of the handshake or a ping: no deadline, nothing held.
pub(crate) fn send_plain(
    writer: &Writer,
    frame: Type,
    id: u64,
    message: Message,
) -> Result<(), Error> {
    let header = Header::of(frame, id, 0, &message)?;
    // A closed connection is noticed by its reader.
    let _ = writer.queue(&header, message, Held::new());
    writer.drain();
    Ok(())
}
