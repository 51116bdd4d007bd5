//! Accepts connections, and runs the requests of each concurrently.

use std::{
    io,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use blockstore::{BLOCK, Durability, Error};
use bytes::{Buf as _, Bytes};
use futures_util::{StreamExt as _, stream};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    sync::{Mutex, Semaphore, SemaphorePermit},
};
use world::{Listener, Stream};

use crate::{
    device::{Access, Device},
    handshake::negotiate,
    protocol::{
        Command, EXTENT_BYTES, Errno, Extensions, MAX_PAYLOAD, REQUEST_BYTES, Request,
        encode_extents,
    },
};

/// Further connections wait in the listener's queue.
const MAX_CONNECTIONS: usize = 64;
/// The most requests of one connection that run at a time.
const MAX_CONCURRENT_REQUESTS: usize = 64;
/// The most bytes of requests and replies that one connection holds. Connections share no buffers,
/// because a client that stops reading keeps its own until the transfer times out.
const MAX_BUFFERED_BYTES: usize = MAX_PAYLOAD as usize;
/// How long a client may take for the handshake, to send a payload, or to receive a reply. An idle
/// connection stays open.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(60);
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Serves `device` to the clients of `listener`, until the future is dropped. Call
/// [`Device::close`] afterwards.
#[world::compile_once]
pub async fn serve(listener: &dyn Listener, device: &Device) {
    let server = Server { device };
    let accept = async |()| loop {
        match listener.accept().await {
            Ok(stream) => return Some((stream, ())),
            Err(error) => tracing::warn!(%error, "cannot accept an NBD connection; retrying"),
        }
        device.world.clock.sleep(ACCEPT_RETRY_INTERVAL).await;
    };
    let run = async |stream| match server.connection(stream).await {
        Err(error) if !is_hangup(&error) => tracing::warn!(%error, "closed an NBD connection"),
        _ => {}
    };
    stream::unfold((), accept).for_each_concurrent(MAX_CONNECTIONS, run).await;
}

pub(crate) struct Server<'a> {
    pub device: &'a Device,
}

/// A request with its payload, and its share of the connection's buffers.
struct Received<'a> {
    request: Request,
    data: Bytes,
    buffer: SemaphorePermit<'a>,
}

impl Server<'_> {
    /// Serves one client. A request that has started always runs to its end, because a cancelled
    /// write could still reach the disk after a later one.
    pub(crate) async fn connection(&self, mut stream: Box<dyn Stream>) -> io::Result<()> {
        let Some(extensions) = self.with_timeout(negotiate(&mut *stream, self.device)).await?
        else {
            return Ok(());
        };
        let (reader, writer) = tokio::io::split(stream);
        let (writer, is_broken) = (&Mutex::new(writer), &AtomicBool::new(false));
        let failure = &parking_lot::Mutex::new(None);
        let buffers = &Semaphore::new(MAX_BUFFERED_BYTES);
        let requests = stream::unfold(reader, |mut reader| async move {
            let received = self.receive(&mut reader, buffers).await;
            let received = received.map_err(|error| *failure.lock() = Some(error)).ok()??;
            (!is_broken.load(Ordering::Relaxed)).then_some((received, reader))
        });
        let run = |received| async move {
            let Received { request, data, buffer } = received;
            let result = self.execute(&request, extensions, data).await;
            let mut writer = writer.lock().await;
            // After a partial reply, the client cannot find the start of the next one.
            if !is_broken.load(Ordering::Relaxed)
                && let Err(error) = self.reply(&mut *writer, &request, extensions, result).await
            {
                is_broken.store(true, Ordering::Relaxed);
                *failure.lock() = Some(error);
                let _ = writer.shutdown().await;
            }
            drop(buffer);
        };
        requests.for_each_concurrent(MAX_CONCURRENT_REQUESTS, run).await;
        failure.lock().take().map_or(Ok(()), Err)
    }

    /// Reads the next request; `None` if the client disconnects.
    async fn receive<'b>(
        &self,
        reader: &mut (impl AsyncRead + Unpin),
        buffers: &'b Semaphore,
    ) -> io::Result<Option<Received<'b>>> {
        let mut header = [0; REQUEST_BYTES];
        reader.read_exact(&mut header).await?;
        let request = Request::decode(&header)
            .ok_or_else(|| io::Error::other("malformed request, or a write of more than 32 MiB"))?;
        let buffered = match request.command {
            Command::Disconnect => return Ok(None),
            Command::Read | Command::Write | Command::WriteZeroes => {
                request.length.min(MAX_PAYLOAD)
            }
            Command::BlockStatus => (request.length / BLOCK as u32 + 2) * EXTENT_BYTES,
            _ => 0,
        };
        let buffer = buffers.acquire_many(buffered).await.map_err(io::Error::other)?;
        let mut data = Vec::new();
        if request.command == Command::Write {
            data = vec![0; request.length as usize];
            self.with_timeout(reader.read_exact(&mut data)).await?;
        }
        Ok(Some(Received { request, data: data.into(), buffer }))
    }

    /// Returns the data of the reply.
    async fn execute(
        &self,
        request: &Request,
        extensions: Extensions,
        data: Bytes,
    ) -> Result<Bytes, Errno> {
        let device = self.device;
        request.validate(device.size, device.access == Access::ReadWrite)?;
        let (offset, length) = (request.offset, u64::from(request.length));
        let failed = |error: Error| {
            tracing::warn!(%error, command = ?request.command, offset, length, "NBD request failed");
            if error == Error::NoSpace { Errno::NoSpace } else { Errno::Io }
        };
        if request.command == Command::BlockStatus {
            let allocation = device.allocation.as_ref().filter(|_| extensions.block_status);
            let (allocation, range) = (allocation.ok_or(Errno::Invalid)?, offset..offset + length);
            let extents = allocation.extents(range, request.max_extents()).await;
            device.check_content().await.map_err(failed)?;
            return Ok(encode_extents(&extents.map_err(failed)?));
        }
        let run = async {
            match request.command {
                Command::Read => return device.read(offset, length).await,
                Command::Write if request.is_durable() => {
                    return device
                        .write(offset, data, Durability::Now)
                        .await
                        .map(|()| Bytes::new());
                }
                Command::Write => device.write(offset, data, Durability::Later).await?,
                Command::Trim => device.trim(offset, length).await?,
                Command::WriteZeroes => {
                    device.zero(offset, length, !request.forbids_holes()).await?;
                }
                Command::Flush | Command::BlockStatus | Command::Disconnect | Command::Unknown => {}
            }
            if request.command == Command::Flush || request.is_durable() {
                device.flush().await?;
            }
            Ok(Bytes::new())
        };
        run.await.map_err(failed)
    }

    async fn reply(
        &self,
        writer: &mut (impl AsyncWrite + Unpin),
        request: &Request,
        extensions: Extensions,
        result: Result<Bytes, Errno>,
    ) -> io::Result<()> {
        let header = request.reply(extensions, result.as_ref().map(Bytes::len).map_err(|it| *it));
        let mut message = Bytes::from(header).chain(result.unwrap_or_default());
        self.with_timeout(writer.write_all_buf(&mut message)).await
    }

    async fn with_timeout<T>(&self, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        let world = &self.device.world;
        let result = world.until(world.clock.now() + TRANSFER_TIMEOUT, work).await;
        result.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }
}

fn is_hangup(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof)
}
