//! The interface through which the dashboard and `top` read a cluster.

use async_trait::async_trait;

use crate::{
    cluster::{ClusterState, Job, Server, Session},
    conditions::Conditions,
    report::Report,
    usage::Usage,
};

/// Reads a cluster. Every method has its own deadline.
#[async_trait]
pub trait Source: Send + Sync {
    /// Returns the state of the cluster, also during an outage.
    async fn cluster(&self) -> ClusterState;
    /// Like [`Source::cluster`], with the conditions of the same moment.
    async fn cluster_with_conditions(&self) -> (ClusterState, Conditions) {
        (self.cluster().await, Conditions::default())
    }
    /// Returns only the sessions, which costs less than the whole state; `None` during an outage.
    async fn sessions(&self) -> Option<Vec<Session>> {
        let cluster = self.cluster().await;
        (!cluster.is_leaderless).then_some(cluster.sessions)
    }
    /// Measures who uses the space, which may take minutes; `None` during an outage.
    async fn usage(&self) -> Option<Usage> {
        None
    }
    /// Fetches the report of a server, or says why there is none.
    async fn report(&self, server: &Server) -> Result<Report, String>;
    /// Lists the running jobs, and after them the recent ones if `finished` is set.
    async fn jobs(&self, cluster: &ClusterState, finished: bool) -> Vec<Job>;
    /// Returns the media type and the contents of a job's page. Its links start with `base`.
    async fn job_page(
        &self,
        cluster: &ClusterState,
        job: u64,
        base: &str,
        page: &str,
    ) -> Option<(&'static str, String)>;
}
