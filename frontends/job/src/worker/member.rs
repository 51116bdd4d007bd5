//! A worker's membership in the cluster: its registration, which it repeats in each new session.

use std::{sync::Arc, time::Duration};

use fs::Fs;
use lockservice::Registry;
use mapreduce::Peers;
use parking_lot::Mutex;
use runtime::membership;
use serde_json::json;
use world::{Address, World, background};

use crate::workers;

/// How often a worker without a session looks for the next one, or tries to register.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// A worker as the cluster knows it.
pub(super) struct Member {
    pub(super) world: World,
    pub(super) worker: Arc<mapreduce::Worker>,
    pub(super) node: u64,
    pub(super) address: Address,
    pub(super) volume: String,
    pub(super) peers: Peers,
    /// The file system of the session that the worker uses.
    pub(super) fs: Mutex<Arc<Fs>>,
}

impl Member {
    pub(super) fn fs(&self) -> Arc<Fs> {
        Arc::clone(&self.fs.lock())
    }

    /// Jobs find the worker only through its registration.
    pub(super) async fn register(&self, registry: &Registry) -> Result<(), lockservice::Error> {
        let info = json!({ "what": self.address.to_string(), "volume": self.volume });
        let node = self.node.to_string();
        membership::try_register(&self.world, registry, membership::WORKERS, &node, info).await
    }

    /// Starts to close the job history to other users, as each job does at its end.
    pub(super) fn close_history(self: &Arc<Self>) {
        let member = Arc::clone(self);
        self.world.spawn("close job history", async move {
            let snapshots = loop {
                match member.fs().snapshot_listing().await {
                    Ok(listing) => break listing.snapshots,
                    Err(fs::Error::NotSupported) => break Vec::new(),
                    Err(_) => member.world.clock.sleep(RETRY_INTERVAL).await,
                }
            };
            // A standby that has changed refuses its next restore.
            if !snapshots.iter().any(|it| client::is_restore_snapshot(&it.name)) {
                member.worker.close_history();
            }
        });
    }

    /// Whenever the session ends, leaves all jobs, and joins again in the next one that `latest`
    /// returns. Never returns.
    pub(super) async fn follow_sessions(
        self: Arc<Self>,
        latest: impl Fn() -> Option<(Arc<Fs>, Registry)> + Send + Sync,
    ) {
        let clock = &self.world.clock;
        loop {
            let ended = self.fs();
            ended.wait_until_failed().await;
            self.worker.leave();
            tracing::warn!(node = self.node, "the worker's session has ended; its tasks run again");
            let (fs, registry) = loop {
                match latest() {
                    Some(next) if !Arc::ptr_eq(&next.0, &ended) => break next,
                    _ => clock.sleep(RETRY_INTERVAL).await,
                }
            };
            *self.fs.lock() = Arc::clone(&fs);
            let (files, peers) = (Arc::clone(&fs), self.peers.clone());
            self.worker.rejoin(&workers::job_cluster(files, registry.clone(), peers, &self.volume));
            // The volume may have been reverted or restored.
            self.close_history();
            while fs.failure().is_none() {
                let Err(error) = self.register(&registry).await else {
                    background::succeeded();
                    tracing::warn!(node = self.node, "the worker has rejoined the cluster");
                    break;
                };
                background::failed(&error);
                tracing::debug!(%error, "cannot register the worker; retrying");
                clock.sleep(RETRY_INTERVAL).await;
            }
        }
    }
}
