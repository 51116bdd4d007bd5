//! A client's socket: counts its bytes, ends a download that is too slow, and closes without
//! destroying the last response.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use futures_util::{FutureExt as _, future::BoxFuture};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use world::Stream;

use super::{Shared, pace::Pace};

/// Closing a socket with unread data resets it, and a client that is still sending would not see
/// why its upload was refused. So its data is discarded for this long first.
const LINGER_TIMEOUT: Duration = Duration::from_secs(5);
const DISCARD_BYTES: usize = 16 << 10;

pub(super) struct Socket {
    shared: Arc<Shared>,
    stream: Box<dyn Stream>,
    write_pace: Pace,
    /// Set once the sending side is closed.
    linger: Option<BoxFuture<'static, ()>>,
}

impl Socket {
    pub(super) fn new(shared: Arc<Shared>, stream: Box<dyn Stream>) -> Self {
        let write_pace = Pace::new(Arc::clone(&shared.world.clock), shared.options.client_timeout);
        Self { shared, stream, write_pace, linger: None }
    }

    fn after_write(
        &mut self,
        context: &mut Context<'_>,
        written: Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        let Poll::Ready(bytes) = written? else {
            return self.write_pace.poll_timeout(context).map(Err);
        };
        self.write_pace.advance(bytes);
        self.shared.stats.sent_bytes.add(bytes as u64);
        Poll::Ready(Ok(bytes))
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        self.shared.stats.received_bytes.add((buffer.filled().len() - before) as u64);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.after_write(context, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        self.after_write(context, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { shared, stream, linger, .. } = self.get_mut();
        if linger.is_none() {
            ready!(Pin::new(&mut *stream).poll_shutdown(context))?;
        }
        let linger = linger.get_or_insert_with(|| shared.world.clock.sleep(LINGER_TIMEOUT));
        let mut discarded = [0; DISCARD_BYTES];
        // An idle client does not close its side, and would delay a stop.
        while shared.is_serving() && linger.poll_unpin(context).is_pending() {
            let mut buffer = ReadBuf::new(&mut discarded);
            let read = ready!(Pin::new(&mut *stream).poll_read(context, &mut buffer));
            if read.is_err() || buffer.filled().is_empty() {
                break;
            }
        }
        Poll::Ready(Ok(()))
    }
}
