//! The settings with which the coordinators start the volume map.

use std::{collections::BTreeSet, time::Duration};

use crate::ids::{GroupBits, ServerId};

/// The configuration of the volume map, which must be the same on all coordinators.
#[derive(Clone, Debug)]
pub struct MapConfig {
    /// The cluster's number.
    pub cluster: u128,
    /// The initial block servers.
    pub servers: BTreeSet<ServerId>,
    /// Copies of each group. Limited to the number of servers, except with
    /// [`MapServer::open_for_growth`](crate::map::MapServer::open_for_growth).
    pub replication: u8,
    /// The initial number of groups.
    pub bits: GroupBits,
    /// The target number of replicas per server, which spreads a server's load and repair over all
    /// others. Below the target, groups are split.
    pub spread: u64,
    /// How long a block server may act without a renewal; see [`MapConfig::lease_for`].
    pub lease: Duration,
    /// How long a server may be down before its replicas are reassigned.
    pub replace: Duration,
    /// Each server's backfill rate limit in bytes per second, unless
    /// [`Rates::repair`](crate::map::Rates::repair) is set. Zero means unlimited.
    pub rate: u64,
}

impl MapConfig {
    /// The default for `replace`: long enough that a reboot does not cause a whole disk to be
    /// copied.
    pub const REPLACE: Duration = Duration::from_secs(600);

    /// The default for `spread`.
    pub const SPREAD: u64 = 100;

    /// The block server lease that suits a session lease of `session`.
    #[must_use]
    pub fn lease_for(session: Duration) -> Duration {
        (session / 3).max(Duration::from_secs(1))
    }
}
