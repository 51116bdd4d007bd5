//! An in-memory election. The earliest candidate leads until its session ends.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use async_trait::async_trait;
use mapreduce::{Candidacy, Election, Error, Orphan, Term};
use parking_lot::Mutex;
use tokio::sync::Notify;
use world::World;

#[derive(Default)]
struct State {
    last: u64,
    /// The session and job of each candidate, by term.
    candidates: BTreeMap<u64, (u64, u64)>,
    /// Output directories of the unfinished jobs.
    open: BTreeMap<u64, String>,
}

impl State {
    fn is_led(&self, job: u64) -> bool {
        self.candidates.values().any(|(_, of)| *of == job)
    }
}

/// The election state shared by all sessions.
#[derive(Default)]
pub(crate) struct MemoryElection {
    state: Mutex<State>,
    changed: Notify,
}

impl MemoryElection {
    /// A handle to the election for `session`.
    pub(crate) fn for_session(self: &Arc<Self>, world: &World, session: u64) -> Arc<dyn Election> {
        Arc::new(SessionHandle { election: self.clone(), world: world.clone(), session })
    }

    /// Ends a session and all its candidacies.
    pub(crate) fn end(&self, session: u64) {
        self.state.lock().candidates.retain(|_, (of, _)| *of != session);
        self.changed.notify_waiters();
    }

    /// Number of candidates.
    pub(crate) fn candidates(&self) -> usize {
        self.state.lock().candidates.len()
    }

    /// Number of unfinished jobs.
    pub(crate) fn open(&self) -> usize {
        self.state.lock().open.len()
    }
}

struct SessionHandle {
    election: Arc<MemoryElection>,
    world: World,
    session: u64,
}

#[async_trait]
impl Election for SessionHandle {
    async fn stand(&self, job: u64, _: &str, output: &str) -> Result<Box<dyn Candidacy>, Error> {
        let mut state = self.election.state.lock();
        state.last += 1;
        let term = state.last;
        state.candidates.insert(term, (self.session, job));
        state.open.insert(job, output.to_owned());
        Ok(Box::new(Candidate {
            election: self.election.clone(),
            world: self.world.clone(),
            term,
            job,
        }))
    }

    async fn orphans(&self) -> Result<Vec<Orphan>, Error> {
        let state = self.election.state.lock();
        let orphans = state.open.iter().filter(|(job, _)| !state.is_led(**job));
        Ok(orphans.map(|(job, output)| Orphan { job: *job, output: output.clone() }).collect())
    }
}

struct Candidate {
    election: Arc<MemoryElection>,
    world: World,
    term: u64,
    job: u64,
}

#[async_trait]
impl Candidacy for Candidate {
    fn term(&self) -> Term {
        Term(self.term)
    }

    async fn lead(&self, timeout: Duration) -> Result<bool, Error> {
        let deadline = self.world.clock.now() + timeout;
        loop {
            let changed = self.election.changed.notified();
            {
                let state = self.election.state.lock();
                if !state.candidates.contains_key(&self.term) {
                    return Err(Error::Election("the candidacy has ended".to_owned()));
                }
                let first = state.candidates.iter().find(|(_, (_, job))| *job == self.job);
                if first.is_some_and(|(term, _)| *term == self.term) {
                    return Ok(true);
                }
            }
            if self.world.until(deadline, changed).await.is_err() {
                return Ok(false);
            }
        }
    }

    async fn resign(self: Box<Self>) {
        let (election, job) = (self.election.clone(), self.job);
        self.withdraw().await;
        let mut state = election.state.lock();
        if !state.is_led(job) {
            state.open.remove(&job);
        }
    }

    async fn withdraw(self: Box<Self>) {
        self.election.state.lock().candidates.remove(&self.term);
        self.election.changed.notify_waiters();
    }
}
