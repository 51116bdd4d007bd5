//! Repeats the requests that fail for a passing reason.
//!
//! The retries of `object_store` do not suit slow uploads. They count their time from the start of the
//! first attempt, and reuse its signature, which expires.

use std::time::Duration;

use object_store::Extensions;
use world::{Backoff, World};

use super::{
    causes, describe,
    http::{StallTimeout, Transient},
};

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
/// The bounds on the time without progress after which a first attempt is given up.
const MIN_STALL_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// One slow attempt can take longer than the whole timeout.
const MIN_ATTEMPTS: u32 = 3;

#[derive(Clone)]
pub(super) struct Retries {
    world: World,
    /// How long a request is repeated after its first failure.
    timeout: Duration,
}

impl Retries {
    pub(super) fn new(world: &World, timeout: Duration) -> Self {
        Self { world: world.clone(), timeout }
    }

    pub(super) fn first_stall_timeout(&self) -> StallTimeout {
        StallTimeout(self.timeout.clamp(MIN_STALL_TIMEOUT, MAX_STALL_TIMEOUT))
    }

    /// Runs `attempt` until it succeeds or fails for good. An attempt that passes its argument on to
    /// the request gets twice the time after each stall, in case the server was only slow.
    pub(super) async fn run<T, F: Future<Output = object_store::Result<T>>>(
        &self,
        attempt: impl Fn(Extensions) -> F,
    ) -> object_store::Result<T> {
        let (clock, mut stall_timeout) = (&self.world.clock, self.first_stall_timeout());
        let (mut attempts, mut first_failure, mut backoff) = (0, None, BACKOFF);
        loop {
            let mut extensions = Extensions::new();
            extensions.insert(stall_timeout);
            let error = match attempt(extensions).await {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };
            attempts += 1;
            let now = clock.now();
            let is_late = now.since(*first_failure.get_or_insert(now)) >= self.timeout;
            match transient(&error) {
                None => return Err(error),
                Some(_) if is_late && attempts >= MIN_ATTEMPTS => return Err(error),
                Some(Transient::Stalled(_)) => stall_timeout.0 = stall_timeout.0.saturating_mul(2),
                Some(_) => {}
            }
            tracing::info!(cause = describe(&error), attempts, "an S3 request failed; retrying");
            backoff.wait(&self.world).await;
        }
    }
}

/// The cause of `error`, if another attempt may succeed.
pub(super) fn transient(error: &object_store::Error) -> Option<&Transient> {
    causes(error).find_map(|cause| cause.downcast_ref())
}
