//! Whether a job whose coordinator was lost goes on, and the end of one that cannot: its output goes, and the history says why.
//! How it goes on is not known here.
//!
//! What was killed, or had ended, is not begun again. Every coordinator that comes here leaves a journal, an empty one at
//! first: so a job that ends whoever leads it is known by them.

use std::time::Duration;

use world::{Time, World};

use super::replay::Replica;
use crate::{
    coordinator::{
        job::{self, Cluster},
        journal::{self, Begin},
        output,
    },
    error::Error,
    protocol::{
        election::Term,
        history::{self, History},
        peers::WorkerAddress,
        progress::{JobStatus, Phase, Progress},
        spec::JobSpec,
    },
};

/// So many coordinators may be lost before another task is done.
const LOST: usize = 10;
/// Workers of the release that has begun a job have so long to go on with it.
const STRANGERS: Duration = Duration::from_secs(600);

/// A job whose coordinator was lost, before whoever leads it now.
pub(super) struct Case<'a> {
    pub(super) world: &'a World,
    pub(super) cluster: &'a Cluster,
    pub(super) job: u64,
    pub(super) output: &'a str,
    pub(super) term: Term,
    /// Since when it is known to have nobody, if it was found so.
    pub(super) found: Option<Time>,
}

/// What is to become of it.
#[derive(Debug)]
pub(super) enum Verdict {
    GoesOn,
    /// It has ended, and nothing of it is left.
    Over,
    /// Workers of another release can go on with it.
    Others,
    /// It cannot go on.
    Fails(Error),
}

impl Case<'_> {
    /// Has the replica read all that is journalled, and judges by it.
    ///
    /// # Errors
    /// If that cannot be told yet.
    pub(super) async fn judge(&self, replica: &mut Replica) -> Result<Verdict, Error> {
        let (files, output, job) = (self.cluster.files.as_ref(), self.output, self.job);
        let looked = |error| Error::files(format!("looking at {output}"), error);
        let ended = History::new(self.world, &self.cluster.files).find(job).await;
        let ended = ended.map_err(|error| Error::files("reading the jobs that are over", error))?;
        if ended.as_ref().is_some_and(|view| view.progress.phase == Phase::Failed) {
            return self.clear().await;
        }
        let is_ours = output::is_of(files, output, job).await.map_err(looked)?;
        // What is there now came later.
        if ended.is_some() && !is_ours {
            return self.clear().await;
        }
        if is_ours && output::is_condemned(files, output, job).await.map_err(looked)? {
            return Ok(Verdict::Fails(Error::Killed));
        }
        let journals = journal::terms(files, output, self.term).await?.filter(|_| is_ours);
        if let Some(journals) = &journals {
            let silent = journals.iter().rev().take_while(|(_, bytes)| *bytes == 0).count();
            if silent >= LOST {
                return Ok(Verdict::Fails(Error::Lost(silent)));
            }
            journal::claim(files, output, self.term).await?;
        }
        match replica.catch_up(self.term).await {
            Ok(Some(())) => {
                let since = |(term, _): &&(Term, u64)| *term > replica.advanced();
                let lost = journals.iter().flatten().filter(since).count();
                Ok(if lost < LOST { Verdict::GoesOn } else { Verdict::Fails(Error::Lost(lost)) })
            }
            Ok(None) if is_ours && !output::is_whole(files, output).await.map_err(looked)? => {
                let reason = "nothing of it can be read".to_owned();
                Ok(Verdict::Fails(Error::Journal(reason)))
            }
            Ok(None) if !is_ours && files.stat(output).await.map_err(looked)?.is_some() => {
                Ok(Verdict::Fails(self.taken()))
            }
            Ok(None) => self.clear().await,
            Err(Error::NoJob(_)) => Ok(Verdict::Fails(self.taken())),
            Err(error @ (Error::Diverged { .. } | Error::Journal(_))) => Ok(Verdict::Fails(error)),
            Err(error @ Error::Release(_)) => {
                let now = self.world.clock.now();
                if self.found.is_some_and(|found| now.since(found) >= STRANGERS) {
                    return Ok(Verdict::Fails(error));
                }
                tracing::warn!(%error, job, output, "this worker cannot lead the job");
                // It was not lost.
                journal::unclaim(files, output, self.term).await?;
                Ok(Verdict::Others)
            }
            Err(error) => Err(error),
        }
    }

    fn taken(&self) -> Error {
        let reason = "something else is there now, and stays as it is".to_owned();
        Error::OutputGone { output: self.output.to_owned(), reason }
    }

    /// Removes what is left of a job that is over.
    async fn clear(&self) -> Result<Verdict, Error> {
        tracing::debug!(job = self.job, "the job is over: nothing to lead");
        output::discard(self.cluster.files.as_ref(), self.output, self.job).await?;
        Ok(Verdict::Over)
    }

    /// Ends the job as one that has failed. The history is told first: whoever comes after a loss in between finds it there.
    pub(super) async fn fail(&self, replica: &Replica, error: &Error) -> Result<(), Error> {
        let mut view = JobStatus {
            id: format!("{:016x}", self.job),
            output: self.output.to_owned(),
            reason: error.to_string(),
            progress: Progress { phase: Phase::Failed, ..Progress::default() },
            ..JobStatus::default()
        };
        let mut workers = Vec::new();
        if let Some((Begin { spec, splits, workers: places, .. }, machine)) = replica.known() {
            let spec = JobSpec::decode(spec)?;
            let (maps, reduces) = machine.scheduler.counts();
            view.progress.maps = (maps, splits.len() as u32);
            view.progress.reduces = (reduces, spec.reduces);
            view.name = spec.name;
            view.counters = machine.counters();
            view.failures = machine.failures().cloned().collect();
            view.lost = machine.lost().cloned().collect();
            workers.extend(places.iter().cloned().map(WorkerAddress));
        }
        let history = History::new(self.world, &self.cluster.files);
        if let Err(error) = history.keep(self.job, history::account(&view)).await {
            tracing::warn!(%error, "the job will not be in the history");
        }
        output::discard(self.cluster.files.as_ref(), self.output, self.job).await?;
        job::dismiss(self.world, self.cluster, &workers, (self.job, self.term)).await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, time::Duration};

    use futures_util::future::{BoxFuture, FutureExt as _, pending};
    use world::{Clock, Time, Wall, World};

    use super::{Case, LOST, STRANGERS, Verdict};
    use crate::{
        coordinator::{
            failover::replay::Replica,
            job::Cluster,
            journal::{self, Begin, Entry, Journal},
        },
        data::files::Files,
        error::Error,
        local::LocalFiles,
        protocol::{election::Term, peers::Peers, spec::JobSpec},
    };

    const JOB: u64 = 7;

    /// A clock that stands still.
    struct Still(Time);

    impl Clock for Still {
        fn now(&self) -> Time {
            self.0
        }

        fn wall(&self) -> Wall {
            Wall::default()
        }

        fn sleep_until(&self, _: Time) -> BoxFuture<'static, ()> {
            pending().boxed()
        }
    }

    struct Fixture {
        world: World,
        cluster: Cluster,
        output: String,
        _dir: tempfile::TempDir,
    }

    impl Fixture {
        /// The output of a job that one coordinator has begun, of this release or another.
        async fn begun(version: Option<u32>) -> Self {
            let (world, dir) = (World::real(), tempfile::tempdir().unwrap());
            let output = dir.path().join("out").display().to_string();
            let files: Arc<dyn Files> = Arc::new(LocalFiles::new(&world));
            files.make_directories(&format!("{output}/_temporary/{JOB:016x}")).await.unwrap();
            let begin = Begin::new(JOB, JobSpec::default().encode(), Vec::new(), Vec::new());
            let version = version.unwrap_or(begin.version);
            let first = Entry::Begin(Box::new(Begin { version, ..begin }));
            Journal::create(&files, &output, Term(1), &first).await.unwrap();
            let cluster = Cluster { files, peers: Peers::new(&world, None), ballots: None };
            Self { world, cluster, output, _dir: dir }
        }

        async fn judge(&self, term: u64, found: Option<Time>) -> Verdict {
            let case = Case {
                world: &self.world,
                cluster: &self.cluster,
                job: JOB,
                output: &self.output,
                term: Term(term),
                found,
            };
            let mut replica = Replica::new(&self.cluster.files, JOB, &self.output);
            case.judge(&mut replica).await.unwrap()
        }
    }

    #[tokio::test]
    async fn a_job_that_ends_each_of_its_coordinators_before_they_have_read_its_journal_fails() {
        let place = Fixture::begun(None).await;
        let mut term = 2;
        while matches!(place.judge(term, None).await, Verdict::GoesOn) {
            term += 3;
            assert!(term < 100, "it goes on for ever");
        }
        // It is not read any more.
        let (files, first) = (&place.cluster.files, journal::path(&place.output, Term(1)));
        let ino = files.create(&first).await.unwrap();
        files.write(ino, 0, "damaged".into()).await.unwrap();
        files.finish(ino).await.unwrap();
        let last = place.judge(term + 1, None).await;
        assert!(matches!(last, Verdict::Fails(Error::Lost(LOST))), "{last:?}");
    }

    #[tokio::test]
    async fn a_job_that_ends_each_of_its_coordinators_before_a_task_is_done_fails() {
        let place = Fixture::begun(None).await;
        let (files, output) = (&place.cluster.files, &place.output);
        let tail = files.stat(&journal::path(output, Term(1))).await.unwrap().unwrap();
        let (mut after, mut length) = (Term(1), tail.size);
        let mut term = 2;
        while matches!(place.judge(term, None).await, Verdict::GoesOn) {
            let first = Entry::Continued { after, length };
            let journal = Journal::create(files, output, Term(term), &first).await.unwrap();
            (after, length) = (Term(term), journal.durable());
            term += 1;
            assert!(term < 100, "it goes on for ever");
        }
        assert_eq!(term, LOST as u64 + 1);
    }

    #[tokio::test]
    async fn a_job_of_another_release_is_left_to_its_workers_for_a_while() {
        let place = Fixture::begun(Some(99)).await;
        let now = Time::ZERO + STRANGERS * 2;
        let clock = Arc::new(Still(now));
        let place = Fixture { world: World { clock, ..place.world.clone() }, ..place };
        for term in 2..30 {
            let found = Some(now - STRANGERS + Duration::from_secs(1));
            let verdict = place.judge(term, found).await;
            assert!(matches!(verdict, Verdict::Others), "{verdict:?}");
        }
        let verdict = place.judge(30, Some(now - STRANGERS)).await;
        assert!(matches!(verdict, Verdict::Fails(Error::Release(_))), "{verdict:?}");
    }
}
