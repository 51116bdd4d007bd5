//! What is left to say when a job is over: to the history, and to the workers. What becomes of its output is not known here.

use std::time::Duration;

use world::World;

use super::{Cluster, driver::Job};
use crate::{
    proto,
    protocol::{election::Term, history::History, peers::WorkerAddress},
};

/// How long workers are waited for that are told that the job is over.
const FAREWELL: Duration = Duration::from_millis(500);

impl Job {
    /// Keeps the job's last account of itself where it outlives workers; a job of one process has none.
    pub(super) async fn remember(&self) {
        if !self.is_journalled() {
            return;
        }
        let view = self.state.view.borrow().as_ref().clone();
        let history = History::new(&self.world, &self.cluster.files);
        if let Err(error) = history.keep(self.id, view).await {
            tracing::warn!(%error, "the job will not be in the history");
        }
    }

    /// Lets the workers forget the job; one that does not hear it forgets by itself in time.
    pub(super) async fn end(&self) {
        dismiss(&self.world, &self.cluster, &self.workers, (self.id, self.term)).await;
    }
}

/// Lets workers forget a job.
pub(crate) async fn dismiss(
    world: &World,
    cluster: &Cluster,
    workers: &[WorkerAddress],
    (job, term): (u64, Term),
) {
    let tell = |place| async move {
        let request = proto::EndRequest { job, term: term.0 };
        if let Ok(service) = cluster.peers.get(place)
            && let Err(error) = service.end(request).await
        {
            tracing::debug!(%place, %error, "a worker was not told that the job is over");
        }
    };
    let all = futures_util::future::join_all(workers.iter().map(tell));
    // Nobody waits for one that is frozen.
    let _ = world.until(world.clock.now() + FAREWELL, all).await;
}
