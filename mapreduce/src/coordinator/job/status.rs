//! Computes and publishes the progress and status of a running job.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use world::Time;

use super::{Watch, attempt, driver::JobDriver};
use crate::{
    data::counters::name,
    proto,
    protocol::{
        history,
        progress::{Attempt, JobStatus, Phase, Progress},
        task::Task,
    },
};

/// Maximum number of rate samples. Beyond it, the sample interval doubles.
const MAX_RATE_SAMPLES: usize = 120;
/// Maximum number of attempts in a status.
const MAX_LISTED_ATTEMPTS: usize = 100;

impl JobDriver {
    pub(super) fn progress(&self, phase: Phase) -> Progress {
        let scheduler = &self.machine.scheduler;
        let (maps, reduces) = scheduler.counts();
        let all = self.splits.len() as u32;
        let total = self.input_bytes;
        let running_attempts = self.running_attempts();
        // The bytes of a re-executed map have already been counted.
        let reads = |task: &Task| matches!(task, Task::Map(_)) && !scheduler.was_accepted(*task);
        let reading = running_attempts.iter().filter(|(task, _)| reads(task));
        let reading: u64 = reading.map(|(_, attempt)| attempt.read).sum();
        let bytes = (self.machine.counted().input_bytes() + reading).min(total);
        let now = self.now();
        let mapping = now.since(self.state.maps_started);
        let speed = (u128::from(bytes) * 1000 / mapping.as_millis().max(1)) as u64;
        let eta = match maps == all {
            false => (speed > 0).then(|| Duration::from_secs((total - bytes) / speed)),
            true => self.reduce_eta(now, &running_attempts),
        };
        let phase = match phase {
            Phase::Map if maps == all => Phase::Reduce,
            phase => phase,
        };
        let stats = scheduler.stats();
        Progress {
            phase,
            maps: (maps, all),
            reduces: (reduces, self.spec.reduces),
            bytes: (bytes, total),
            workers: scheduler.workers(),
            failures: stats.failures,
            backups: stats.backups,
            stragglers: scheduler.stragglers(now),
            elapsed: now.since(Time::ZERO),
            bytes_per_second: speed,
            eta,
        }
    }

    /// The last report of the most advanced running attempt of each task.
    fn running_attempts(&self) -> BTreeMap<Task, &proto::Attempt> {
        let mut found: BTreeMap<Task, &proto::Attempt> = BTreeMap::new();
        for (worker, attempts) in &self.state.running {
            for report in attempts {
                let task = attempt::task(report.reduce, report.number);
                if self.machine.scheduler.is_running(*worker, (task, report.attempt)) {
                    let furthest = found.entry(task).or_insert(report);
                    if report.read > furthest.read {
                        *furthest = report;
                    }
                }
            }
        }
        found
    }

    /// Estimates the remaining time of the reduce phase.
    fn reduce_eta(
        &self,
        now: Time,
        running_attempts: &BTreeMap<Task, &proto::Attempt>,
    ) -> Option<Duration> {
        let (_, done) = self.machine.scheduler.counts();
        let parts = running_attempts.iter().filter(|(task, _)| matches!(task, Task::Reduce(_)));
        let parts: u32 = parts.map(|(_, report)| attempt::thousandths(report)).sum();
        let done = f64::from(done * 1000 + parts);
        let left = f64::from(self.spec.reduces * 1000) - done;
        let took = now.since(self.state.maps_ended?).as_secs_f64();
        (done > 0.0 && left > 0.0).then(|| Duration::from_secs_f64(took * left / done))
    }

    /// Publishes the full job status to the workers and the watchers.
    pub(super) fn publish_status(&mut self, phase: Phase, watch: &Watch) {
        let now = self.progress(phase);
        watch.progress.send_replace(now);
        self.sample_rate(now.bytes.0);
        let mut attempts = self.machine.scheduler.running(self.now());
        attempts.truncate(MAX_LISTED_ATTEMPTS);
        let mut counters = self.machine.counters();
        let running_attempts = self.running_attempts();
        let scheduler = &self.machine.scheduler;
        let uncounted = running_attempts.iter().filter(|(task, _)| !scheduler.was_accepted(**task));
        let so_far = uncounted.filter_map(|(_, attempt)| attempt.counters.as_ref());
        so_far.for_each(|more| counters.merge(&more.into()));
        let status = |task, attempt| {
            let found = running_attempts.get(&task).filter(|report| report.attempt == attempt);
            found.map(|report| report.status.clone()).unwrap_or_default()
        };
        let view = JobStatus {
            id: format!("{:016x}", self.id),
            name: self.spec.name.clone(),
            output: self.spec.output.clone(),
            skipped: counters.framework(name::SKIPPED),
            skipped_groups: counters.framework(name::SKIPPED_GROUPS),
            skips: self.machine.skips(),
            progress: now,
            reason: self.state.reason.clone(),
            counters,
            attempts: attempts
                .into_iter()
                .map(|(worker, task, attempt, thousandths, since)| Attempt {
                    task: task.to_string(),
                    attempt,
                    label: task.label(attempt),
                    worker: self.machine.worker_address(worker),
                    thousandths,
                    since,
                    status: status(task, attempt),
                })
                .collect(),
            failures: self.machine.failures().cloned().collect(),
            lost: self.machine.lost().cloned().collect(),
            aside: scheduler.excluded().map(|worker| self.machine.worker_address(worker)).collect(),
            rates: self.state.rates.clone(),
            rate_every: self.state.rate_every,
        };
        self.state
            .view
            .send_replace(Arc::new(history::encode_status(&view, Some(self.spec.user.uid))));
        watch.page.send_replace(view);
    }

    /// Samples the input rate. When there are too many samples, adjacent pairs are averaged.
    fn sample_rate(&mut self, bytes: u64) {
        let now = self.now();
        let (then, before) = self.state.last_rate_sample;
        if now.since(then) < self.state.rate_every {
            return;
        }
        let millis = now.since(then).as_millis().max(1);
        self.state.rates.push((u128::from(bytes.saturating_sub(before)) * 1000 / millis) as u64);
        self.state.last_rate_sample = (now, bytes);
        if self.state.rates.len() > MAX_RATE_SAMPLES {
            let pairs = self.state.rates.chunks(2);
            self.state.rates =
                pairs.map(|pair| pair.iter().sum::<u64>() / pair.len() as u64).collect();
            self.state.rate_every *= 2;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, time::Duration};

    use world::{World, testing::FakeClock};

    use crate::{
        coordinator::{
            job::{
                Watch,
                driver::{JobDriver, Message},
            },
            journal::Begin,
            machine::StateMachine,
            scheduler::{Event, WorkerNo},
        },
        data::files::local::LocalFiles,
        error::Error,
        proto::PingReply,
        protocol::{cluster::Cluster, election::Term, peers::Peers, spec::JobSpec},
    };

    #[tokio::test]
    async fn status_is_published_under_message_flood() {
        // Each reading of the clock passes the next tick.
        let world =
            World { clock: FakeClock::stepping(Duration::from_millis(300)), ..World::real() };
        let (files, peers) = (Arc::new(LocalFiles::new(&world)), Peers::new(&world, None));
        let cluster = Cluster { files, peers, ballots: None };
        let (spec, worker) = (JobSpec::default(), WorkerNo(0));
        let begin = Begin::new(1, spec.encode(), Vec::new(), vec!["worker".to_owned()]);
        let machine = StateMachine::new(&spec, &begin);
        let mut job = JobDriver::new(&world, &cluster, (spec, begin), machine, Term::default());
        let heartbeat = || Message::Event(Event::Heartbeat { worker }, None);
        job.state.backlog.extend((0..9).map(|_| heartbeat()));
        let last = PingReply { killed: true, ..PingReply::default() };
        job.state.backlog.push_back(Message::Pinged(worker, last));
        let watch = Watch::default();
        let ended = job.drive(&watch, Vec::new()).await;
        assert!(matches!(ended, Err(Error::Killed)), "{ended:?}");
        assert_eq!(watch.page.borrow().id, "0000000000000001");
    }
}
