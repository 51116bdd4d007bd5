//! The cluster services that coordinators and workers share.

use std::sync::Arc;

use super::{election::Election, peers::Peers};
use crate::data::files::Files;

/// The services that coordinators and workers use. Cheap to clone.
#[derive(Clone)]
pub struct Cluster {
    /// The file system.
    pub files: Arc<dyn Files>,
    /// Connections to the workers.
    pub peers: Peers,
    /// The coordinator election. Without one, a job dies with the process that submitted it.
    pub ballots: Option<Arc<dyn Election>>,
}
