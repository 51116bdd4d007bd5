//! The volume map: which servers store each group of chunks, which servers hold leases, and which
//! sessions are fenced.
//!
//! [`Map`] is the replicated state machine, [`MapServer`] the leader's service around it, and
//! [`MapClient`] finds that leader. The map is never on the data path.

pub(crate) mod api;
mod capacity;
mod client;
pub(crate) mod codec;
pub(crate) mod log;
pub(crate) mod machine;
mod replicas;
mod rpc;
mod service;
pub(crate) mod solo_log;
mod weights;

#[cfg(test)]
mod tests;

pub use api::{
    Change, MapError, MapReply, MapRequest, MapService, MapView, Publication, ServerInfo,
    ServerState, ViewUpdate,
};
pub use capacity::volume_space;
pub use client::MapClient;
pub use log::Log;
pub use machine::{MAIN, Map};
pub use replicas::{MAX_HELD_SNAPSHOTS, ReplicaActivity, ReplicaReport};
pub use rpc::{MapRpc, RecoveringNode, RemoteMap, rules};
pub use service::{MapConfig, MapServer};

pub use crate::protocol::{
    journal_loss::{JournalLoss, LossRequest},
    machines::{MachineReport, MachineStatus, RefusedClone, ServerFailure},
    rollback::RolledBackServer,
    settings::{Maintenance, Rates, ReweightedServer, Reweighting, Setting},
};
