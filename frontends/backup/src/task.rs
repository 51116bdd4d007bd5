//! Runs the steps of a pipeline as tasks, so that they go on while their consumer waits.

use futures_util::{FutureExt as _, future::BoxFuture};
use world::{World, internal::background::Owned};

use crate::error::{Error, Result};

/// The result of a task. Dropping it cancels the task.
pub(crate) type Running<T> = BoxFuture<'static, Result<T>>;

pub(crate) fn spawn<T: Send + 'static>(
    world: &World,
    work: impl Future<Output = Result<T>> + Send + 'static,
) -> Running<T> {
    let failed = || Err(Error::Storage("internal error: a task has failed".to_owned()));
    Owned::spawn(world, "backup step", work)
        .map(move |result| result.unwrap_or_else(failed))
        .boxed()
}
