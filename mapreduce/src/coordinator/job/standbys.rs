//! The coordinator's side of standbys: choosing them, tracking their replay offsets, and applying
//! backpressure when they lag.

use std::time::Duration;

use super::driver::{JobDriver, Message};
use crate::{
    coordinator::{
        journal::{Journal, RecentEntries},
        scheduler::{Event, WorkerNo},
    },
    error::Error,
    proto,
};

/// How long a job waits for its first standby before starting without one.
const FIRST_STANDBY_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of standbys per job.
const STANDBY_COUNT: usize = 2;
/// The coordinator pauses while a standby is more than this many bytes behind.
const MAX_LAG_BYTES: u64 = 1 << 20;

/// The request for a standby that has replayed `replayed` of `length` durable bytes.
pub(super) fn request(
    output: &str,
    (replayed, length): (u64, u64),
    recent: &RecentEntries,
) -> proto::Standby {
    let (entries, length) = recent.entries_for(replayed, length);
    proto::Standby { output: output.to_owned(), length, from: replayed, entries }
}

impl JobDriver {
    /// Waits for the first standby, up to [`FIRST_STANDBY_TIMEOUT`].
    pub(super) async fn await_first_standby(&mut self) -> Result<(), Error> {
        if !self.is_journaled() {
            return Ok(());
        }
        let durable = self.journal.as_ref().map_or(0, Journal::durable);
        let deadline = self.world.clock.now() + FIRST_STANDBY_TIMEOUT;
        let mut answered = Vec::new();
        while self.state.followed.is_empty() {
            let Ok(Some(message)) = self.world.until(deadline, self.inbox.recv()).await else {
                tracing::warn!("starting the job without a standby coordinator");
                break;
            };
            if let Message::Event(Event::Joined { worker, .. }, _) = &message
                && !answered.contains(worker)
                && answered.len() < STANDBY_COUNT
            {
                answered.push(*worker);
                self.state.standbys.send_replace((answered.clone(), durable));
            }
            self.defer(message)?;
        }
        Ok(())
    }

    /// Processes a standby's position at once and queues the rest of the message.
    fn defer(&mut self, mut message: Message) -> Result<(), Error> {
        if let Message::Pinged(worker, reply) = &mut message {
            self.check_accepted(*worker, reply)?;
            self.record_standby_position(*worker, reply.followed.take())?;
        }
        self.state.backlog.push_back(message);
        Ok(())
    }

    /// Replaces lost standbys with live workers.
    pub(super) fn choose_standbys(&mut self) {
        if !self.is_journaled() {
            return;
        }
        let scheduler = &self.machine.scheduler;
        let live_workers: Vec<_> = scheduler.live_workers().take(STANDBY_COUNT * 2).collect();
        let followed = &mut self.state.followed;
        self.state.standbys.send_if_modified(|(chosen, _)| {
            let before = chosen.clone();
            chosen.retain(|worker| {
                scheduler.live_workers().any(|live_workers| live_workers == *worker)
            });
            followed.retain(|worker, _| chosen.contains(worker));
            for worker in live_workers {
                if chosen.len() < STANDBY_COUNT && !chosen.contains(&worker) {
                    chosen.push(worker);
                }
            }
            *chosen != before
        });
    }

    pub(super) fn record_standby_position(
        &mut self,
        worker: WorkerNo,
        followed: Option<proto::Followed>,
    ) -> Result<(), Error> {
        let Some(followed) = followed else { return Ok(()) };
        if !followed.diverged.is_empty() {
            return Err(Error::Standby {
                place: self.machine.worker_address(worker),
                reason: followed.diverged,
            });
        }
        if followed.term == self.term.0 {
            self.state.followed.insert(worker, followed.length);
        } else if self.state.followed.remove(&worker).is_some() {
            // The standby runs another release and has rejected the journal.
            self.state
                .standbys
                .send_modify(|(chosen, _)| chosen.retain(|standby| *standby != worker));
        }
        Ok(())
    }

    /// Whether a standby will outlive this process.
    pub(super) fn has_remote_standby(&self) -> bool {
        let mut standbys = self.state.followed.keys().map(|it| &self.workers[it.0 as usize]);
        standbys.any(|place| !self.cluster.peers.is_local(place))
    }

    /// How many bytes the slowest standby is behind.
    fn lag(&self) -> u64 {
        let durable = self.journal.as_ref().map_or(0, Journal::durable);
        let slowest = self.state.followed.values().min().copied();
        slowest.map_or(0, |slowest| durable.saturating_sub(slowest))
    }

    /// Waits for lagging standbys, and drops any that do not catch up in time.
    pub(super) async fn wait_for_standbys(&mut self) -> Result<(), Error> {
        let deadline = self.world.clock.now() + self.spec.silence;
        while self.lag() > MAX_LAG_BYTES {
            match self.world.until(deadline, self.inbox.recv()).await {
                Ok(Some(message)) => self.defer(message)?,
                Ok(None) => return Ok(()),
                Err(_) => {
                    let slow = self.state.followed.iter().min_by_key(|(_, length)| **length);
                    let Some(slow) = slow.map(|(worker, _)| *worker) else { return Ok(()) };
                    tracing::warn!(
                        worker = self.machine.worker_address(slow),
                        "job standby is too slow; replacing it"
                    );
                    self.state.followed.remove(&slow);
                    self.state.standbys.send_modify(|(chosen, _)| chosen.retain(|w| *w != slow));
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, time::Duration};

    use world::testing::{test_world, virtual_time};

    use super::{MAX_LAG_BYTES, Message};
    use crate::{
        coordinator::{
            job::{Watch, driver::JobDriver},
            journal::{Begin, Entry, Journal},
            machine::StateMachine,
            scheduler::{Event, WorkerNo},
        },
        data::files::{Files, local::LocalFiles},
        error::Error,
        proto::{Followed, PingReply},
        protocol::{cluster::Cluster, election::Term, peers::Peers, spec::JobSpec},
    };

    const STANDBY: WorkerNo = WorkerNo(0);

    /// A job with a journal in `dir` and the worker timeout `silence`.
    async fn job(dir: &tempfile::TempDir, silence: Duration) -> JobDriver {
        let world = test_world();
        let files: Arc<dyn Files> = Arc::new(LocalFiles::new(&world));
        let peers = Peers::new(&world, None);
        let cluster = Cluster { files: files.clone(), peers, ballots: None };
        let output = dir.path().display().to_string();
        let spec = JobSpec { output: output.clone(), silence, ..JobSpec::default() };
        let begin = Begin::new(1, spec.encode(), Vec::new(), vec!["standby".to_owned()]);
        let machine = StateMachine::new(&spec, &begin);
        let mut job = JobDriver::new(&world, &cluster, (spec, begin), machine, Term(1));
        let first = job.first_entry();
        job.journal = Some(Journal::create(&files, &output, job.term, &first).await.unwrap());
        job
    }

    /// Registers a standby at offset 0 and writes more than the maximum lag.
    async fn run_ahead(job: &mut JobDriver) -> u64 {
        job.state.followed.insert(STANDBY, 0);
        let journal = job.journal.as_mut().unwrap();
        let entry = Entry::Applied { at: 0, event: Event::Tick, counters: None, digest: 0 };
        while journal.pending() as u64 <= MAX_LAG_BYTES {
            journal.append(&entry).unwrap();
        }
        journal.commit().await.unwrap();
        journal.durable()
    }

    async fn report_position(job: &JobDriver, length: u64, diverged: &str) {
        let followed = Followed { term: 1, length, diverged: diverged.to_owned() };
        let reply = PingReply { term: 1, followed: Some(followed), ..PingReply::default() };
        job.sender().send(Message::Pinged(STANDBY, reply)).await.unwrap();
    }

    #[virtual_time(threads)]
    #[test]
    async fn lagging_standby_blocks_coordinator() {
        let dir = tempfile::tempdir().unwrap();
        let mut job = job(&dir, Duration::from_secs(60)).await;
        let durable = run_ahead(&mut job).await;
        let (world, soon) = (job.world.clone(), Duration::from_millis(50));
        report_position(&job, durable - MAX_LAG_BYTES - 1, "").await;
        let waits = world.until(world.clock.now() + soon, job.wait_for_standbys()).await;
        assert!(waits.is_err(), "the coordinator did not wait");
        report_position(&job, durable - MAX_LAG_BYTES, "").await;
        job.wait_for_standbys().await.unwrap();
        assert_eq!(job.state.followed.get(&STANDBY), Some(&(durable - MAX_LAG_BYTES)));
        // Messages received during the wait are kept.
        assert_eq!(job.state.backlog.len(), 2);
    }

    #[virtual_time(threads)]
    #[test]
    async fn slow_standby_is_dropped() {
        let dir = tempfile::tempdir().unwrap();
        let mut job = job(&dir, Duration::from_millis(50)).await;
        run_ahead(&mut job).await;
        job.wait_for_standbys().await.unwrap();
        assert!(job.state.followed.is_empty());
    }

    #[virtual_time(threads)]
    #[test]
    async fn diverged_standby_stops_job() {
        let dir = tempfile::tempdir().unwrap();
        let mut job = job(&dir, Duration::from_secs(60)).await;
        report_position(&job, 0, "another digest").await;
        let error = job.drive(&Watch::default(), Vec::new()).await.unwrap_err();
        assert!(matches!(&error, Error::Standby { place, .. } if place == "standby"), "{error}");
    }
}
