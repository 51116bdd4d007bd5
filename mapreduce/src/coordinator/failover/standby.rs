//! Standbys on a worker: for each job whose coordinator asks for it, a replica of its machine that follows the journal,
//! and a candidacy. When the coordinator is lost, the replica reads the rest and goes on in its place. How a job is
//! driven is not known here.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::sync::watch;
use world::{Task, Time, World};

use super::{
    orphans,
    replay::{Given, Replica},
    takeover::{Case, Verdict},
};
use crate::{
    coordinator::job::{self, Cluster},
    error::Error,
    proto,
    protocol::election::{Candidacy, Term},
};

/// How long one look at the election takes.
const LOOK: Duration = Duration::from_secs(2);
/// Before something that failed is tried again.
const BACK_OFF: Duration = Duration::from_millis(500);
/// A coordinator that cannot be replaced for so long after it was lost is not replaced by this worker.
const TRIES: u32 = 120;

/// How far a standby is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Followed {
    pub(crate) term: Term,
    pub(crate) length: u64,
    /// What it found that must not be; empty: nothing.
    pub(crate) diverged: String,
}

/// A job that this worker is a standby of.
struct Following {
    /// Whose journal is to be followed, and how far.
    wanted: watch::Sender<(Term, u64)>,
    given: Arc<Mutex<Option<Given>>>,
    followed: Arc<Mutex<Followed>>,
    task: Task,
}

/// The standbys of one worker.
pub(crate) struct Standbys {
    world: World,
    cluster: Cluster,
    name: String,
    jobs: Mutex<BTreeMap<u64, Following>>,
}

impl Drop for Standbys {
    fn drop(&mut self) {
        self.jobs.lock().values().for_each(|following| following.task.abort());
    }
}

impl Standbys {
    pub(crate) fn new(world: &World, cluster: &Cluster, name: &str) -> Arc<Self> {
        let standbys = Arc::new(Self {
            world: world.clone(),
            cluster: cluster.clone(),
            name: name.to_owned(),
            jobs: Mutex::default(),
        });
        if let Some(ballots) = &cluster.ballots {
            let watch = orphans::watch(world.clone(), Arc::downgrade(&standbys), ballots.clone());
            // It ends with the standbys.
            world.spawn("job-orphans", watch);
        }
        standbys
    }

    /// The coordinator of a job wants this worker as a standby; tells how far it is.
    pub(crate) fn follow(
        self: &Arc<Self>,
        job: u64,
        term: Term,
        wanted: &proto::Standby,
    ) -> Followed {
        let mut jobs = self.jobs.lock();
        let following =
            jobs.entry(job).or_insert_with(|| self.begin((job, term), &wanted.output, None));
        if !wanted.entries.is_empty() {
            let (from, entries) = (wanted.from, wanted.entries.clone());
            *following.given.lock() = Some(Given { term, from, entries });
        }
        following.wanted.send_if_modified(|known| {
            let next = (term, wanted.length).max(*known);
            std::mem::replace(known, next) != next
        });
        following.followed.lock().clone()
    }

    /// A job was `found` to have neither coordinator nor standby at that time: this worker is one from now on, and so leads it
    /// if nobody else does.
    pub(super) fn adopt(self: &Arc<Self>, job: u64, output: &str, found: Time) {
        let mut jobs = self.jobs.lock();
        jobs.entry(job).or_insert_with(|| self.begin((job, Term::default()), output, Some(found)));
    }

    fn begin(
        self: &Arc<Self>,
        (job, term): (u64, Term),
        output: &str,
        found: Option<Time>,
    ) -> Following {
        let (sender, receiver) = watch::channel((term, 0));
        let followed = Arc::<Mutex<Followed>>::default();
        let given = Arc::<Mutex<Option<Given>>>::default();
        let standby = Standby {
            standbys: Arc::downgrade(self),
            world: self.world.clone(),
            cluster: self.cluster.clone(),
            name: self.name.clone(),
            job,
            output: output.to_owned(),
            found,
            wanted: receiver,
            given: given.clone(),
            followed: followed.clone(),
        };
        let task = self.world.spawn("job-standby", standby.run());
        Following { wanted: sender, given, followed, task }
    }

    /// The job is over, or its coordinator has enough standbys without this one.
    pub(crate) fn leave(&self, job: u64) {
        // Its candidacy is resigned by its task.
        if let Some(following) = self.jobs.lock().get(&job) {
            following.wanted.send_replace((Term(u64::MAX), 0));
        }
    }
}

/// One standby.
struct Standby {
    standbys: Weak<Standbys>,
    world: World,
    cluster: Cluster,
    name: String,
    job: u64,
    output: String,
    /// Since when the job is known to have nobody, if it was found so.
    found: Option<Time>,
    wanted: watch::Receiver<(Term, u64)>,
    given: Arc<Mutex<Option<Given>>>,
    followed: Arc<Mutex<Followed>>,
}

/// What a standby found.
enum Found {
    /// It leads.
    Leads,
    /// Nobody needs it any more.
    Over,
}

impl Standby {
    async fn run(mut self) {
        if let Some(ballots) = self.cluster.ballots.clone() {
            let candidacy = loop {
                match ballots.stand(self.job, &self.name, &self.output).await {
                    Ok(candidacy) => break candidacy,
                    Err(error) => tracing::warn!(%error, "a standby cannot stand for election"),
                }
                if self.is_over() {
                    return self.forget();
                }
                self.world.clock.sleep(BACK_OFF).await;
            };
            self.stand(candidacy).await;
        }
        self.forget();
    }

    fn is_over(&self) -> bool {
        self.wanted.borrow().0 == Term(u64::MAX)
    }

    fn forget(&self) {
        if let Some(standbys) = self.standbys.upgrade() {
            standbys.jobs.lock().remove(&self.job);
        }
    }

    async fn stand(&mut self, candidacy: Box<dyn Candidacy>) {
        let mut replica = Replica::new(&self.cluster.files, self.job, &self.output);
        self.follow(&mut replica).await;
        match self.wait(candidacy.as_ref(), &mut replica).await {
            Found::Over => candidacy.resign().await,
            Found::Leads => self.lead(candidacy, replica).await,
        }
    }

    /// Follows the journal until it leads.
    async fn wait(&mut self, candidacy: &dyn Candidacy, replica: &mut Replica) -> Found {
        let world = self.world.clone();
        let mut leading = Box::pin(candidacy.lead(LOOK));
        loop {
            let led = tokio::select! {
                biased;
                led = &mut leading => Some(led),
                changed = self.wanted.changed() => match changed {
                    Ok(()) => None,
                    Err(_) => return Found::Over,
                },
            };
            if self.is_over() {
                return Found::Over;
            }
            match led {
                Some(Ok(true)) => return Found::Leads,
                Some(Ok(false)) => leading = Box::pin(candidacy.lead(LOOK)),
                Some(Err(error)) => {
                    tracing::warn!(%error, "a standby cannot see who leads");
                    world.clock.sleep(BACK_OFF).await;
                    leading = Box::pin(candidacy.lead(LOOK));
                }
                None => self.follow(replica).await,
            }
        }
    }

    async fn follow(&mut self, replica: &mut Replica) {
        let (term, length) = *self.wanted.borrow_and_update();
        let given = self.given.lock().take();
        given.into_iter().for_each(|given| replica.give(given));
        // Before there is a journal, it is enough to stand for election.
        let (at, done) = match length {
            0 => ((term, 0), Ok(())),
            _ => {
                let done = replica.follow(term, length).await;
                (replica.position(), done)
            }
        };
        let mut followed = self.followed.lock();
        (followed.term, followed.length) = at;
        match done {
            Ok(()) => {}
            // The coordinator stops the job when it hears of it.
            Err(error @ (Error::Diverged { .. } | Error::Journal(_))) => {
                followed.diverged = error.to_string();
            }
            // It is none for this job: the coordinator hears of no journal that it follows.
            Err(error @ Error::Release(_)) => {
                tracing::warn!(%error, job = self.job, "this worker cannot be a standby");
                *followed = Followed::default();
            }
            Err(error) => tracing::warn!(%error, "a standby cannot follow"),
        }
    }

    /// Goes on in place of the coordinator that was lost, or ends the job if that cannot be.
    async fn lead(&self, candidacy: Box<dyn Candidacy>, mut replica: Replica) {
        let (job, output) = (self.job, self.output.as_str());
        let case = Case {
            world: &self.world,
            cluster: &self.cluster,
            job,
            output,
            term: candidacy.term(),
            found: self.found,
        };
        match self.judge(&case, &mut replica).await {
            Some(Verdict::GoesOn) => self.go_on(case.term, replica).await,
            Some(Verdict::Fails(error)) => {
                tracing::error!(%error, job, output, "the job cannot go on");
                if let Err(error) = case.fail(&replica, &error).await {
                    tracing::warn!(%error, job, "something of it stays behind");
                }
            }
            Some(Verdict::Over | Verdict::Others) | None => {}
        }
        job::step_down(&self.cluster, candidacy, (output, job)).await;
    }

    /// What is to become of the job; `None` if that cannot be told for long.
    async fn judge(&self, case: &Case<'_>, replica: &mut Replica) -> Option<Verdict> {
        for _ in 0..TRIES {
            match case.judge(replica).await {
                Ok(verdict) => return Some(verdict),
                // The files of the lost coordinator are given back when its session was recovered.
                Err(error) => {
                    tracing::warn!(%error, job = self.job, "its journal cannot be read yet");
                }
            }
            self.world.clock.sleep(BACK_OFF).await;
            *replica = Replica::new(&self.cluster.files, self.job, &self.output);
        }
        tracing::error!(job = self.job, "its coordinator is not replaced by this worker");
        None
    }

    async fn go_on(&self, term: Term, replica: Replica) {
        let job = self.job;
        tracing::warn!(job, term = term.0, "its coordinator was lost: this worker leads");
        let Some(machine) = replica.position_and_machine() else { return };
        match job::resume(&self.world, &self.cluster, term, machine).await {
            Ok(summary) => tracing::warn!(job, elapsed = ?summary.elapsed, "it is done"),
            Err(error) => tracing::error!(%error, job, "it failed"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Weak};

    use world::World;

    use super::{Case, Replica, Standby, Term, Verdict};
    use crate::{
        coordinator::{
            job::Cluster,
            journal::{Begin, Entry, Journal, path},
        },
        data::files::Files,
        local::LocalFiles,
        protocol::{peers::Peers, spec::JobSpec},
    };

    #[tokio::test]
    async fn a_worker_of_another_release_leaves_a_job_and_its_output_to_others() {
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
            world,
            name: "w".to_owned(),
            job: 7,
            output: output.clone(),
            found: None,
            wanted: tokio::sync::watch::channel((Term(1), 0)).1,
            given: Arc::default(),
            followed: Arc::default(),
        };
        let mut replica = Replica::new(&files, 7, &output);
        let case = Case {
            world: &standby.world,
            cluster: &standby.cluster,
            job: 7,
            output: &output,
            term: Term(2),
            found: None,
        };
        let verdict = standby.judge(&case, &mut replica).await;
        assert!(matches!(verdict, Some(Verdict::Others)), "{verdict:?}");
        assert!(files.stat(&path(&output, Term(1))).await.unwrap().is_some());
    }
}
