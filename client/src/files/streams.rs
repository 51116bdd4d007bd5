//! Tokio's I/O traits for a [`File`]. Each call runs as a task, because a caller may stop polling at
//! any time, and a parked call would keep its locks from other clients.

use std::{
    io::{self, SeekFrom},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use futures_util::FutureExt as _;
use tokio::{
    io::{AsyncRead, AsyncSeek, AsyncWrite, ReadBuf},
    sync::oneshot::{self, Receiver},
};

use super::{
    file::File,
    open_file::{MAX_IO_BYTES, OpenFile, require},
    pending::poll_result,
};

impl File {
    pub(super) fn spawn<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
        &self,
        work: impl FnOnce(Arc<OpenFile>) -> F,
    ) -> Receiver<T> {
        let ((sender, receiver), work) = (oneshot::channel(), work(Arc::clone(&self.open)));
        let run = async move { drop(sender.send(work.await)) };
        self.open.client.connector().world.spawn("file call", run);
        receiver
    }
}

impl AsyncRead for File {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let file = self.get_mut();
        ready!(Pin::new(&mut *file).poll_complete(context))?;
        if file.pending.read.get_mut().is_none() {
            let mut data = vec![0; buffer.remaining().min(MAX_IO_BYTES)];
            *file.pending.read.get_mut() = Some(file.spawn(|open| async move {
                let length = open.read_at(&mut data, open.position()).await?;
                data.truncate(length);
                Ok(data)
            }));
        }
        if let Some(data) =
            ready!(poll_result(file.pending.read.get_mut(), context))?.transpose()?
        {
            let length = data.len().min(buffer.remaining());
            buffer.put_slice(&data[..length]);
            file.open.advance(length);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for File {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        let file = self.get_mut();
        require(file.open.mode.write)?;
        ready!(Pin::new(&mut *file).poll_complete(context))?;
        let data = data[..data.len().min(MAX_IO_BYTES)].to_vec();
        let (length, error) = (data.len(), Arc::clone(&file.pending.write_error));
        let write = file.spawn(|open| async move {
            let result = open.write_all(&data).await;
            *error.lock() = result.err();
        });
        *file.pending.read.get_mut() = None;
        *file.pending.write.get_mut() = Some(write.shared());
        Poll::Ready(Ok(length))
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().pending.poll_written(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_flush(context)
    }
}

impl AsyncSeek for File {
    fn start_seek(self: Pin<&mut Self>, to: SeekFrom) -> io::Result<()> {
        let file = self.get_mut();
        let written = file.pending.written();
        let seek = file.spawn(|open| async move {
            written.await;
            open.locate(to).await
        });
        (*file.pending.read.get_mut(), *file.pending.seek.get_mut()) = (None, Some(seek));
        Ok(())
    }

    fn poll_complete(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<u64>> {
        let Self { open, pending } = self.get_mut();
        ready!(pending.poll_written(context))?;
        if let Some(position) = ready!(poll_result(pending.seek.get_mut(), context))?.transpose()? {
            open.set_position(position);
        }
        Poll::Ready(Ok(open.position()))
    }
}
