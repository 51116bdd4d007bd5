//! An established TLS stream, which fails once its peer is revoked or its certificate expires.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use futures_util::{FutureExt as _, future::BoxFuture, task::AtomicWaker};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use world::{Clock, Stream, Task, World};

use super::live::{LiveConnection, Registration};

/// How long a shutdown waits for a peer that does not read the remaining records.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct SecureStream<S> {
    tls: S,
    registration: Registration,
    clock: Arc<dyn Clock>,
    /// Enforces expiry and, on a client, renews the connection.
    monitor: Task,
    shutdown_timer: Option<BoxFuture<'static, ()>>,
}

impl<S: Stream> SecureStream<S> {
    /// Wraps `tls`. `background` runs until the stream is dropped or the peer's certificate expires.
    pub(super) fn new(
        world: &World,
        tls: S,
        registration: Registration,
        background: impl Future<Output = ()> + Send + 'static,
    ) -> Self {
        let (connection, clock) = (registration.connection.clone(), world.clock.clone());
        let monitor = world.spawn("tls monitor", async move {
            let background = background.then(|()| std::future::pending::<()>());
            let expiry = connection.close_at_expiry(&*clock);
            futures_util::future::select(std::pin::pin!(expiry), std::pin::pin!(background)).await;
        });
        Self { tls, registration, clock: world.clock.clone(), monitor, shutdown_timer: None }
    }

    /// Runs `operation` unless the connection is closed. `waker` selects the reader or the writer.
    fn poll<T>(
        &mut self,
        context: &mut Context<'_>,
        waker: fn(&LiveConnection) -> &AtomicWaker,
        operation: impl FnOnce(Pin<&mut S>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let connection = &*self.registration.connection;
        if connection.close_reason().is_none() {
            let result = operation(Pin::new(&mut self.tls), context);
            if result.is_ready() {
                return result;
            }
            waker(connection).register(context.waker());
        }
        match connection.close_reason() {
            Some(reason) => {
                Poll::Ready(Err(io::Error::new(io::ErrorKind::ConnectionAborted, reason)))
            }
            None => Poll::Pending,
        }
    }
}

impl<S> Drop for SecureStream<S> {
    fn drop(&mut self) {
        self.monitor.abort();
    }
}

impl<S: Stream> AsyncRead for SecureStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.poll(context, |live| &live.reader, |tls, cx| tls.poll_read(cx, buffer)) {
            // The peer sent no `close_notify`. Both transports detect truncation by their framing.
            Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Poll::Ready(Ok(()))
            }
            result => result,
        }
    }
}

impl<S: Stream> AsyncWrite for SecureStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll(context, |live| &live.writer, |tls, cx| tls.poll_write(cx, bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll(context, |live| &live.writer, |tls, cx| tls.poll_write_vectored(cx, slices))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll(context, |live| &live.writer, AsyncWrite::poll_flush)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let result = this.poll(context, |live| &live.writer, AsyncWrite::poll_shutdown);
        if result.is_ready() {
            return result;
        }
        let timer = this.shutdown_timer.get_or_insert_with(|| this.clock.sleep(SHUTDOWN_TIMEOUT));
        std::task::ready!(timer.poll_unpin(context));
        // A completed future must not be polled again.
        *timer = Box::pin(std::future::ready(()));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }
}
