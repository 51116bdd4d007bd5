//! Runs the steps of a pipeline as tasks, so that they go on while their consumer waits.

use futures_util::{FutureExt as _, future::Map};
use world::{World, background::Owned};

use crate::error::{Error, Result};

/// The result of a task. Dropping it cancels the task.
pub(crate) type Running<T> = Map<Owned<Result<T>>, fn(Option<Result<T>>) -> Result<T>>;

pub(crate) fn spawn<T: Send + 'static>(
    world: &World,
    work: impl Future<Output = Result<T>> + Send + 'static,
) -> Running<T> {
    Owned::spawn(world, "backup step", work).map(|result| {
        result
            .unwrap_or_else(|| Err(Error::Storage("internal error: a task has failed".to_owned())))
    })
}
