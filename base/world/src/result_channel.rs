//! Passes the result of blocking work, or the fact that it panicked, to the waiting task.

use tokio::sync::oneshot;

/// Sends `None` if it is dropped by a panic.
struct ResultSender<T>(Option<oneshot::Sender<Option<T>>>);

impl<T> ResultSender<T> {
    fn send(&mut self, result: Option<T>) {
        if let Some(sender) = self.0.take() {
            // Sending fails only if the caller was cancelled.
            let _ = sender.send(result);
        }
    }
}

impl<T> Drop for ResultSender<T> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.send(None);
        }
    }
}

/// Wraps `work` for a thread, and returns a future of its result. The future panics if `work` does.
pub(crate) fn with_result_channel<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> (Box<dyn FnOnce() + Send>, impl Future<Output = T>) {
    let (sender, receiver) = oneshot::channel();
    let mut sender = ResultSender(Some(sender));
    let work = Box::new(move || sender.send(Some(work())));
    let done = async {
        match receiver.await {
            Ok(Some(result)) => result,
            Ok(None) => panic!("blocking work panicked"),
            // The runtime dropped the work during shutdown, and will drop this task too.
            Err(_) => std::future::pending().await,
        }
    };
    (work, done)
}

#[cfg(test)]
mod tests {
    use std::panic::AssertUnwindSafe;

    use futures_util::FutureExt as _;

    use crate::{World, testing::DEADLINE};

    #[tokio::test]
    async fn panic_in_blocking_work_reaches_the_caller() {
        let world = World::real();
        let work = AssertUnwindSafe(world.blocking::<(), _>(|| panic!("expected"))).catch_unwind();
        let ended = world.until(world.clock.now() + DEADLINE, work).await;
        assert!(ended.unwrap().is_err());
    }
}
