//! A future that runs to completion even if its caller is cancelled.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use futures_util::future::BoxFuture;
use world::World;

/// Polls a future in place, and moves it to a task only if it is dropped unfinished. A typical
/// request therefore spawns no task.
pub(super) struct DetachOnDrop<R: Send + 'static> {
    world: World,
    future: Option<BoxFuture<'static, R>>,
}

impl<R: Send + 'static> DetachOnDrop<R> {
    pub(super) fn new(world: &World, future: impl Future<Output = R> + Send + 'static) -> Self {
        Self { world: world.clone(), future: Some(Box::pin(future)) }
    }
}

impl<R: Send + 'static> Future for DetachOnDrop<R> {
    type Output = R;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<R> {
        let Some(future) = self.future.as_mut() else { return Poll::Pending };
        let result = future.as_mut().poll(context);
        if result.is_ready() {
            self.future = None;
        }
        result
    }
}

impl<R: Send + 'static> Drop for DetachOnDrop<R> {
    fn drop(&mut self) {
        if let Some(future) = self.future.take() {
            self.world.spawn("detached block request", async move {
                future.await;
            });
        }
    }
}
