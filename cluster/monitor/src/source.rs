//! The interface through which the dashboard and `top` read a cluster.

use async_trait::async_trait;

use crate::{
    cluster::{ClusterState, Job, Server, Session},
    conditions::Conditions,
    event::Event,
    report::Report,
    usage::Usage,
};

/// Who has started a job, and when.
#[derive(Clone, Debug, Default)]
pub struct Submission {
    /// The user's name or number. A submitter up to release 0.4.0 records none.
    pub user: Option<String>,
    /// In seconds since 1970.
    pub started: Option<i64>,
    /// The job has failed because a user has killed it.
    pub is_killed: bool,
}

/// Reads a cluster. Every method has its own deadline.
#[async_trait]
pub trait Source: Send + Sync {
    /// Returns the state of the cluster, also during an outage, and the conditions of the same moment.
    async fn cluster(&self) -> (ClusterState, Conditions);
    /// Returns only the sessions, which costs less than the whole state; `None` during an outage.
    async fn sessions(&self) -> Option<Vec<Session>> {
        let (cluster, _) = self.cluster().await;
        (!cluster.is_leaderless).then_some(cluster.sessions)
    }
    /// Measures who uses the space, which may take minutes; `None` during an outage.
    async fn usage(&self) -> Option<Usage> {
        None
    }
    /// Fetches the report of a server, or says why there is none.
    async fn report(&self, server: &Server) -> Result<Report, String>;
    /// Lists the running jobs, and after them the recent ones if `finished` is set.
    async fn jobs(&self, cluster: &ClusterState, finished: bool) -> Vec<(Job, Submission)>;
    /// The last `count` events, oldest first; `None` if they are unreadable.
    async fn events(&self, _count: usize) -> Option<Vec<Event>> {
        None
    }
    /// Returns the media type and the contents of a job's page. Its links start with `base`.
    async fn job_page(
        &self,
        cluster: &ClusterState,
        job: u64,
        base: &str,
        page: &str,
    ) -> Option<(&'static str, String)>;
}
