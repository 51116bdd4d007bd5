//! Decides whether a job can continue after its coordinator died. A job that cannot is failed: the
//! history records the reason, and the output is removed.
//!
//! Killed and finished jobs are never restarted. Every new coordinator first creates an empty
//! journal, so the number of journals reveals a job that keeps crashing its coordinators.

use std::{sync::Arc, time::Duration};

use world::{Time, World};

use super::replay::Replica;
use crate::{
    coordinator::{
        job,
        journal::{self, Begin},
        output,
    },
    data::files::Files,
    error::Error,
    protocol::{
        cluster::Cluster,
        election::Term,
        history::{self, History},
        markers,
        peers::WorkerAddress,
        progress::{JobStatus, Phase, Progress},
        spec::JobSpec,
        submitter::Submitter,
    },
};

/// A job fails after this many coordinators die without finishing a task.
const MAX_LOST_COORDINATORS: usize = 10;
/// How long an orphan from another release waits for a worker of that release.
const OTHER_RELEASE_TIMEOUT: Duration = Duration::from_secs(600);

/// A newly elected coordinator's view of the job that it is taking over.
pub(super) struct Takeover<'a> {
    pub(super) world: &'a World,
    pub(super) cluster: &'a Cluster,
    /// The file system for the job's output directory. On a secured worker, it has the permissions
    /// of the submitter.
    pub(super) files: &'a Arc<dyn Files>,
    /// The record that the journal must match, on a secured worker.
    pub(super) submitter: Option<&'a Submitter>,
    pub(super) job: u64,
    pub(super) output: &'a str,
    pub(super) term: Term,
    /// When the job was first seen as an orphan, if it was adopted.
    pub(super) found: Option<Time>,
}

/// What the new coordinator should do with the job.
#[derive(Debug)]
pub(super) enum Decision {
    /// Continue from the journal.
    Resume,
    /// The job is over and has been cleaned up.
    Over,
    /// Leave the job to workers of another release.
    OtherRelease,
    /// Fail the job with this error.
    Fail(Error),
    /// Fail the job with this error, but leave its files, which this worker may not change.
    Abandon(Error),
}

impl Takeover<'_> {
    /// Replays all journals into `replica` and decides what to do with the job.
    ///
    /// # Errors
    /// If the job's state cannot be read yet.
    pub(super) async fn decide(&self, replica: &mut Replica) -> Result<Decision, Error> {
        let (files, output, job) = (self.files.as_ref(), self.output, self.job);
        let check_failed = |error| Error::files(format!("checking {output}"), error);
        let ended = History::new(self.world, &self.cluster.files).find(job).await;
        let ended = ended.map_err(|error| Error::files("reading the job history", error))?;
        if ended.as_ref().is_some_and(|view| view.progress.phase == Phase::Failed) {
            return self.clean_up(replica).await;
        }
        let is_framework_error =
            markers::is_owned_by(files, output, job).await.map_err(check_failed)?;
        // Anything now at the output path belongs to someone else.
        if ended.is_some() && !is_framework_error {
            return self.clean_up(replica).await;
        }
        if is_framework_error
            && markers::has_kill_marker(files, output, job).await.map_err(check_failed)?
        {
            return Ok(Decision::Fail(Error::Killed));
        }
        let journals =
            journal::terms(files, output, self.term).await?.filter(|_| is_framework_error);
        if let Some(journals) = &journals {
            let empty_journals = journals.iter().rev().take_while(|(_, bytes)| *bytes == 0).count();
            if empty_journals >= MAX_LOST_COORDINATORS {
                return Ok(Decision::Fail(Error::Lost(empty_journals)));
            }
            journal::claim(files, output, self.term).await?;
        }
        match replica.catch_up(self.term).await {
            Ok(Some(())) if !self.is_as_submitted(replica) => {
                let reason = "the job in it differs from the job that was submitted".to_owned();
                Ok(Decision::Fail(Error::Journal(reason)))
            }
            Ok(Some(())) => {
                let since = |(term, _): &&(Term, u64)| *term > replica.last_progress_term();
                let lost = journals.iter().flatten().filter(since).count();
                Ok(if lost < MAX_LOST_COORDINATORS {
                    Decision::Resume
                } else {
                    Decision::Fail(Error::Lost(lost))
                })
            }
            Ok(None)
                if is_framework_error
                    && !output::is_complete(files, output).await.map_err(check_failed)? =>
            {
                let reason = "no entry is readable".to_owned();
                Ok(Decision::Fail(Error::Journal(reason)))
            }
            Ok(None)
                if !is_framework_error
                    && files.stat(output).await.map_err(check_failed)?.is_some() =>
            {
                Ok(Decision::Fail(self.output_replaced()))
            }
            Ok(None) => self.clean_up(replica).await,
            Err(Error::NoJob(_)) => Ok(Decision::Fail(self.output_replaced())),
            Err(error @ (Error::Diverged { .. } | Error::Journal(_))) => Ok(Decision::Fail(error)),
            Err(error @ Error::Release(_)) => {
                let now = self.world.clock.now();
                if self.found.is_some_and(|found| now.since(found) >= OTHER_RELEASE_TIMEOUT) {
                    return Ok(Decision::Fail(error));
                }
                tracing::warn!(%error, job, output, "this worker cannot coordinate the job");
                // This coordinator did not crash, so it must not count as lost.
                journal::unclaim(files, output, self.term).await?;
                Ok(Decision::OtherRelease)
            }
            Err(error) => Err(error),
        }
    }

    fn is_as_submitted(&self, replica: &Replica) -> bool {
        let (Some(recorded), Some((begin, _))) = (self.submitter, replica.state()) else {
            return true;
        };
        JobSpec::decode(&begin.spec)
            .is_ok_and(|spec| Submitter::new(&spec.user, &begin.spec, &begin.splits) == *recorded)
    }

    fn output_replaced(&self) -> Error {
        let reason = "the path is now used by something else, which was left unchanged".to_owned();
        Error::OutputGone { output: self.output.to_owned(), reason }
    }

    /// Removes the remains of a finished job.
    async fn clean_up(&self, replica: &Replica) -> Result<Decision, Error> {
        tracing::debug!(job = self.job, "job is already over; cleaning up");
        // This comes first, because the files may wait for the lease of a stalled worker.
        let workers = replica.state().into_iter().flat_map(|(_, machine)| machine.workers());
        let workers: Vec<_> = workers.cloned().map(WorkerAddress).collect();
        job::notify_workers_of_end(self.world, self.cluster, &workers, (self.job, self.term)).await;
        output::discard(self.files.as_ref(), self.output, self.job).await?;
        Ok(Decision::Over)
    }

    /// Fails the job. The history is written first, so that a successor sees the result if this
    /// coordinator dies during the cleanup.
    pub(super) async fn fail(&self, replica: &Replica, error: &Error) -> Result<(), Error> {
        let workers = self.save_failure(replica, error).await?;
        output::discard(self.files.as_ref(), self.output, self.job).await?;
        job::notify_workers_of_end(self.world, self.cluster, &workers, (self.job, self.term)).await;
        Ok(())
    }

    /// Fails the job without touching its files, unless the history already has a result.
    pub(super) async fn abandon(&self, replica: &Replica, error: &Error) -> Result<(), Error> {
        let ended = History::new(self.world, &self.cluster.files).find(self.job).await;
        if ended.map_err(|error| Error::files("reading the job history", error))?.is_none() {
            self.save_failure(replica, error).await?;
        }
        Ok(())
    }

    /// Saves the failure to the history, and returns the job's workers.
    async fn save_failure(
        &self,
        replica: &Replica,
        error: &Error,
    ) -> Result<Vec<WorkerAddress>, Error> {
        let mut view = JobStatus {
            id: format!("{:016x}", self.job),
            output: self.output.to_owned(),
            reason: error.to_string(),
            progress: Progress { phase: Phase::Failed, ..Progress::default() },
            ..JobStatus::default()
        };
        let (mut workers, mut uid) = (Vec::new(), None);
        if let Some((Begin { spec, splits, .. }, machine)) = replica.state() {
            let spec = JobSpec::decode(spec)?;
            let (maps, reduces) = machine.scheduler.counts();
            view.progress.maps = (maps, splits.len() as u32);
            view.progress.reduces = (reduces, spec.reduces);
            (view.name, uid) = (spec.name, Some(spec.user.uid));
            view.counters = machine.counters();
            view.failures = machine.failures().cloned().collect();
            view.lost = machine.lost().cloned().collect();
            workers.extend(machine.workers().iter().cloned().map(WorkerAddress));
        }
        let history = History::new(self.world, &self.cluster.files);
        if let Err(error) = history.save_status(self.job, history::encode_status(&view, uid)).await
        {
            tracing::warn!(%error, "cannot save the job to the history");
        }
        Ok(workers)
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, time::Duration};

    use world::{Time, World, testing::FakeClock};

    use super::{Decision, MAX_LOST_COORDINATORS, OTHER_RELEASE_TIMEOUT, Submitter, Takeover};
    use crate::{
        coordinator::{
            failover::replay::Replica,
            journal::{self, Begin, Entry, Journal},
        },
        data::{
            files::{Files, User, local::LocalFiles},
            input::plan::Split,
        },
        error::Error,
        protocol::{cluster::Cluster, election::Term, peers::Peers, spec::JobSpec},
    };

    const JOB: u64 = 7;

    struct Fixture {
        world: World,
        cluster: Cluster,
        output: String,
        _dir: tempfile::TempDir,
    }

    impl Fixture {
        /// Creates the output and first journal of a job, optionally with another format version.
        async fn started(version: Option<u32>) -> Self {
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

        async fn decide(&self, term: u64, found: Option<Time>) -> Decision {
            self.decide_for(None, term, found).await
        }

        async fn decide_for(
            &self,
            submitter: Option<&Submitter>,
            term: u64,
            found: Option<Time>,
        ) -> Decision {
            let takeover = Takeover {
                world: &self.world,
                cluster: &self.cluster,
                files: &self.cluster.files,
                submitter,
                job: JOB,
                output: &self.output,
                term: Term(term),
                found,
            };
            let mut replica = Replica::new(&self.cluster.files, JOB, &self.output);
            takeover.decide(&mut replica).await.unwrap()
        }
    }

    #[tokio::test]
    async fn repeated_crashes_before_replay_fail_job() {
        let fixture = Fixture::started(None).await;
        let mut term = 2;
        while matches!(fixture.decide(term, None).await, Decision::Resume) {
            term += 3;
            assert!(term < 100, "the job is resumed forever");
        }
        // From here on, the journal is no longer read.
        let (files, first) = (&fixture.cluster.files, journal::path(&fixture.output, Term(1)));
        let ino = files.create(&first).await.unwrap();
        files.write(ino, 0, "damaged".into()).await.unwrap();
        files.finish(ino).await.unwrap();
        let last = fixture.decide(term + 1, None).await;
        assert!(matches!(last, Decision::Fail(Error::Lost(MAX_LOST_COORDINATORS))), "{last:?}");
    }

    #[tokio::test]
    async fn journal_must_match_the_submitter_record() {
        let fixture = Fixture::started(None).await;
        let (root, spec) = (User::default(), JobSpec::default().encode());
        let other_spec = JobSpec { reduces: 9, ..JobSpec::default() }.encode();
        for (term, record) in [
            (2, Submitter::new(&User { uid: 7, ..User::default() }, &spec, &[])),
            (3, Submitter::new(&User { groups: vec![7], ..User::default() }, &spec, &[])),
            (4, Submitter::new(&root, &other_spec, &[])),
            (5, Submitter::new(&root, &spec, &[Split::default()])),
        ] {
            let decision = fixture.decide_for(Some(&record), term, None).await;
            assert!(matches!(decision, Decision::Fail(Error::Journal(_))), "{term}: {decision:?}");
        }
        let record = Submitter::new(&root, &spec, &[]);
        assert!(matches!(fixture.decide_for(Some(&record), 7, None).await, Decision::Resume));
    }

    #[tokio::test]
    async fn crashes_without_progress_fail_job() {
        let fixture = Fixture::started(None).await;
        let (files, output) = (&fixture.cluster.files, &fixture.output);
        let tail = files.stat(&journal::path(output, Term(1))).await.unwrap().unwrap();
        let (mut after, mut length) = (Term(1), tail.size);
        let mut term = 2;
        while matches!(fixture.decide(term, None).await, Decision::Resume) {
            let first = Entry::Continued { after, length };
            let journal = Journal::create(files, output, Term(term), &first).await.unwrap();
            (after, length) = (Term(term), journal.durable());
            term += 1;
            assert!(term < 100, "the job is resumed forever");
        }
        assert_eq!(term, MAX_LOST_COORDINATORS as u64 + 1);
    }

    #[tokio::test]
    async fn other_release_gets_a_grace_period() {
        let fixture = Fixture::started(Some(99)).await;
        let now = Time::ZERO + OTHER_RELEASE_TIMEOUT * 2;
        let clock = FakeClock::manual(now);
        let fixture = Fixture { world: World { clock, ..fixture.world.clone() }, ..fixture };
        for term in 2..30 {
            let found = Some(now - OTHER_RELEASE_TIMEOUT + Duration::from_secs(1));
            let decision = fixture.decide(term, found).await;
            assert!(matches!(decision, Decision::OtherRelease), "{decision:?}");
        }
        let decision = fixture.decide(30, Some(now - OTHER_RELEASE_TIMEOUT)).await;
        assert!(matches!(decision, Decision::Fail(Error::Release(_))), "{decision:?}");
    }
}
