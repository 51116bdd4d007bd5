//! An election in memory: whoever stood first leads, until its session ends.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use async_trait::async_trait;
use mapreduce::{Candidacy, Election, Error, Orphan, Term};
use parking_lot::Mutex;
use tokio::sync::Notify;
use world::World;

#[derive(Default)]
struct State {
    last: u64,
    /// Term, session and job of those that stand.
    standing: BTreeMap<u64, (u64, u64)>,
    /// The outputs of jobs that are not over.
    open: BTreeMap<u64, String>,
}

impl State {
    fn is_led(&self, job: u64) -> bool {
        self.standing.values().any(|(_, of)| *of == job)
    }
}

/// Where it is counted.
#[derive(Default)]
pub(crate) struct Urn {
    state: Mutex<State>,
    changed: Notify,
}

impl Urn {
    /// Ballots in the name of a session.
    pub(crate) fn voter(self: &Arc<Self>, world: &World, session: u64) -> Arc<dyn Election> {
        Arc::new(Voter { urn: self.clone(), world: world.clone(), session })
    }

    /// A session ends, and all that it stood for.
    pub(crate) fn end(&self, session: u64) {
        self.state.lock().standing.retain(|_, (of, _)| *of != session);
        self.changed.notify_waiters();
    }

    /// How many stand.
    pub(crate) fn standing(&self) -> usize {
        self.state.lock().standing.len()
    }

    /// How many jobs are not over.
    pub(crate) fn open(&self) -> usize {
        self.state.lock().open.len()
    }
}

struct Voter {
    urn: Arc<Urn>,
    world: World,
    session: u64,
}

#[async_trait]
impl Election for Voter {
    async fn stand(&self, job: u64, _: &str, output: &str) -> Result<Box<dyn Candidacy>, Error> {
        let mut state = self.urn.state.lock();
        state.last += 1;
        let term = state.last;
        state.standing.insert(term, (self.session, job));
        state.open.insert(job, output.to_owned());
        Ok(Box::new(Standing { urn: self.urn.clone(), world: self.world.clone(), term, job }))
    }

    async fn orphans(&self) -> Result<Vec<Orphan>, Error> {
        let state = self.urn.state.lock();
        let orphans = state.open.iter().filter(|(job, _)| !state.is_led(**job));
        Ok(orphans.map(|(job, output)| Orphan { job: *job, output: output.clone() }).collect())
    }
}

struct Standing {
    urn: Arc<Urn>,
    world: World,
    term: u64,
    job: u64,
}

#[async_trait]
impl Candidacy for Standing {
    fn term(&self) -> Term {
        Term(self.term)
    }

    async fn lead(&self, patience: Duration) -> Result<bool, Error> {
        let deadline = self.world.clock.now() + patience;
        loop {
            let changed = self.urn.changed.notified();
            {
                let state = self.urn.state.lock();
                if !state.standing.contains_key(&self.term) {
                    return Err(Error::Election("it stands no more".to_owned()));
                }
                let first = state.standing.iter().find(|(_, (_, job))| *job == self.job);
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
        let (urn, job) = (self.urn.clone(), self.job);
        self.withdraw().await;
        let mut state = urn.state.lock();
        if !state.is_led(job) {
            state.open.remove(&job);
        }
    }

    async fn withdraw(self: Box<Self>) {
        self.urn.state.lock().standing.remove(&self.term);
        self.urn.changed.notify_waiters();
    }
}
