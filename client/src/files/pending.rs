//! The calls of a file that run as tasks.

use std::{
    io,
    sync::Arc,
    task::{Context, Poll, ready},
};

use futures_util::{
    FutureExt as _,
    future::{OptionFuture, Shared},
};
use parking_lot::Mutex;
use tokio::sync::oneshot::Receiver;

use super::resolve::OrIo as _;

/// The calls that have begun, and whose results were not taken yet.
#[derive(Default)]
pub(super) struct Pending {
    /// Ends when the write has.
    pub(super) write: Mutex<Option<Shared<Receiver<()>>>>,
    pub(super) write_error: Arc<Mutex<Option<io::Error>>>,
    pub(super) read: Mutex<Option<Receiver<io::Result<Vec<u8>>>>>,
    pub(super) seek: Mutex<Option<Receiver<io::Result<u64>>>>,
}

impl Pending {
    /// Waits for a write, and gives up a read or a seek.
    pub(super) async fn settle(&self) -> io::Result<()> {
        (*self.read.lock(), *self.seek.lock()) = (None, None);
        let write = self.write.lock().clone();
        if let Some(write) = write {
            write.await.or(Err(fs::Error::Closed)).or_io()?;
        }
        self.write_error.lock().take().map_or(Ok(()), Err)
    }

    /// Completes when the current write has ended.
    pub(super) fn written(&self) -> impl Future<Output = ()> + use<> {
        OptionFuture::from(self.write.lock().clone()).map(drop)
    }

    pub(super) fn poll_written(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(poll_result(self.write.get_mut(), context))?;
        Poll::Ready(self.write_error.lock().take().map_or(Ok(()), Err))
    }
}

/// Takes the result of `task`, if there is one.
pub(super) fn poll_result<T, E>(
    task: &mut Option<impl Future<Output = Result<T, E>> + Unpin>,
    context: &mut Context<'_>,
) -> Poll<io::Result<Option<T>>> {
    let Some(running) = task else { return Poll::Ready(Ok(None)) };
    let result = ready!(running.poll_unpin(context));
    *task = None;
    Poll::Ready(result.map(Some).or(Err(fs::Error::Closed)).or_io())
}
