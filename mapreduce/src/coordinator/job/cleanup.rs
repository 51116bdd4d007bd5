//! The final steps of a job: saving its status to the history and notifying the workers.

use std::time::Duration;

use world::World;

use super::driver::JobDriver;
use crate::{
    proto,
    protocol::{cluster::Cluster, election::Term, history::History, peers::WorkerAddress},
};

/// How long to wait for workers to acknowledge the end of the job.
const END_TIMEOUT: Duration = Duration::from_millis(500);

impl JobDriver {
    /// Saves the job's final status to the history. Jobs without a journal have no history.
    pub(super) async fn save_history(&self) {
        if !self.is_journaled() {
            return;
        }
        let view = self.state.view.borrow().as_ref().clone();
        let history = History::new(&self.world, &self.cluster.files);
        if let Err(error) = history.save_status(self.id, view).await {
            tracing::warn!(%error, "cannot save the job to the history");
        }
    }

    /// Tells the workers to drop the job. A worker that misses the RPC drops the job after a
    /// timeout.
    pub(super) async fn end(&self) {
        notify_workers_of_end(&self.world, &self.cluster, &self.workers, (self.id, self.term))
            .await;
    }
}

/// Tells `workers` to drop the state of a job.
pub(crate) async fn notify_workers_of_end(
    world: &World,
    cluster: &Cluster,
    workers: &[WorkerAddress],
    (job, term): (u64, Term),
) {
    let notify = |place| async move {
        let request = proto::EndRequest { job, term: term.0 };
        if let Ok(service) = cluster.peers.get(place)
            && let Err(error) = service.end(request).await
        {
            tracing::debug!(%place, %error, "cannot notify a worker that the job is over");
        }
    };
    let all = futures_util::future::join_all(workers.iter().map(notify));
    // Do not wait for frozen workers.
    let _ = world.until(world.clock.now() + END_TIMEOUT, all).await;
}
