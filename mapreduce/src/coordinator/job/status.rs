//! What a running job tells of itself: progress for a line, a view for pages and for those who ask the workers. Who
//! looks is not known here.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use world::Time;

use super::{Watch, attempt, driver::Job};
use crate::{
    coordinator::scheduler::Task,
    data::counters::name,
    proto,
    protocol::{
        history,
        progress::{Attempt, JobStatus, Phase, Progress},
    },
};

/// Rates that are remembered, one for each distance or a multiple of it.
const RATES: usize = 120;
/// Attempts that are shown.
const SHOWN: usize = 100;

impl Job {
    pub(super) fn progress(&self, phase: Phase) -> Progress {
        let scheduler = &self.machine.scheduler;
        let (maps, reduces) = scheduler.counts();
        let all = self.splits.len() as u32;
        let total = self.input_bytes;
        let under_way = self.under_way();
        // What a map reads again was counted before.
        let reads = |task: &Task| matches!(task, Task::Map(_)) && !scheduler.was_accepted(*task);
        let reading = under_way.iter().filter(|(task, _)| reads(task));
        let reading: u64 = reading.map(|(_, attempt)| attempt.read).sum();
        let bytes = (self.machine.counted().input_bytes() + reading).min(total);
        let now = self.now();
        let mapping = now.since(self.state.maps_began);
        let speed = (u128::from(bytes) * 1000 / mapping.as_millis().max(1)) as u64;
        let eta = match maps == all {
            false => (speed > 0).then(|| Duration::from_secs((total - bytes) / speed)),
            true => self.until_reduced(now, &under_way),
        };
        let phase = match phase {
            Phase::Map if maps == all => Phase::Reduce,
            phase => phase,
        };
        let tally = scheduler.tally();
        Progress {
            phase,
            maps: (maps, all),
            reduces: (reduces, self.spec.reduces),
            bytes: (bytes, total),
            workers: scheduler.workers(),
            failures: tally.failures,
            backups: tally.backups,
            stragglers: scheduler.stragglers(now),
            elapsed: now.since(Time::ZERO),
            bytes_per_second: speed,
            eta,
        }
    }

    /// What the attempts that may yet count said of themselves last, for each task the one that is ahead.
    fn under_way(&self) -> BTreeMap<Task, &proto::Attempt> {
        let mut found: BTreeMap<Task, &proto::Attempt> = BTreeMap::new();
        for (worker, attempts) in &self.state.running {
            for one in attempts {
                let task = attempt::task(one.reduce, one.number);
                if self.machine.scheduler.is_running(*worker, (task, one.attempt)) {
                    let ahead = found.entry(task).or_insert(one);
                    if one.read > ahead.read {
                        *ahead = one;
                    }
                }
            }
        }
        found
    }

    /// How long the reduces will probably still take, once they are all that is left.
    fn until_reduced(
        &self,
        now: Time,
        under_way: &BTreeMap<Task, &proto::Attempt>,
    ) -> Option<Duration> {
        let (_, done) = self.machine.scheduler.counts();
        let parts = under_way.iter().filter(|(task, _)| matches!(task, Task::Reduce(_)));
        let parts: u32 = parts.map(|(_, one)| attempt::thousandths(one)).sum();
        let done = f64::from(done * 1000 + parts);
        let left = f64::from(self.spec.reduces * 1000) - done;
        let took = now.since(self.state.maps_ended?).as_secs_f64();
        (done > 0.0 && left > 0.0).then(|| Duration::from_secs_f64(took * left / done))
    }

    /// What others may want to know.
    pub(super) fn show(&mut self, phase: Phase, watch: &Watch) {
        let now = self.progress(phase);
        watch.progress.send_replace(now);
        self.rate(now.bytes.0);
        let mut attempts = self.machine.scheduler.running(self.now());
        attempts.truncate(SHOWN);
        let mut counters = self.machine.counters();
        let under_way = self.under_way();
        let scheduler = &self.machine.scheduler;
        let uncounted = under_way.iter().filter(|(task, _)| !scheduler.was_accepted(**task));
        let so_far = uncounted.filter_map(|(_, attempt)| attempt.counters.as_ref());
        so_far.for_each(|more| counters.merge(&more.into()));
        let status = |task, attempt| {
            let found = under_way.get(&task).filter(|one| one.attempt == attempt);
            found.map(|one| one.status.clone()).unwrap_or_default()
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
                    worker: self.machine.place(worker),
                    thousandths,
                    since,
                    status: status(task, attempt),
                })
                .collect(),
            failures: self.machine.failures().cloned().collect(),
            lost: self.machine.lost().cloned().collect(),
            aside: scheduler.aside().map(|worker| self.machine.place(worker)).collect(),
            rates: self.state.rates.clone(),
            rate_every: self.state.rate_every,
        };
        self.state.view.send_replace(Arc::new(history::account(&view)));
        watch.page.send_replace(view);
    }

    /// Notes how fast it goes; when there are many notes, two become one.
    fn rate(&mut self, bytes: u64) {
        let now = self.now();
        let (then, before) = self.state.rated;
        if now.since(then) < self.state.rate_every {
            return;
        }
        let millis = now.since(then).as_millis().max(1);
        self.state.rates.push((u128::from(bytes.saturating_sub(before)) * 1000 / millis) as u64);
        self.state.rated = (now, bytes);
        if self.state.rates.len() > RATES {
            let pairs = self.state.rates.chunks(2);
            self.state.rates =
                pairs.map(|two| two.iter().sum::<u64>() / two.len() as u64).collect();
            self.state.rate_every *= 2;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{
        sync::{
            Arc,
            atomic::{AtomicU64, Ordering},
        },
        time::Duration,
    };

    use futures_util::future::{BoxFuture, FutureExt as _, pending};
    use world::{Clock, Time, Wall, World};

    use crate::{
        coordinator::{
            job::{
                Cluster, Watch,
                driver::{Job, News},
            },
            journal::Begin,
            machine::Machine,
            scheduler::{Event, WorkerNo},
        },
        error::Error,
        local::LocalFiles,
        proto::PingReply,
        protocol::{election::Term, peers::Peers, spec::JobSpec},
    };

    /// Whoever looks at it is late for the next tick.
    #[derive(Default)]
    struct Late(AtomicU64);

    impl Clock for Late {
        fn now(&self) -> Time {
            let times = self.0.fetch_add(1, Ordering::Relaxed);
            Time::ZERO + Duration::from_millis(300) * times as u32
        }

        fn wall(&self) -> Wall {
            Wall::default()
        }

        fn sleep_until(&self, _: Time) -> BoxFuture<'static, ()> {
            pending().boxed()
        }
    }

    #[tokio::test]
    async fn a_job_shows_how_far_it_is_although_its_workers_never_stop_talking() {
        let world = World { clock: Arc::new(Late::default()), ..World::real() };
        let (files, peers) = (Arc::new(LocalFiles::new(&world)), Peers::new(&world, None));
        let cluster = Cluster { files, peers, ballots: None };
        let (spec, worker) = (JobSpec::default(), WorkerNo(0));
        let begin = Begin::new(1, spec.encode(), Vec::new(), vec!["worker".to_owned()]);
        let machine = Machine::new(&spec, &begin.splits, &begin.workers);
        let mut job = Job::new(&world, &cluster, (spec, begin), machine, Term::default());
        let talk = || News::Event(Event::Heard { worker }, None);
        job.state.backlog.extend((0..9).map(|_| talk()));
        let last = PingReply { killed: true, ..PingReply::default() };
        job.state.backlog.push_back(News::Pinged(worker, last));
        let watch = Watch::default();
        let ended = job.drive(&watch, Vec::new()).await;
        assert!(matches!(ended, Err(Error::Killed)), "{ended:?}");
        assert_eq!(watch.page.borrow().id, "0000000000000001");
    }
}
