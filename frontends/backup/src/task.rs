//! Runs the steps of a pipeline as tasks, so that they go on while their consumer waits.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use tokio::sync::oneshot;
use world::{Task, World};

use crate::error::{Error, Result};

/// The result of a task. Dropping it cancels the task.
pub(crate) struct Running<T> {
    task: Task,
    result: oneshot::Receiver<Result<T>>,
}

pub(crate) fn spawn<T: Send + 'static>(
    world: &World,
    work: impl Future<Output = Result<T>> + Send + 'static,
) -> Running<T> {
    let (sender, result) = oneshot::channel();
    let task = world.spawn("backup step", async move { drop(sender.send(work.await)) });
    Running { task, result }
}

impl<T> Future for Running<T> {
    type Output = Result<T>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let failed = |_| Err(Error::Storage("internal error: a task has failed".to_owned()));
        Pin::new(&mut self.result).poll(context).map(|result| result.unwrap_or_else(failed))
    }
}

impl<T> Drop for Running<T> {
    fn drop(&mut self) {
        self.task.abort();
    }
}
