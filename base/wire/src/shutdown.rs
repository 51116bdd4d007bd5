//! Shutdown signals, and a stream that such a signal can abort.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
};

use futures_util::{FutureExt, future::BoxFuture};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::watch,
};
use tonic::transport::server::Connected;
use world::Stream;

/// The shutdown state of a server or connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Shutdown {
    No,
    /// New connections are refused, and calls in flight complete.
    Graceful,
    /// All connections are aborted.
    Now,
}

/// A stream whose reads and writes fail once the shutdown state is [`Shutdown::Now`].
pub(crate) struct AbortableStream<I = ()> {
    stream: Box<dyn Stream>,
    abort_signal: BoxFuture<'static, ()>,
    aborted: bool,
    info: I,
}

impl AbortableStream {
    pub(crate) fn new(stream: Box<dyn Stream>, mut stopping: watch::Receiver<Shutdown>) -> Self {
        let abort_signal = async move {
            // An error means that the handle was dropped, which also aborts the connection.
            let _ = stopping.wait_for(|stop| *stop == Shutdown::Now).await;
        };
        Self { stream, abort_signal: abort_signal.boxed(), aborted: false, info: () }
    }

    /// Makes tonic attach `info` to every request that arrives on this stream.
    pub(crate) fn with_info<I>(self, info: I) -> AbortableStream<I> {
        let Self { stream, abort_signal, aborted, .. } = self;
        AbortableStream { stream, abort_signal, aborted, info }
    }
}

impl<I> AbortableStream<I> {
    fn aborted_error() -> io::Error {
        io::Error::new(io::ErrorKind::ConnectionAborted, "the connection was closed locally")
    }

    fn check(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        if self.aborted || self.abort_signal.poll_unpin(context).is_ready() {
            self.aborted = true;
            return Err(Self::aborted_error());
        }
        Ok(())
    }
}

impl<I: Clone + Send + Sync + 'static> Connected for AbortableStream<I> {
    type ConnectInfo = I;
    fn connect_info(&self) -> Self::ConnectInfo {
        self.info.clone()
    }
}

impl<I: Unpin> AsyncRead for AbortableStream<I> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // Only the reader polls the signal, because the future keeps a single waker.
        self.check(context)?;
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl<I: Unpin> AsyncWrite for AbortableStream<I> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.aborted {
            return Poll::Ready(Err(Self::aborted_error()));
        }
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.aborted {
            return Poll::Ready(Err(Self::aborted_error()));
        }
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}
