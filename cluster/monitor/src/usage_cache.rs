//! Measures the usage in the background when it is asked for, so that no page or scrape waits long.

use std::{sync::Arc, time::Duration};

use tokio::sync::watch;
use world::{Time, World};

use crate::{source::Source, usage::Usage};

/// The shortest pause between two measurements.
const MIN_PAUSE: Duration = Duration::from_secs(5);
/// The pause is this multiple of the time that the last measurement took, up to `MAX_PAUSE`.
const PAUSE_FACTOR: u32 = 20;
const MAX_PAUSE: Duration = Duration::from_secs(300);
/// Requests wait for a measurement until it has run for this long.
const MAX_WAIT: Duration = Duration::from_secs(1);

#[derive(Default)]
struct State {
    /// The last result, and when its measurement began.
    last: Option<(Time, Usage)>,
    /// When the running measurement began.
    running_since: Option<Time>,
    /// No measurement begins before this time.
    paused_until: Option<Time>,
}

pub(crate) struct UsageCache {
    world: World,
    source: Arc<dyn Source>,
    state: watch::Sender<State>,
}

impl UsageCache {
    pub(crate) fn new(world: &World, source: Arc<dyn Source>) -> Self {
        Self { world: world.clone(), source, state: watch::Sender::default() }
    }

    /// The newest result. `None` before the first one, and during an outage.
    pub(crate) async fn get(&self) -> Option<Usage> {
        self.start_if_due();
        let running_since = self.state.borrow().running_since;
        if let Some(since) = running_since {
            let mut state = self.state.subscribe();
            let ended = async { state.wait_for(|it| it.running_since.is_none()).await.is_ok() };
            let _ = self.world.until(since + MAX_WAIT, ended).await;
        }
        let (began, mut usage) = self.state.borrow().last.clone()?;
        let age = self.world.clock.now().since(began).as_secs();
        usage.age_seconds = usage.age_seconds.saturating_add(age);
        Some(usage)
    }

    fn start_if_due(&self) {
        let began = self.world.clock.now();
        let is_due = self.state.send_if_modified(|state| {
            let is_paused = state.paused_until.is_some_and(|until| began < until);
            let is_due = state.running_since.is_none() && !is_paused;
            if is_due {
                state.running_since = Some(began);
            }
            is_due
        });
        if !is_due {
            return;
        }
        let (world, source, state) = (self.world.clone(), self.source.clone(), self.state.clone());
        self.world.spawn("usage", async move {
            let last = source.usage().await.map(|usage| (began, usage));
            let now = world.clock.now();
            // The time of a failed measurement was spent waiting.
            let work = if last.is_some() { now.since(began) } else { Duration::ZERO };
            let pause = work.saturating_mul(PAUSE_FACTOR).clamp(MIN_PAUSE, MAX_PAUSE);
            state.send_replace(State {
                last,
                running_since: None,
                paused_until: Some(now + pause),
            });
        });
    }
}

#[cfg(test)]
mod tests {
    use async_trait::async_trait;
    use world::testing::{sleep, test_world, virtual_time};

    use super::*;
    use crate::{ClusterState, Job, Report, Server};

    /// Takes a minute for each measurement.
    struct Slow;

    #[async_trait]
    impl Source for Slow {
        async fn usage(&self) -> Option<Usage> {
            sleep(Duration::from_secs(60)).await;
            Some(Usage::default())
        }

        async fn cluster(&self) -> (ClusterState, crate::Conditions) {
            Default::default()
        }

        async fn report(&self, _: &Server) -> Result<Report, String> {
            Ok(Report::default())
        }

        async fn jobs(&self, _: &ClusterState, _: bool) -> Vec<(Job, crate::Submission)> {
            Vec::new()
        }

        async fn job_page(
            &self,
            _: &ClusterState,
            _: u64,
            _: &str,
            _: &str,
        ) -> Option<(&'static str, String)> {
            None
        }
    }

    #[virtual_time]
    #[test]
    async fn slow_measurement_is_repeated_after_five_minutes() {
        let cache = UsageCache::new(&test_world(), Arc::new(Slow));
        assert!(cache.get().await.is_none());
        // The second measurement begins with the request at 361 s.
        for (pause, age) in [(358, 359), (2, 362), (60, 61)] {
            sleep(Duration::from_secs(pause)).await;
            assert_eq!(cache.get().await.unwrap().age_seconds, age);
        }
    }
}
