//! The standbys of a job, as its coordinator sees them: which workers they are, how far they are, and that it waits for them.
//! What they do is not known here.

use std::time::Duration;

use super::driver::{Job, News};
use crate::{
    coordinator::{
        journal::{Journal, Recent},
        scheduler::{Event, WorkerNo},
    },
    error::Error,
    proto,
};

/// How long a job waits for its first standby before it begins anything.
const FIRST_STANDBY: Duration = Duration::from_secs(2);
/// Workers that are asked to be standbys.
const STANDBYS: usize = 2;
/// A standby that has replayed so many bytes less than are durable holds the coordinator up.
const LAG: u64 = 1 << 20;

/// What a standby is asked that has `has` bytes of a journal of which `length` are durable.
pub(super) fn ask(output: &str, (has, length): (u64, u64), recent: &Recent) -> proto::Standby {
    let (entries, length) = recent.behind(has, length);
    proto::Standby { output: output.to_owned(), length, from: has, entries }
}

impl Job {
    /// Waits until there is a standby, for a while.
    pub(super) async fn await_first_standby(&mut self) -> Result<(), Error> {
        if !self.is_journalled() {
            return Ok(());
        }
        let durable = self.journal.as_ref().map_or(0, Journal::durable);
        let patience = self.world.clock.now() + FIRST_STANDBY;
        let mut answered = Vec::new();
        while self.state.followed.is_empty() {
            let Ok(Some(news)) = self.world.until(patience, self.inbox.recv()).await else {
                tracing::warn!("the job has no standby");
                break;
            };
            if let News::Event(Event::Joined { worker, .. }, _) = &news
                && !answered.contains(worker)
                && answered.len() < STANDBYS
            {
                answered.push(*worker);
                self.state.standbys.send_replace((answered.clone(), durable));
            }
            self.keep(news)?;
        }
        Ok(())
    }

    /// Keeps news for later, but for what a standby says of itself.
    fn keep(&mut self, mut news: News) -> Result<(), Error> {
        if let News::Pinged(worker, reply) = &mut news {
            self.note_followed(*worker, reply.followed.take())?;
        }
        self.state.backlog.push_back(news);
        Ok(())
    }

    /// Has enough workers follow the journal, as long as they are heard of.
    pub(super) fn choose_standbys(&mut self) {
        if !self.is_journalled() {
            return;
        }
        let scheduler = &self.machine.scheduler;
        let living: Vec<_> = scheduler.living().take(STANDBYS * 2).collect();
        let followed = &mut self.state.followed;
        self.state.standbys.send_if_modified(|(chosen, _)| {
            let before = chosen.clone();
            chosen.retain(|worker| scheduler.living().any(|living| living == *worker));
            followed.retain(|worker, _| chosen.contains(worker));
            for worker in living {
                if chosen.len() < STANDBYS && !chosen.contains(&worker) {
                    chosen.push(worker);
                }
            }
            *chosen != before
        });
    }

    pub(super) fn note_followed(
        &mut self,
        worker: WorkerNo,
        followed: Option<proto::Followed>,
    ) -> Result<(), Error> {
        let Some(followed) = followed else { return Ok(()) };
        if !followed.diverged.is_empty() {
            return Err(Error::Standby {
                place: self.machine.place(worker),
                reason: followed.diverged,
            });
        }
        if followed.term == self.term.0 {
            self.state.followed.insert(worker, followed.length);
        } else if self.state.followed.remove(&worker).is_some() {
            // Of another release: it found out when it saw the journal.
            self.state.standbys.send_modify(|(chosen, _)| chosen.retain(|one| *one != worker));
        }
        Ok(())
    }

    /// How many bytes the slowest standby that follows is behind.
    fn lag(&self) -> u64 {
        let durable = self.journal.as_ref().map_or(0, Journal::durable);
        let least = self.state.followed.values().min().copied();
        least.map_or(0, |least| durable.saturating_sub(least))
    }

    /// Slows down for a standby that lags; one that does not catch up in time is no standby any more.
    pub(super) async fn wait_for_standbys(&mut self) -> Result<(), Error> {
        let patience = self.world.clock.now() + self.spec.silence;
        while self.lag() > LAG {
            match self.world.until(patience, self.inbox.recv()).await {
                Ok(Some(news)) => self.keep(news)?,
                Ok(None) => return Ok(()),
                Err(_) => {
                    let slow = self.state.followed.iter().min_by_key(|(_, length)| **length);
                    let Some(slow) = slow.map(|(worker, _)| *worker) else { return Ok(()) };
                    tracing::warn!(worker = self.machine.place(slow), "a standby is too slow");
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

    use world::World;

    use super::{LAG, News};
    use crate::{
        coordinator::{
            job::{Cluster, Watch, driver::Job},
            journal::{Begin, Entry, Journal},
            machine::Machine,
            scheduler::{Event, WorkerNo},
        },
        data::files::Files,
        error::Error,
        local::LocalFiles,
        proto::{Followed, PingReply},
        protocol::{election::Term, peers::Peers, spec::JobSpec},
    };

    const STANDBY: WorkerNo = WorkerNo(0);

    /// A job with a journal in `dir`; a standby may be silent for `silence`.
    async fn job(dir: &tempfile::TempDir, silence: Duration) -> Job {
        let world = World::real();
        let files: Arc<dyn Files> = Arc::new(LocalFiles::new(&world));
        let peers = Peers::new(&world, None);
        let cluster = Cluster { files: files.clone(), peers, ballots: None };
        let output = dir.path().display().to_string();
        let spec = JobSpec { output: output.clone(), silence, ..JobSpec::default() };
        let begin = Begin::new(1, spec.encode(), Vec::new(), vec!["standby".to_owned()]);
        let machine = Machine::new(&spec, &begin.splits, &begin.workers);
        let mut job = Job::new(&world, &cluster, (spec, begin), machine, Term(1));
        let first = job.first_entry();
        job.journal = Some(Journal::create(&files, &output, job.term, &first).await.unwrap());
        job
    }

    /// The standby has followed the journal to its begin, and the coordinator has written more than it may lag.
    async fn run_ahead(job: &mut Job) -> u64 {
        job.state.followed.insert(STANDBY, 0);
        let journal = job.journal.as_mut().unwrap();
        let entry = Entry::Told { at: 0, event: Event::Tick, counters: None, digest: 0 };
        while journal.waiting() as u64 <= LAG {
            journal.append(&entry).unwrap();
        }
        journal.commit().await.unwrap();
        journal.durable()
    }

    async fn say(job: &Job, length: u64, diverged: &str) {
        let followed = Followed { term: 1, length, diverged: diverged.to_owned() };
        let reply = PingReply { term: 1, followed: Some(followed), ..PingReply::default() };
        job.news().send(News::Pinged(STANDBY, reply)).await.unwrap();
    }

    #[tokio::test]
    async fn a_standby_that_lags_holds_its_coordinator_up_until_it_has_caught_up() {
        let dir = tempfile::tempdir().unwrap();
        let mut job = job(&dir, Duration::from_secs(60)).await;
        let durable = run_ahead(&mut job).await;
        let (world, soon) = (job.world.clone(), Duration::from_millis(50));
        say(&job, durable - LAG - 1, "").await;
        let waits = world.until(world.clock.now() + soon, job.wait_for_standbys()).await;
        assert!(waits.is_err(), "it went on");
        say(&job, durable - LAG, "").await;
        job.wait_for_standbys().await.unwrap();
        assert_eq!(job.state.followed.get(&STANDBY), Some(&(durable - LAG)));
        // What else was said meanwhile is not lost.
        assert_eq!(job.state.backlog.len(), 2);
    }

    #[tokio::test]
    async fn a_standby_that_does_not_catch_up_in_time_is_none_any_more() {
        let dir = tempfile::tempdir().unwrap();
        let mut job = job(&dir, Duration::from_millis(50)).await;
        run_ahead(&mut job).await;
        job.wait_for_standbys().await.unwrap();
        assert!(job.state.followed.is_empty());
    }

    #[tokio::test]
    async fn a_standby_that_finds_itself_in_another_state_stops_the_job() {
        let dir = tempfile::tempdir().unwrap();
        let mut job = job(&dir, Duration::from_secs(60)).await;
        say(&job, 0, "another digest").await;
        let error = job.drive(&Watch::default(), Vec::new()).await.unwrap_err();
        assert!(matches!(&error, Error::Standby { place, .. } if place == "standby"), "{error}");
    }
}
