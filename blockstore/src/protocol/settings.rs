//! The settings that an operator changes for the whole cluster while it serves.

use std::time::Duration;

use crate::ids::ServerId;

/// A change of the settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Setting {
    /// From now on, weights follow the sizes of the disks, and groups move off disks that fill up.
    /// A weight other than 100 counts as set by an operator, and stays.
    WeighBySize,
    /// Allows a server to join. Its weight follows its size, if the cluster weighs by size.
    AddServer {
        /// The server's number.
        server: ServerId,
        /// The failure domain; if empty, the server fails independently.
        domain: String,
    },
    /// Replaces the weight that an operator has set by one that follows the server's size.
    AutomaticWeight(ServerId),
    /// Sets [`Rates::repair`].
    RepairRate(Option<u64>),
    /// Sets [`Rates::scrub`].
    ScrubRate(Option<u64>),
    /// Takes the servers out of their chains, and keeps their replicas from being reassigned. Repeat
    /// the request until the servers are down, because a new leader does not continue it.
    BeginMaintenance {
        /// The node number of the machine.
        machine: u64,
        /// The machine's block servers.
        servers: Vec<ServerId>,
        /// The maintenance ends by itself after this time.
        duration: Duration,
    },
    /// Ends the maintenance of the machine with this node number.
    EndMaintenance(u64),
    /// Lets the groups that no running server has continue with the old data of these
    /// [rolled-back servers](crate::map::RolledBackServer). Newer copies are then overwritten.
    AcceptRollback(Vec<ServerId>),
    /// Copies the data of the servers that are down to the others now, also to failure domains that have
    /// a copy. Servers in maintenance keep their replicas.
    ReplaceAbsent,
}

/// Limits for each block server, in bytes per second. Zero means unlimited, and `None` leaves the
/// limit to the configuration files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rates {
    /// The limit on outgoing backfill traffic.
    pub repair: Option<u64>,
    /// The limit on the reads of a scrub.
    pub scrub: Option<u64>,
}

/// A machine that may be switched off without its data being copied elsewhere.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Maintenance {
    /// The node number of the machine.
    pub machine: u64,
    /// The machine's block servers.
    pub servers: Vec<ServerId>,
    /// When the maintenance began, in seconds since 1970.
    pub since: i64,
    /// When it ends by itself, in seconds since 1970.
    pub until: i64,
}

/// An estimate of what [`Setting::WeighBySize`] would do.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reweighting {
    /// The servers that are up and not draining.
    pub servers: Vec<ReweightedServer>,
    /// The replicas of groups that would be copied.
    pub moved_groups: u64,
    /// The bytes of those replicas.
    pub moved_bytes: u64,
    /// The user data that can be written now.
    pub writable: u64,
    /// The user data that could be written afterwards.
    pub writable_after: u64,
}

impl Reweighting {
    /// Whether at least 5 % more could be written afterwards.
    #[must_use]
    pub const fn is_worthwhile(&self) -> bool {
        self.moved_groups > 0
            && self.writable_after.saturating_sub(self.writable) > self.writable / 20
    }
}

/// One server of a [`Reweighting`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReweightedServer {
    /// The server's number.
    pub server: ServerId,
    /// The weight now.
    pub weight: u32,
    /// The weight afterwards.
    pub new_weight: u32,
    /// The number of groups now.
    pub groups: u32,
    /// The number of groups afterwards.
    pub new_groups: u32,
}
