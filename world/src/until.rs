//! A future with a deadline. Every wait of a daemon is one, often one inside another, so it is written by hand: an `async fn`
//! would hold the future twice, and each level would double what is moved about. What is waited for is not known here.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};

use futures_util::future::BoxFuture;

use crate::clock::{Clock, Elapsed, Time};

pin_project_lite::pin_project! {
    /// What [`crate::World::until`] returns. A future that is ready at once costs no timer.
    #[must_use = "it does nothing until it is awaited"]
    pub struct Until<'a, F> {
        #[pin]
        future: Option<F>,
        clock: &'a dyn Clock,
        deadline: Time,
        timer: Option<BoxFuture<'static, ()>>,
    }
}

impl<'a, F> Until<'a, F> {
    pub(crate) fn new(clock: &'a dyn Clock, deadline: Time, future: F) -> Self {
        Self { future: Some(future), clock, deadline, timer: None }
    }
}

impl<F: Future> Future for Until<'_, F> {
    type Output = Result<F::Output, Elapsed>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let mut this = self.project();
        let future = this.future.as_mut().as_pin_mut().expect("nobody polls what was ready");
        let output = match future.poll(context) {
            Poll::Ready(output) => Ok(output),
            Poll::Pending => {
                let timer =
                    this.timer.get_or_insert_with(|| this.clock.sleep_until(*this.deadline));
                ready!(timer.as_mut().poll(context));
                Err(Elapsed)
            }
        };
        // What it holds, a place in a queue perhaps, goes now and not when the caller lets go of this.
        this.future.set(None);
        *this.timer = None;
        Poll::Ready(output)
    }
}

#[cfg(test)]
mod tests {
    use std::{pin::pin, time::Duration};

    use crate::{Time, World};

    #[tokio::test]
    async fn what_is_ready_counts_even_after_the_deadline() {
        assert_eq!(World::real().until(Time::ZERO, async { 7 }).await.ok(), Some(7));
    }

    #[tokio::test]
    async fn what_was_waited_for_in_vain_is_dropped_at_the_deadline() {
        let (world, (sender, receiver)) = (World::real(), tokio::sync::oneshot::channel::<()>());
        let deadline = world.clock.now() + Duration::from_millis(5);
        let mut wait = pin!(world.until(deadline, receiver));
        assert!(wait.as_mut().await.is_err());
        assert!(sender.is_closed());
    }
}
