//! Checks the shared mounts periodically, and schedules their repairs.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};

use futures_util::future::join_all;
use tonic::Status;
use world::{Backoff, Time, World};

use super::{mounts::Mounts, records::Record};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const BACKOFF: Backoff = Backoff::new(CHECK_INTERVAL, Duration::from_secs(30));

/// When a failed repair is tried again.
#[derive(Clone, Copy)]
struct Retry {
    at: Time,
    backoff: Backoff,
}

pub(super) struct Repairs {
    world: World,
    mounts: Arc<Mounts>,
    /// By the key of the shared mount.
    retries: BTreeMap<String, Retry>,
}

impl Repairs {
    pub(super) fn new(world: &World, mounts: Arc<Mounts>) -> Self {
        Self { world: world.clone(), mounts, retries: BTreeMap::new() }
    }

    pub(super) async fn keep_running(&mut self) {
        loop {
            self.world.clock.sleep(CHECK_INTERVAL).await;
            self.run_round().await;
        }
    }

    /// Checks all shared mounts in parallel.
    pub(super) async fn run_round(&mut self) {
        let mounts = Arc::clone(&self.mounts);
        let records = match self.world.blocking(move || mounts.state.records()).await {
            Ok(records) => records,
            Err(error) => return tracing::error!(%error, "cannot read the state directory"),
        };
        let retries = join_all(records.into_iter().map(|record| self.check(record))).await;
        self.retries = retries.into_iter().flatten().collect();
    }

    /// Returns the key of the shared mount and its next attempt, if its repair has failed.
    async fn check(&self, record: Record) -> Option<(String, Retry)> {
        let key = record.source.key();
        let previous = self.retries.get(&key).copied();
        if let Some(retry) = previous.filter(|retry| retry.at > self.world.clock.now()) {
            return Some((key, retry));
        }
        let mounts = Arc::clone(&self.mounts);
        let repair = move || -> Result<(), Status> {
            let targets: Vec<PathBuf> = record.targets.into_keys().collect();
            if mounts.needs_repair(&record.source, &targets)? {
                mounts.repair(&record.source)?;
            }
            Ok(())
        };
        let status = self.world.blocking(repair).await.err()?;
        tracing::warn!(mount = key, error = status.message(), "cannot repair a shared mount yet");
        let mut backoff = previous.map_or(BACKOFF, |it| it.backoff);
        let pause = backoff.next_pause(self.world.rng());
        Some((key, Retry { at: self.world.clock.now() + pause, backoff }))
    }
}
