//! A future with a deadline.
//!
//! Daemons wrap every wait in one, often nested. The future is hand-written because an `async fn`
//! would store the inner future twice, doubling the size at each level.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};

use futures_util::future::BoxFuture;

use crate::clock::{Clock, Elapsed, Time};

pin_project_lite::pin_project! {
    /// The future of [`crate::World::until`]. No timer is created if the first poll is ready.
    #[must_use = "futures do nothing unless awaited"]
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
        let future = this.future.as_mut().as_pin_mut().expect("polled after completion");
        let output = match future.poll(context) {
            Poll::Ready(output) => Ok(output),
            Poll::Pending => {
                let timer =
                    this.timer.get_or_insert_with(|| this.clock.sleep_until(*this.deadline));
                ready!(timer.as_mut().poll(context));
                Err(Elapsed)
            }
        };
        // Release the future's resources, such as a queue slot, without waiting for the caller's
        // drop.
        this.future.set(None);
        *this.timer = None;
        Poll::Ready(output)
    }
}

#[cfg(test)]
mod tests {
    use std::{pin::pin, time::Duration};

    use crate::{Elapsed, Time, World, testing::simulate_from};

    #[tokio::test]
    async fn ready_future_beats_past_deadline() {
        assert_eq!(World::real().until(Time::ZERO, async { 7 }).await.ok(), Some(7));
    }

    #[tokio::test]
    async fn future_is_dropped_at_deadline() {
        let (world, (sender, receiver)) = (World::real(), tokio::sync::oneshot::channel::<()>());
        let deadline = world.clock.now() + Duration::from_millis(5);
        let mut wait = pin!(world.until(deadline, receiver));
        assert!(wait.as_mut().await.is_err());
        assert!(sender.is_closed());
    }

    #[test]
    fn deadlines_are_exact_after_ten_years_of_uptime() {
        let ten_years = Time::ZERO + Duration::from_secs(3653 * 24 * 3600);
        let timeout = Duration::from_secs(30);
        let nanosecond = Duration::from_nanos(1);
        for start in [Time(u64::from(u32::MAX)), ten_years, Time(u64::MAX / 2)] {
            simulate_from(start, |world| async move {
                let deadline = start + timeout;
                let early = world.clock.sleep(timeout - nanosecond);
                assert_eq!(world.until(deadline, early).await, Ok(()));
                let late = world.clock.sleep(2 * nanosecond);
                assert_eq!(world.until(deadline, late).await, Err(Elapsed));
                assert_eq!(world.clock.now().since(start), timeout);
            });
        }
    }

    #[tokio::test]
    async fn deadline_beyond_the_limit_is_never_reached() {
        let world = World::real();
        let centuries = Duration::from_secs(600 * 365 * 24 * 3600);
        let deadline = world.clock.now() + centuries;
        assert_eq!(deadline, Time::NEVER);
        assert_eq!(deadline + Duration::from_nanos(1), Time::NEVER);
        assert_eq!(deadline - centuries, Time::ZERO);
        let sleep = world.clock.sleep(Duration::from_millis(5));
        assert_eq!(world.until(deadline, sleep).await, Ok(()));
    }
}
