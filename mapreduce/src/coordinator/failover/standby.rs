//! The standby coordinators on a worker. Each has a candidacy and a replica that follows the job's
//! journal. When the coordinator dies, the elected standby replays the rest and takes over.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::sync::watch;
use world::{Task, Time, World, background};

use super::{
    orphans,
    replay::{PushedEntries, Replica},
    takeover::{Decision, Takeover},
};
use crate::{
    coordinator::job,
    data::files::{Files, User, user},
    error::Error,
    proto::{self, Followed},
    protocol::{
        cluster::Cluster,
        election::{Candidacy, Election, Term},
        submitter::Submitter,
    },
    worker::StandbyHost,
};

/// Timeout of one wait for leadership.
const LEAD_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay before retrying a failed step.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Number of attempts to take over a job before this worker gives up.
const MAX_TAKEOVER_ATTEMPTS: u32 = 120;

/// The ID of `nobody`, as whom a secured worker reads the journal of an unknown submitter.
const UNKNOWN_USER: u32 = 65_534;

/// The handle of a running standby.
struct StandbyHandle {
    /// The journal term and length to replay to. Term `u64::MAX` stops the standby.
    target: watch::Sender<(Term, u64)>,
    pushed: Arc<Mutex<Option<PushedEntries>>>,
    followed: Arc<Mutex<Followed>>,
    task: Task,
}

/// The standbys of one worker.
pub(crate) struct Standbys {
    world: World,
    cluster: Cluster,
    name: String,
    /// Whether a journal must match the record of its submitter.
    is_secured: bool,
    jobs: Mutex<BTreeMap<u64, StandbyHandle>>,
}

impl Drop for Standbys {
    fn drop(&mut self) {
        self.jobs.lock().values().for_each(|handle| handle.task.abort());
    }
}

impl Standbys {
    pub(crate) fn new(world: &World, cluster: &Cluster, name: &str, is_secured: bool) -> Arc<Self> {
        let standbys = Arc::new(Self {
            world: world.clone(),
            cluster: cluster.clone(),
            name: name.to_owned(),
            is_secured,
            jobs: Mutex::default(),
        });
        if let Some(election) = &cluster.ballots {
            let weak = Arc::downgrade(&standbys);
            let watch =
                orphans::watch(world.clone(), weak, election.clone(), is_secured, Self::adopt);
            // The task exits once the standbys are dropped.
            background::spawn(world, "orphaned jobs", watch);
        }
        standbys
    }

    /// Starts a standby for a job that has been an orphan since `found`. The standby takes over
    /// unless another candidate is elected.
    fn adopt(self: &Arc<Self>, job: u64, output: &str, found: Time) {
        let mut jobs = self.jobs.lock();
        jobs.entry(job).or_insert_with(|| {
            self.spawn_standby((job, Term::default()), output, Some(found), None)
        });
    }

    fn spawn_standby(
        self: &Arc<Self>,
        (job, term): (u64, Term),
        output: &str,
        found: Option<Time>,
        submitter: Option<Submitter>,
    ) -> StandbyHandle {
        let (sender, receiver) = watch::channel((term, 0));
        let followed = Arc::<Mutex<Followed>>::default();
        let pushed = Arc::<Mutex<Option<PushedEntries>>>::default();
        let standby = Standby {
            standbys: Arc::downgrade(self),
            world: self.world.clone(),
            cluster: self.cluster.clone(),
            files: user::for_root(&self.cluster.files),
            is_secured: self.is_secured,
            submitter: submitter.filter(|_| self.is_secured),
            name: self.name.clone(),
            job,
            output: output.to_owned(),
            found,
            target: receiver,
            pushed: pushed.clone(),
            followed: followed.clone(),
        };
        let task = self.world.spawn("job-standby", standby.run());
        StandbyHandle { target: sender, pushed, followed, task }
    }
}

impl StandbyHost for Standbys {
    fn follow(
        self: Arc<Self>,
        job: u64,
        term: Term,
        target: &proto::Standby,
        submitter: Option<Submitter>,
    ) -> Followed {
        let mut jobs = self.jobs.lock();
        let handle = jobs
            .entry(job)
            .or_insert_with(|| self.spawn_standby((job, term), &target.output, None, submitter));
        if !target.entries.is_empty() {
            let (from, entries) = (target.from, target.entries.clone());
            *handle.pushed.lock() = Some(PushedEntries { term, from, entries });
        }
        handle.target.send_if_modified(|known| {
            let next = (term, target.length).max(*known);
            std::mem::replace(known, next) != next
        });
        handle.followed.lock().clone()
    }

    fn leave(&self, job: u64) {
        // The standby's task resigns the candidacy.
        if let Some(handle) = self.jobs.lock().get(&job) {
            handle.target.send_replace((Term(u64::MAX), 0));
        }
    }
}

/// The task that follows one job.
struct Standby {
    standbys: Weak<Standbys>,
    world: World,
    cluster: Cluster,
    /// The file system for the job's output directory.
    files: Arc<dyn Files>,
    is_secured: bool,
    /// On a secured worker: the coordinator's claim, and after `load_submitter` the record.
    submitter: Option<Submitter>,
    name: String,
    job: u64,
    output: String,
    /// When the job was first seen as an orphan, if the standby adopted it.
    found: Option<Time>,
    target: watch::Receiver<(Term, u64)>,
    pushed: Arc<Mutex<Option<PushedEntries>>>,
    followed: Arc<Mutex<Followed>>,
}

/// Why a standby stopped following.
enum WaitOutcome {
    /// The standby was elected.
    Elected,
    /// The standby is no longer needed.
    Over,
}

impl Standby {
    async fn run(mut self) {
        if let Some(election) = self.cluster.ballots.clone() {
            let candidacy = loop {
                match election.stand(self.job, &self.name, &self.output).await {
                    Ok(candidacy) => break candidacy,
                    Err(error) => {
                        tracing::warn!(%error, "job standby cannot join the election; retrying");
                    }
                }
                if self.is_over() {
                    return self.unregister();
                }
                self.world.clock.sleep(RETRY_INTERVAL).await;
            };
            self.load_submitter(election.as_ref()).await;
            self.follow_then_lead(candidacy).await;
        }
        self.unregister();
    }

    /// On a secured worker, records or reads the job's submitter, and limits `files` to that user.
    async fn load_submitter(&mut self, election: &dyn Election) {
        if !self.is_secured {
            return;
        }
        let claim = self.submitter.take().map(|claim| claim.encode());
        while !self.is_over() {
            match election.submitter(self.job, claim.clone()).await {
                Ok(record) => {
                    self.submitter = record.and_then(|record| Submitter::decode(&record));
                    break;
                }
                Err(error) => {
                    tracing::warn!(%error, "job standby cannot read who submitted the job; retrying");
                }
            }
            self.world.clock.sleep(RETRY_INTERVAL).await;
        }
        let unknown = User { uid: UNKNOWN_USER, gid: UNKNOWN_USER, ..User::default() };
        let user = self.submitter.as_ref().map_or(&unknown, |submitter| &submitter.user);
        self.files = user::for_user(&self.cluster.files, user);
    }

    fn is_over(&self) -> bool {
        self.target.borrow().0 == Term(u64::MAX)
    }

    fn unregister(&self) {
        if let Some(standbys) = self.standbys.upgrade() {
            standbys.jobs.lock().remove(&self.job);
        }
    }

    async fn follow_then_lead(&mut self, candidacy: Box<dyn Candidacy>) {
        let mut replica = Replica::new(&self.files, self.job, &self.output);
        self.follow(&mut replica).await;
        match self.wait(candidacy.as_ref(), &mut replica).await {
            WaitOutcome::Over => candidacy.resign().await,
            WaitOutcome::Elected => self.lead(candidacy, replica).await,
        }
    }

    /// Follows the journal until the standby is elected or stopped.
    async fn wait(&mut self, candidacy: &dyn Candidacy, replica: &mut Replica) -> WaitOutcome {
        let world = self.world.clone();
        let mut leading = Box::pin(candidacy.lead(LEAD_TIMEOUT));
        loop {
            let elected = tokio::select! {
                biased;
                elected = &mut leading => Some(elected),
                changed = self.target.changed() => match changed {
                    Ok(()) => None,
                    Err(_) => return WaitOutcome::Over,
                },
            };
            if self.is_over() {
                return WaitOutcome::Over;
            }
            match elected {
                Some(Ok(true)) => return WaitOutcome::Elected,
                Some(Ok(false)) => leading = Box::pin(candidacy.lead(LEAD_TIMEOUT)),
                Some(Err(error)) => {
                    tracing::warn!(%error, "job standby cannot read the election state; retrying");
                    world.clock.sleep(RETRY_INTERVAL).await;
                    leading = Box::pin(candidacy.lead(LEAD_TIMEOUT));
                }
                None => self.follow(replica).await,
            }
        }
    }

    async fn follow(&mut self, replica: &mut Replica) {
        let (term, length) = *self.target.borrow_and_update();
        let pushed = self.pushed.lock().take();
        pushed.into_iter().for_each(|pushed| replica.push_entries(pushed));
        // Until the journal exists, being a candidate is enough.
        let (at, done) = match length {
            0 => ((term, 0), Ok(())),
            _ => {
                let done = replica.follow(term, length).await;
                (replica.position(), done)
            }
        };
        let mut followed = self.followed.lock();
        (followed.term, followed.length) = (at.0.0, at.1);
        match done {
            Ok(()) => {}
            // The coordinator stops the job when it receives this error.
            Err(error @ (Error::Diverged { .. } | Error::Journal(_))) => {
                followed.diverged = error.to_string();
            }
            // Reporting no position makes the coordinator choose another standby.
            Err(error @ Error::Release(_)) => {
                tracing::warn!(%error, job = self.job, "this worker cannot be a standby for the job");
                *followed = Followed::default();
            }
            Err(error) => tracing::warn!(%error, "job standby cannot replay the journal"),
        }
    }

    /// Takes over from the dead coordinator, or fails the job if it cannot continue.
    async fn lead(&self, candidacy: Box<dyn Candidacy>, mut replica: Replica) {
        let (job, output) = (self.job, self.output.as_str());
        let takeover = Takeover {
            world: &self.world,
            cluster: &self.cluster,
            files: &self.files,
            submitter: self.submitter.as_ref(),
            job,
            output,
            term: candidacy.term(),
            found: self.found,
        };
        match self.decide(&takeover, &mut replica).await {
            Some(Decision::Resume) => self.resume(takeover.term, replica).await,
            Some(Decision::Fail(error)) => {
                tracing::error!(%error, job, output, "job cannot be resumed; failing it");
                if let Err(error) = takeover.fail(&replica, &error).await {
                    tracing::warn!(%error, job, "cannot clean up the failed job");
                }
            }
            Some(Decision::Abandon(error)) => {
                tracing::error!(%error, job, output, "job cannot be resumed; leaving its files");
                if takeover.abandon(&replica, &error).await.is_ok() {
                    return candidacy.resign().await;
                }
            }
            Some(Decision::Over | Decision::OtherRelease) | None => {}
        }
        job::step_down(&self.cluster, candidacy, (output, job)).await;
    }

    /// Decides what to do with the job, with retries. Returns `None` if all retries fail.
    async fn decide(&self, takeover: &Takeover<'_>, replica: &mut Replica) -> Option<Decision> {
        let abandon = |reason: String| {
            let message = format!("{reason}; remove {} and submit the job again", self.output);
            Some(Decision::Abandon(Error::Job(message)))
        };
        if self.is_secured && self.submitter.is_none() {
            return abandon(
                "the coordinator died before a worker had verified the submitter".into(),
            );
        }
        for _ in 0..MAX_TAKEOVER_ATTEMPTS {
            match takeover.decide(replica).await {
                Ok(decision) => return Some(decision),
                Err(
                    error @ Error::Files {
                        error: fs::Error::NotPermitted | fs::Error::Denied, ..
                    },
                ) if self.is_secured => {
                    return abandon(format!(
                        "the submitter has lost access to the output: {error}"
                    ));
                }
                // The dead coordinator's files stay locked until its session has been recovered.
                Err(error) => {
                    tracing::warn!(%error, job = self.job, "cannot read the job journal yet; retrying");
                }
            }
            self.world.clock.sleep(RETRY_INTERVAL).await;
            *replica = Replica::new(&self.files, self.job, &self.output);
        }
        tracing::error!(job = self.job, "giving up on taking over the job");
        None
    }

    async fn resume(&self, term: Term, replica: Replica) {
        let job = self.job;
        tracing::warn!(job, term = term.0, "job coordinator was lost; this worker is taking over");
        let Some(machine) = replica.into_parts() else { return };
        match job::resume(&self.world, &self.cluster, term, machine).await {
            Ok(summary) => tracing::warn!(job, elapsed = ?summary.elapsed, "resumed job finished"),
            Err(error) => tracing::error!(%error, job, "resumed job failed"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Weak};

    use world::World;

    use super::{Decision, Replica, Standby, Takeover, Term};
    use crate::{
        coordinator::journal::{Begin, Entry, Journal, path},
        data::files::{Files, local::LocalFiles},
        protocol::{cluster::Cluster, peers::Peers, spec::JobSpec},
    };

    #[tokio::test]
    async fn other_release_leaves_job_untouched() {
        let (world, dir) = (World::real(), tempfile::tempdir().unwrap());
        let output = dir.path().join("out").display().to_string();
        let files: Arc<dyn Files> = Arc::new(LocalFiles::new(&world));
        let begin = Begin::new(7, JobSpec::default().encode(), Vec::new(), Vec::new());
        let first = Entry::Begin(Box::new(Begin { version: 99, ..begin }));
        Journal::create(&files, &output, Term(1), &first).await.unwrap();
        let peers = Peers::new(&world, None);
        let standby = Standby {
            standbys: Weak::new(),
            cluster: Cluster { files: files.clone(), peers, ballots: None },
            files: files.clone(),
            is_secured: false,
            submitter: None,
            world,
            name: "w".to_owned(),
            job: 7,
            output: output.clone(),
            found: None,
            target: tokio::sync::watch::channel((Term(1), 0)).1,
            pushed: Arc::default(),
            followed: Arc::default(),
        };
        let mut replica = Replica::new(&files, 7, &output);
        let takeover = Takeover {
            world: &standby.world,
            cluster: &standby.cluster,
            files: &files,
            submitter: None,
            job: 7,
            output: &output,
            term: Term(2),
            found: None,
        };
        let decision = standby.decide(&takeover, &mut replica).await;
        assert!(matches!(decision, Some(Decision::OtherRelease)), "{decision:?}");
        assert!(files.stat(&path(&output, Term(1))).await.unwrap().is_some());
    }
}
