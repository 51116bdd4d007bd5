//! The part of a worker that ends with its session in the cluster.

use std::sync::Arc;

use tokio::sync::watch;
use world::World;

use super::StandbyHost;
use crate::protocol::{cluster::Cluster, history::History};

/// One session of a worker. Dropping it stops its standbys.
pub(super) struct Session {
    pub(super) cluster: Cluster,
    pub(super) standbys: Arc<dyn StandbyHost>,
    pub(super) history: History,
    /// Set when the worker is shutting down, or has lost the session.
    pub(super) leaving: watch::Sender<bool>,
    /// Random, so that coordinators can detect a restart and the loss of the worker's attempts.
    pub(super) incarnation: u64,
}

impl Session {
    pub(super) fn new(world: &World, cluster: &Cluster, standbys: Arc<dyn StandbyHost>) -> Self {
        Self {
            cluster: cluster.clone(),
            standbys,
            history: History::new(world, &cluster.files),
            leaving: watch::Sender::default(),
            incarnation: world.rng().next_u64(),
        }
    }
}
