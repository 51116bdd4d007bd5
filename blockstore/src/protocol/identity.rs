//! The identity of the volume map: how a block server proves which map its data belongs to, and
//! what the map reports about the servers that refuse it.
//!
//! The rules are in `map::machine::history`, the leader's side in `map::service::admission` and the
//! block server's side in `server::stamps`.

use std::sync::Arc;

use crate::{
    ids::{ChainVersion, ServerId},
    protocol::{
        empty_disk::WaitingServer,
        inventory::Inventory,
        journal_loss::JournalLoss,
        machines::{RefusedClone, ServerFailure},
        rollback::RolledBackServer,
        room::{PausedBackfill, Room},
        settings::{Maintenance, Rates, Reweighting},
    },
};

/// One version of one volume map.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Stamp {
    /// The id of the map, chosen at random when the map is created or upgraded.
    pub map: u128,
    /// The random number of the leadership that produced `version`. A restored copy of the map
    /// reuses version numbers, but never under the same epoch.
    pub epoch: u64,
    /// The version of the map.
    pub version: u64,
}

/// A block that a server stores, as evidence of the chains that the server belongs to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Sample {
    /// The hash of the block's chunk, which determines the group.
    pub hash: u64,
    /// The chain version under which the block was written.
    pub chain: ChainVersion,
}

/// What a block server requires of the map. The leader checks the claim before each call.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Claim {
    /// The random number of the server's data directory.
    pub directory: u128,
    /// The stamp on the server's disk: the highest version that the server has acted on.
    pub recorded: Option<Stamp>,
    /// The newest stamp that this process has received.
    pub received: Option<Stamp>,
    /// Sent with the registration of a server that stores blocks but no stamp.
    pub samples: Vec<Sample>,
    /// Sent after `Answer::SendInventory`, once the server has listed its blocks.
    pub inventory: Option<Arc<Inventory>>,
    /// The part of the hash space that the server has listed so far, in units of 2^-16.
    pub scanned: u16,
}

/// A running block server that refuses the map.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MapRefusal {
    /// The server.
    pub server: ServerId,
    /// The cause and the remedy.
    pub reason: String,
    /// The map may be the wrong one, so the coordinators do not serve it. `false` if the server's
    /// directory is foreign to a map that has its own file system.
    pub suspends: bool,
}

/// Whether the map can be used, and whether its volume may be formatted.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MapStatus {
    /// The current version. `None` until the map has its id.
    pub stamp: Option<Stamp>,
    /// The map records that its volume has a file system; otherwise the volume is new.
    pub formatted: bool,
    /// Servers of the map that have never registered.
    pub absent: Vec<ServerId>,
    /// Servers that refuse the map.
    pub refusals: Vec<MapRefusal>,
    /// Servers that are kept out of their chains because they were persistently slow.
    pub slow: Vec<ServerId>,
    /// Each running server that answers no probe of a peer, and that peer.
    pub broken_paths: Vec<(ServerId, ServerId)>,
    /// Servers that are kept out of their chains because other programs have filled their disks.
    pub filled: Vec<ServerId>,
    /// Servers that wait for their disks.
    pub waiting: Vec<WaitingServer>,
    /// Servers that wait, because they run on old images of their disks.
    pub rolled_back: Vec<RolledBackServer>,
    /// The recoveries that wait for a consent, and the accepted losses that are not acknowledged.
    pub journal_losses: Vec<JournalLoss>,
    /// The copies of running block servers that were refused.
    pub clones: Vec<RefusedClone>,
    /// The servers of any role that do not stay running.
    pub failures: Vec<ServerFailure>,
    /// The machines that are in maintenance.
    pub maintenance: Vec<Maintenance>,
    /// The limits that an operator has set for all block servers.
    pub rates: Rates,
    /// Weights follow the sizes of the disks.
    pub weighs_by_size: bool,
    /// The servers whose weights an operator has set, if the others follow their sizes.
    pub fixed_weights: Vec<ServerId>,
    /// What weighing by size would do, until the cluster does that.
    pub reweighting: Option<Reweighting>,
    /// The version of the map at the last accepted loss or disaster recovery, or zero. Either may have
    /// changed the bytes of existing snapshots.
    pub last_loss: u64,
    /// Empty from a leader before version 10.
    pub room: Room,
    /// The servers whose backfills wait for room.
    pub paused_backfills: Vec<PausedBackfill>,
}

impl MapStatus {
    /// Why the coordinators do not serve the map, if they do not.
    #[must_use]
    pub fn suspension(&self) -> Option<&str> {
        self.refusals.iter().find(|refusal| refusal.suspends).map(|refusal| &*refusal.reason)
    }
}
