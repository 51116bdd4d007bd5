//! Leader election for job coordinators. The earliest candidate leads until its registry session
//! ends.
//!
//! A job's election node remains until the job is over, even without candidates, so workers can
//! find jobs that have lost all coordinators. The lock service keeps sessions alive, and the block
//! servers fence the writes of expired sessions.

use std::time::Duration;

use async_trait::async_trait;
use lockservice::{
    Registry,
    registry::{
        CreateOptions, NodeError, NodePath,
        recipes::{self, Candidate, Members},
    },
};
use wire::rights::MAIN_VOLUME;

use super::peers::WorkerAddress;
use crate::error::Error;

/// Registry path under which each job has a node.
const ROOT: &str = "/mapreduce";
/// Registry path under which each worker has a node. The data is JSON, with the address in `what`,
/// and any volume but the main one in `volume`.
const WORKERS: &str = "/workers";
/// Registry path under which workers record who submitted each job.
const SUBMITTERS: &str = "/job-submitters";

/// The term of a job's coordinator. Terms increase, so workers can reject deposed coordinators.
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

/// An unfinished job that has no candidate for coordinator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Orphan {
    /// The job ID.
    pub job: u64,
    /// The job's output directory, which contains the journal.
    pub output: String,
}

/// Elects the coordinators of jobs.
#[async_trait]
pub trait Election: Send + Sync {
    /// Registers as a candidate to coordinate `job`. `name` is a label for operators.
    ///
    /// # Errors
    /// [`Error::Election`] if the registry is unreachable.
    async fn stand(&self, job: u64, name: &str, output: &str) -> Result<Box<dyn Candidacy>, Error>;

    /// Lists the unfinished jobs that have no candidate.
    ///
    /// # Errors
    /// [`Error::Election`] if the registry is unreachable.
    async fn orphans(&self) -> Result<Vec<Orphan>, Error>;

    /// Returns the version of the list of registered workers, and the list. Returns `None` if there
    /// is no list, or if its version is `seen`.
    ///
    /// # Errors
    /// [`Error::Election`] if the registry is unreachable.
    async fn workers(
        &self,
        _seen: Option<u64>,
    ) -> Result<Option<(u64, Vec<WorkerAddress>)>, Error> {
        Ok(None)
    }

    /// Returns the record of who submitted `job`, for which the caller is a candidate. If there is
    /// none, `claim` becomes the record. The default stores nothing, so that a secured worker can
    /// resume a job only as its standby.
    ///
    /// # Errors
    /// [`Error::Election`] if the registry is unreachable.
    async fn submitter(&self, job: u64, claim: Option<Vec<u8>>) -> Result<Option<Vec<u8>>, Error> {
        let _ = job;
        Ok(claim)
    }

    /// Deletes the submitter records of the jobs that are over.
    ///
    /// # Errors
    /// [`Error::Election`] if the registry is unreachable.
    async fn prune_submitters(&self) -> Result<(), Error> {
        Ok(())
    }
}

/// A registered candidate. The candidacy ends with its session, or on `resign` or `withdraw`.
#[async_trait]
pub trait Candidacy: Send + Sync {
    /// The term in which this candidate would lead.
    fn term(&self) -> Term;

    /// Waits up to `timeout` to become the leader. Returns whether this candidate leads.
    ///
    /// # Errors
    /// [`Error::Election`] if the candidacy has ended or the registry is unreachable.
    async fn lead(&self, timeout: Duration) -> Result<bool, Error>;

    /// Ends the candidacy because the job is over, so that the job does not become an orphan.
    async fn resign(self: Box<Self>);

    /// Ends the candidacy and leaves the job to other candidates.
    async fn withdraw(self: Box<Self>);
}

fn failed(error: &lockservice::Error) -> Error {
    Error::Election(error.to_string())
}

fn path(text: &str) -> Result<NodePath, Error> {
    NodePath::new(text).map_err(|error| Error::Election(error.to_string()))
}

/// The elections of one volume's jobs, in the registry.
pub struct VolumeElection {
    registry: Registry,
    volume: String,
}

impl VolumeElection {
    /// The elections of the volume `name`. A [`Registry`] by itself holds those of the main volume.
    #[must_use]
    pub fn new(registry: Registry, name: &str) -> Self {
        Self { registry, volume: name.to_owned() }
    }

    fn of_main_volume(registry: &Registry) -> Self {
        Self::new(registry.clone(), MAIN_VOLUME)
    }

    /// This volume's counterpart of `root`, followed by `rest`.
    fn path(&self, root: &str, rest: &str) -> Result<NodePath, Error> {
        match self.volume.as_str() {
            MAIN_VOLUME => path(&format!("{root}{rest}")),
            volume => path(&format!("{root}-{volume}{rest}")),
        }
    }
}

#[async_trait]
impl Election for Registry {
    async fn stand(&self, job: u64, name: &str, output: &str) -> Result<Box<dyn Candidacy>, Error> {
        VolumeElection::of_main_volume(self).stand(job, name, output).await
    }

    async fn orphans(&self) -> Result<Vec<Orphan>, Error> {
        VolumeElection::of_main_volume(self).orphans().await
    }

    async fn workers(&self, seen: Option<u64>) -> Result<Option<(u64, Vec<WorkerAddress>)>, Error> {
        VolumeElection::of_main_volume(self).workers(seen).await
    }

    async fn submitter(&self, job: u64, claim: Option<Vec<u8>>) -> Result<Option<Vec<u8>>, Error> {
        VolumeElection::of_main_volume(self).submitter(job, claim).await
    }

    async fn prune_submitters(&self) -> Result<(), Error> {
        VolumeElection::of_main_volume(self).prune_submitters().await
    }
}

#[async_trait]
impl Election for VolumeElection {
    async fn stand(&self, job: u64, name: &str, output: &str) -> Result<Box<dyn Candidacy>, Error> {
        let (root, node) = (self.path(ROOT, "")?, self.path(ROOT, &format!("/{job:016x}"))?);
        self.registry.ensure(&root).await.map_err(|error| failed(&error))?;
        // The node holds the output path from its creation, so any worker can resume the job.
        match self
            .registry
            .create(&node, output.as_bytes().to_vec(), CreateOptions::default())
            .await
        {
            Ok(_) | Err(lockservice::Error::Node { why: NodeError::Exists, .. }) => {}
            Err(error) => return Err(failed(&error)),
        }
        let election = recipes::Election::new(&self.registry, node.clone());
        let candidate =
            election.campaign(name.as_bytes().to_vec()).await.map_err(|error| failed(&error))?;
        Ok(Box::new(RegistryCandidacy { registry: self.registry.clone(), node, candidate }))
    }

    async fn orphans(&self) -> Result<Vec<Orphan>, Error> {
        let root = self.path(ROOT, "")?;
        let mut orphans = Vec::new();
        for name in self.registry.children(&root).await.map_err(|error| failed(&error))? {
            let Ok(job) = u64::from_str_radix(&name, 16) else { continue };
            let node = self.path(ROOT, &format!("/{name}"))?;
            if !self.registry.children(&node).await.map_err(|error| failed(&error))?.is_empty() {
                continue;
            }
            let found = self.registry.get(&node).await.map_err(|error| failed(&error))?;
            let output = found.and_then(|node| String::from_utf8(node.data.to_vec()).ok());
            let output = output.filter(|output| !output.is_empty());
            orphans.extend(output.map(|output| Orphan { job, output }));
        }
        Ok(orphans)
    }

    async fn workers(&self, seen: Option<u64>) -> Result<Option<(u64, Vec<WorkerAddress>)>, Error> {
        let root = path(WORKERS)?;
        let stat = self.registry.exists(&root).await.map_err(|error| failed(&error))?;
        let version = stat.map(|stat| stat.children_version);
        let Some(version) = version.filter(|version| Some(*version) != seen) else {
            return Ok(None);
        };
        let members =
            Members::new(&self.registry, root).list().await.map_err(|error| failed(&error))?;
        let addresses = members.iter().filter_map(|(_, data)| {
            let info: serde_json::Value = serde_json::from_slice(data).ok()?;
            let address: world::Address = info["what"].as_str()?.parse().ok()?;
            let volume = info["volume"].as_str().unwrap_or(MAIN_VOLUME);
            (volume == self.volume && !address.is_wildcard()).then(|| WorkerAddress::from(&address))
        });
        Ok(Some((version, addresses.collect())))
    }

    async fn submitter(&self, job: u64, claim: Option<Vec<u8>>) -> Result<Option<Vec<u8>>, Error> {
        let node = self.path(SUBMITTERS, &format!("/{job:016x}"))?;
        if let Some(claim) = claim {
            self.registry
                .ensure(&self.path(SUBMITTERS, "")?)
                .await
                .map_err(|error| failed(&error))?;
            match self.registry.create(&node, claim, CreateOptions::default()).await {
                Ok(_) | Err(lockservice::Error::Node { why: NodeError::Exists, .. }) => {}
                Err(error) => return Err(failed(&error)),
            }
        }
        self.registry.sync().await.map_err(|error| failed(&error))?;
        let found = self.registry.get(&node).await.map_err(|error| failed(&error))?;
        Ok(found.map(|node| node.data.to_vec()))
    }

    async fn prune_submitters(&self) -> Result<(), Error> {
        // A job's election node is created before its record, so the records are listed first.
        let records = self
            .registry
            .children(&self.path(SUBMITTERS, "")?)
            .await
            .map_err(|error| failed(&error))?;
        if records.is_empty() {
            return Ok(());
        }
        let jobs =
            self.registry.children(&self.path(ROOT, "")?).await.map_err(|error| failed(&error))?;
        for name in records.iter().filter(|name| !jobs.contains(name)) {
            match self.registry.delete(&self.path(SUBMITTERS, &format!("/{name}"))?, None).await {
                Ok(()) | Err(lockservice::Error::Node { why: NodeError::NoNode, .. }) => {}
                Err(error) => return Err(failed(&error)),
            }
        }
        Ok(())
    }
}

/// A candidacy in the registry.
struct RegistryCandidacy {
    registry: Registry,
    node: NodePath,
    candidate: Candidate,
}

#[async_trait]
impl Candidacy for RegistryCandidacy {
    fn term(&self) -> Term {
        // Registry terms start at 0, but term 0 means "no election" to workers.
        Term(self.candidate.term() + 1)
    }

    async fn lead(&self, timeout: Duration) -> Result<bool, Error> {
        let deadline = self.registry.world().clock.now() + timeout;
        match self.candidate.lead(deadline).await {
            Ok(()) => Ok(true),
            Err(lockservice::Error::Deadline) => Ok(false),
            Err(error) => Err(failed(&error)),
        }
    }

    async fn withdraw(self: Box<Self>) {
        if let Err(error) = self.candidate.resign().await {
            tracing::debug!(%error, "cannot withdraw the job coordinator candidacy; it will end with the session");
        }
    }

    async fn resign(self: Box<Self>) {
        let (registry, node) = (self.registry.clone(), self.node.clone());
        self.withdraw().await;
        // Deleting the node succeeds only for the last candidate.
        match registry.delete(&node, None).await {
            Ok(()) => {}
            Err(lockservice::Error::Node {
                why: NodeError::NotEmpty | NodeError::NoNode, ..
            }) => {}
            Err(error) => {
                tracing::debug!(%error, "cannot remove the job's election node from the registry");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, time::Duration};

    use lockservice::{Clerk, Locks as _, Registry, clerk::NoopHolder, testing::LocalLocks};
    use world::World;

    use super::{Election as _, Orphan, Term};

    async fn join(locks: &LocalLocks, owner: &str) -> (Arc<Clerk>, Registry) {
        let clerk = locks.open(owner).await.unwrap();
        clerk.attach(Arc::new(NoopHolder), None);
        let registry = clerk.registry();
        (clerk, registry)
    }

    #[tokio::test]
    async fn first_submitter_record_lasts_until_the_job_is_over() {
        let locks = LocalLocks::new(World::real());
        let (_worker, registry) = join(&locks, "worker").await;
        registry.prune_submitters().await.unwrap();
        let candidacy = registry.stand(7, "worker", "/out").await.unwrap();
        assert_eq!(registry.submitter(7, None).await.unwrap(), None);
        for claim in [Some(vec![1]), Some(vec![2]), None] {
            assert_eq!(registry.submitter(7, claim).await.unwrap(), Some(vec![1]));
            registry.prune_submitters().await.unwrap();
        }
        candidacy.resign().await;
        registry.prune_submitters().await.unwrap();
        assert_eq!(registry.submitter(7, None).await.unwrap(), None);
    }

    #[tokio::test]
    async fn job_without_candidates_is_an_orphan() {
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
        assert!(last.term() > before, "a term was reused");
        last.resign().await;
        assert_eq!(second.orphans().await.unwrap(), []);
    }
}
