//! The election of a job's coordinator: whoever stood first leads, until its session with the registry ends. The place of
//! an election stays until the job is over, also when nobody stands there any more: so workers find a job that has lost all
//! of its coordinators. How a session is kept alive, and that the writes of an ended one are fenced, is the lock service's
//! and the block servers' business.

use std::time::Duration;

use async_trait::async_trait;
use lockservice::{
    Registry,
    registry::{
        Make, NodePath, Refusal,
        recipes::{self, Candidate},
    },
};

use crate::error::Error;

/// Below it each job has a node.
const ROOT: &str = "/mapreduce";

/// Number of a coordinator of a job: it grows from each to the next, so that workers can tell an older one.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    serde::Serialize,
    serde::Deserialize,
)]
#[serde(transparent)]
pub struct Term(pub u64);

/// A job that is not over and for whose lead nobody stands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Orphan {
    /// Its number.
    pub job: u64,
    /// Its output directory; the journal is in it.
    pub output: String,
}

/// Where the coordinators of jobs are elected.
#[async_trait]
pub trait Election: Send + Sync {
    /// Stands for the lead of a job with this output directory; `name` is for people.
    ///
    /// # Errors
    /// [`Error::Election`] if the registry cannot be reached.
    async fn stand(&self, job: u64, name: &str, output: &str) -> Result<Box<dyn Candidacy>, Error>;

    /// The jobs that are not over and that nobody stands for.
    ///
    /// # Errors
    /// [`Error::Election`] if the registry cannot be reached.
    async fn orphans(&self) -> Result<Vec<Orphan>, Error>;
}

/// One that stands. It ends with the session that it was made in, or when it resigns or withdraws.
#[async_trait]
pub trait Candidacy: Send + Sync {
    /// Its number.
    fn term(&self) -> Term;

    /// Waits until it leads, for at most `patience`; tells whether it does.
    ///
    /// # Errors
    /// [`Error::Election`] if it stands no more, or the registry cannot be reached.
    async fn lead(&self, patience: Duration) -> Result<bool, Error>;

    /// Stands no more, because the job is over: nobody will look for it.
    async fn resign(self: Box<Self>);

    /// Stands no more, and leaves the job to others.
    async fn withdraw(self: Box<Self>);
}

fn failed(error: &lockservice::Error) -> Error {
    Error::Election(error.to_string())
}

fn path(text: &str) -> Result<NodePath, Error> {
    NodePath::new(text).map_err(|error| Error::Election(error.to_string()))
}

#[async_trait]
impl Election for Registry {
    async fn stand(&self, job: u64, name: &str, output: &str) -> Result<Box<dyn Candidacy>, Error> {
        let (root, node) = (path(ROOT)?, path(&format!("{ROOT}/{job:016x}"))?);
        self.ensure(&root).await.map_err(|error| failed(&error))?;
        // The output is there from the first moment on: whoever finds the node can go on with the job.
        match self.create(&node, output.as_bytes().to_vec(), Make::default()).await {
            Ok(_) | Err(lockservice::Error::Node { why: Refusal::Exists, .. }) => {}
            Err(error) => return Err(failed(&error)),
        }
        let election = recipes::Election::new(self, node.clone());
        let candidate =
            election.stand(name.as_bytes().to_vec()).await.map_err(|error| failed(&error))?;
        Ok(Box::new(Standing { registry: self.clone(), node, candidate }))
    }

    async fn orphans(&self) -> Result<Vec<Orphan>, Error> {
        let root = path(ROOT)?;
        let mut orphans = Vec::new();
        for name in self.children(&root).await.map_err(|error| failed(&error))? {
            let Ok(job) = u64::from_str_radix(&name, 16) else { continue };
            let node = path(&format!("{ROOT}/{name}"))?;
            if !self.children(&node).await.map_err(|error| failed(&error))?.is_empty() {
                continue;
            }
            let found = self.get(&node).await.map_err(|error| failed(&error))?;
            // A release before this one did not say where a job writes.
            let output = found.and_then(|node| String::from_utf8(node.data.to_vec()).ok());
            let output = output.filter(|output| !output.is_empty());
            orphans.extend(output.map(|output| Orphan { job, output }));
        }
        Ok(orphans)
    }
}

/// A candidacy in the registry.
struct Standing {
    registry: Registry,
    node: NodePath,
    candidate: Candidate,
}

#[async_trait]
impl Candidacy for Standing {
    fn term(&self) -> Term {
        // The first number of the registry is 0, and workers know no coordinator as term 0.
        Term(self.candidate.term() + 1)
    }

    async fn lead(&self, patience: Duration) -> Result<bool, Error> {
        let deadline = self.registry.world().clock.now() + patience;
        match self.candidate.lead(deadline).await {
            Ok(()) => Ok(true),
            Err(lockservice::Error::Deadline) => Ok(false),
            Err(error) => Err(failed(&error)),
        }
    }

    async fn withdraw(self: Box<Self>) {
        if let Err(error) = self.candidate.resign().await {
            tracing::debug!(%error, "a candidacy ends with its session");
        }
    }

    async fn resign(self: Box<Self>) {
        let (registry, node) = (self.registry.clone(), self.node.clone());
        self.withdraw().await;
        // The last one takes the node along.
        match registry.delete(&node, None).await {
            Ok(()) => {}
            Err(lockservice::Error::Node { why: Refusal::NotEmpty | Refusal::NoNode, .. }) => {}
            Err(error) => tracing::debug!(%error, "the node of a job stays in the registry"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, time::Duration};

    use lockservice::{Clerk, Locks as _, Registry, clerk::Nothing, local::LocalLocks};
    use world::World;

    use super::{Election as _, Orphan, Term};

    async fn join(locks: &LocalLocks, owner: &str) -> (Arc<Clerk>, Registry) {
        let clerk = locks.open(owner).await.unwrap();
        clerk.attach(Arc::new(Nothing), None);
        let registry = clerk.registry();
        (clerk, registry)
    }

    #[tokio::test]
    async fn a_job_is_an_orphan_from_when_nobody_stands_for_it_until_it_is_over() {
        let locks = LocalLocks::new(World::real());
        let (submitter, first) = join(&locks, "submitter").await;
        let (_worker, second) = join(&locks, "worker").await;
        assert_eq!(second.orphans().await.unwrap(), []);
        let lost = first.stand(7, "job", "/out").await.unwrap();
        assert_eq!(second.orphans().await.unwrap(), []);
        locks.kill(submitter.session()).await.unwrap();
        let orphan = Orphan { job: 7, output: "/out".to_owned() };
        assert_eq!(second.orphans().await.unwrap(), std::slice::from_ref(&orphan));
        let next = second.stand(7, "worker", "/out").await.unwrap();
        assert!(next.term() > lost.term() && lost.term() > Term::default());
        assert!(next.lead(Duration::from_secs(5)).await.unwrap());
        assert_eq!(second.orphans().await.unwrap(), []);
        let before = next.term();
        next.withdraw().await;
        assert_eq!(second.orphans().await.unwrap(), [orphan]);
        let last = second.stand(7, "worker", "/out").await.unwrap();
        assert!(last.term() > before, "a term is used again");
        last.resign().await;
        assert_eq!(second.orphans().await.unwrap(), []);
    }
}
