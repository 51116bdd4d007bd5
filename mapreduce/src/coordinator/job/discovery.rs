//! Adds workers that register while a job is running, and reports a job that has none.

use std::time::Duration;

use super::driver::{JobDriver, Message};
use crate::{
    coordinator::{journal::Entry, scheduler::WorkerNo},
    error::Error,
    protocol::peers::WorkerAddress,
};

/// The interval between two checks of the registry.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a job has had no worker before it logs that.
const WARN_AFTER: Duration = Duration::from_secs(2);

impl JobDriver {
    /// Starts the task that reports the registered workers whenever they change.
    pub(super) fn spawn_discovery(&mut self) {
        let Some(registry) = self.cluster.ballots.clone() else { return };
        let (world, sender) = (self.world.clone(), self.sender());
        self.spawn("job-discovery", async move {
            let mut seen = None;
            loop {
                match registry.workers(seen).await {
                    Ok(Some((version, workers))) => {
                        seen = Some(version);
                        if sender.send(Message::Registered(workers)).await.is_err() {
                            return;
                        }
                    }
                    Ok(None) => {}
                    Err(error) => tracing::debug!(%error, "cannot list the workers; retrying"),
                }
                world.clock.sleep(POLL_INTERVAL).await;
            }
        });
    }

    /// Numbers the new workers. The journal entry precedes every event that uses the number.
    pub(super) fn add_workers(&mut self, workers: Vec<WorkerAddress>) -> Result<(), Error> {
        for worker in workers {
            if self.workers.contains(&worker) {
                continue;
            }
            if let Some(journal) = &mut self.journal {
                journal.append(&Entry::Worker { address: worker.0.clone() })?;
            }
            self.machine.add_worker(worker.0.clone());
            self.workers.push(worker);
            self.spawn_pinger(WorkerNo(self.workers.len() as u32 - 1));
        }
        Ok(())
    }

    /// Whether this process has already joined under another number. One worker can have two addresses, such as
    /// a host name in a client's file and an IP address in the registry.
    pub(super) fn is_alias(&self, incarnation: u64) -> bool {
        let mut numbers = (0..self.workers.len() as u32).map(WorkerNo);
        self.discovers
            && numbers.any(|worker| self.machine.scheduler.has_joined(worker, incarnation))
    }

    /// Logs once for each period in which the job has no worker.
    pub(super) fn warn_if_without_workers(&mut self) {
        let now = self.now();
        if self.machine.scheduler.live_workers().next().is_some() {
            self.state.last_with_workers = Some(now);
        } else if self.state.last_with_workers.take_if(|at| now.since(*at) >= WARN_AFTER).is_some()
        {
            tracing::warn!("the job has no live worker, and fails unless one starts soon");
        }
    }
}
