//! A gateway's copy of the access keys.
//!
//! The copy is read again every second. A request is served only with a copy that was requested at
//! most [`MAX_AGE`] before it, so a revocation holds even on a gateway that is cut off.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use async_trait::async_trait;
use s3s::auth::SecretKey;
use tokio::sync::Notify;
use world::{Time, World, background, watch};

use crate::Identity;

/// The longest time for which a revoked key still works.
pub(super) const MAX_AGE: Duration = Duration::from_secs(2);
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// Bounds the load that requests with unknown keys put on the coordinators.
const MIN_REFRESH_INTERVAL: Duration = Duration::from_millis(100);

/// The secret of an access key, and what the key may do.
#[derive(Clone)]
pub struct Credential {
    pub(super) secret: SecretKey,
    pub(super) identity: Identity,
}

impl Credential {
    /// A key with `secret` that acts as `identity`.
    #[must_use]
    pub fn new(secret: &str, identity: Identity) -> Self {
        Self { secret: secret.into(), identity }
    }
}

/// Why the keys cannot be read.
#[derive(Clone, Debug)]
pub enum KeyError {
    /// The cluster does not answer.
    Unreachable(String),
    /// The cluster does not give this gateway the keys.
    Refused(String),
}

/// The place where the keys are stored.
#[async_trait]
pub trait KeySource: Send {
    /// Returns the keys by ID, with every change that was complete when the call began. Must have a
    /// deadline.
    async fn fetch(&mut self) -> Result<BTreeMap<String, Credential>, KeyError>;
}

#[derive(Default)]
struct State {
    keys: BTreeMap<String, Credential>,
    /// When the fetch of `keys` began.
    requested_at: Option<Time>,
    /// Why the last fetch has failed, and when the first of the failed ones began.
    failure: Option<(Time, KeyError)>,
}

/// The copy.
pub struct Keys {
    world: World,
    state: watch::Sender<State>,
    /// Notified by a request that waits for a newer copy.
    wanted: Notify,
}

impl Keys {
    /// An empty copy.
    #[must_use]
    pub fn new(world: &World) -> Arc<Self> {
        let state = watch::Sender::new(State::default());
        Arc::new(Self { world: world.clone(), state, wanted: Notify::new() })
    }

    /// Reads the keys once.
    ///
    /// # Errors
    /// The error of `source`.
    pub async fn refresh(&self, source: &mut dyn KeySource) -> Result<(), KeyError> {
        let now = self.world.clock.now();
        match source.fetch().await {
            Ok(keys) => {
                self.state.send_replace(State { keys, requested_at: Some(now), failure: None });
                Ok(())
            }
            Err(error) => {
                let since = self.failure().map_or(now, |(since, _)| since);
                self.state.send_modify(|state| state.failure = Some((since, error.clone())));
                Err(error)
            }
        }
    }

    /// Keeps the copy current. Never returns.
    pub async fn follow(&self, source: &mut dyn KeySource) {
        let clock = &self.world.clock;
        loop {
            let (started_at, was_current) = (clock.now(), self.failure().is_none());
            let refreshed = self.refresh(source).await;
            match &refreshed {
                Ok(()) => background::succeeded(),
                Err(KeyError::Refused(reason) | KeyError::Unreachable(reason)) => {
                    background::failed(reason);
                }
            }
            match (refreshed, was_current) {
                (Err(error), true) => {
                    tracing::warn!(?error, "S3 gateway cannot read the access keys; requests stop");
                }
                (Ok(()), false) => tracing::info!("S3 gateway can read the access keys again"),
                _ => {}
            }
            clock.sleep_until(started_at + MIN_REFRESH_INTERVAL).await;
            let _ = self.world.until(started_at + REFRESH_INTERVAL, self.wanted.notified()).await;
        }
    }

    /// Since when and why the keys cannot be read, if the last attempt has failed.
    #[must_use]
    pub fn failure(&self) -> Option<(Time, KeyError)> {
        self.state.borrow().failure.clone()
    }

    pub(super) fn get(&self, id: &str) -> Option<Credential> {
        self.state.borrow().keys.get(id).cloned()
    }

    /// Waits for a copy that was requested at most `max_age` before this call. Returns `false` after
    /// `timeout`, or if the cluster refuses.
    pub(super) async fn wait_until_fresh(&self, max_age: Duration, timeout: Duration) -> bool {
        let now = self.world.clock.now();
        let is_fresh = |state: &State| state.requested_at >= Some(now - max_age);
        let is_refused = |state: &State| matches!(state.failure, Some((_, KeyError::Refused(_))));
        if is_fresh(&self.state.borrow()) {
            return true;
        }
        self.wanted.notify_one();
        let mut states = self.state.subscribe();
        let wait = async {
            let found = states.wait_for(|state| is_fresh(state) || is_refused(state)).await;
            found.is_ok_and(|state| is_fresh(&state))
        };
        self.world.until(now + timeout, wait).await.unwrap_or(false)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use world::testing::FakeClock;

    use super::*;

    /// Takes `delay` to answer.
    struct Source {
        clock: Arc<FakeClock>,
        delay: Duration,
        reply: Result<BTreeMap<String, Credential>, KeyError>,
    }

    #[async_trait]
    impl KeySource for Source {
        async fn fetch(&mut self) -> Result<BTreeMap<String, Credential>, KeyError> {
            self.clock.advance(self.delay);
            self.reply.clone()
        }
    }

    #[tokio::test]
    async fn old_copy_serves_no_request() {
        let clock = FakeClock::manual(Time::ZERO);
        let keys = Keys::new(&World { clock: clock.clone(), ..World::real() });
        let verdict = || keys.wait_until_fresh(MAX_AGE, Duration::MAX).now_or_never();
        let mut source = Source { clock, delay: MAX_AGE, reply: Ok(BTreeMap::new()) };
        keys.refresh(&mut source).await.unwrap();
        assert_eq!(verdict(), Some(true));

        // A late reply may lack a revocation.
        source.delay = 2 * MAX_AGE;
        keys.refresh(&mut source).await.unwrap();
        assert_eq!(verdict(), None);

        source.reply = Err(KeyError::Unreachable(String::new()));
        keys.refresh(&mut source).await.unwrap_err();
        assert_eq!(verdict(), None);
        source.reply = Err(KeyError::Refused(String::new()));
        keys.refresh(&mut source).await.unwrap_err();
        assert_eq!(verdict(), Some(false));
    }
}
