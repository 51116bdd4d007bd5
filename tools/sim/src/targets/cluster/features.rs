//! The features of the product that a schedule uses.

use blockstore::quorum::Quorum;

use super::Scope;
use crate::runtime::rng::Rng;

/// What a schedule does besides the basic workload and the faults.
#[derive(Clone, Copy, Debug)]
pub(super) struct Features {
    /// The clients take, clone and delete snapshots.
    pub(super) takes_snapshots: bool,
    pub(super) has_read_replica: bool,
    /// A client backs the volume up, and restores the backups into another volume. Other processes
    /// share a repository.
    pub(super) has_backups: bool,
    /// The clients set, change and remove a quota on the workload's tree.
    pub(super) has_quota: bool,
    pub(super) renames_directories: bool,
    /// An operator changes the block servers and reverts the volume.
    pub(super) has_operator: bool,
    /// Some tasks of the operator are the loss of the coordinators and a disaster recovery.
    pub(super) has_disasters: bool,
    /// The servers run in node directories, which record that a disk was formatted.
    pub(super) records_disks: bool,
    pub(super) quorum: Quorum,
    /// Most mounts wait through outages, and the schedule has some.
    pub(super) has_outages: bool,
    /// The daemons of mounts are replaced.
    pub(super) has_reloads: bool,
    /// Every other client starts on a slow link, which lasts until the network is healed.
    pub(super) has_slow_clients: bool,
    /// The coordinators record the cluster's history.
    pub(super) has_history: bool,
}

impl Features {
    /// In a cluster, each feature is chosen independently, so that all combinations occur.
    pub(super) fn choose(seed: u64, scope: Scope) -> Self {
        let mut rng = Rng::new(seed ^ 0xfea7);
        match scope {
            Scope::Cluster => Self {
                takes_snapshots: rng.chance(30),
                has_read_replica: rng.chance(35),
                has_backups: Rng::new(seed ^ 0xbac1).chance(30),
                has_quota: rng.chance(50),
                renames_directories: rng.chance(60),
                has_operator: rng.chance(70),
                quorum: if rng.chance(15) { Quorum::FourOfSix } else { Quorum::Majority },
                records_disks: rng.chance(50),
                has_disasters: rng.chance(30),
                has_outages: rng.chance(70),
                has_reloads: rng.chance(50),
                has_slow_clients: rng.chance(25),
                has_history: rng.chance(25),
            },
            Scope::Files => Self {
                takes_snapshots: seed % 4 == 1,
                has_read_replica: seed % 4 == 3,
                has_backups: false,
                has_quota: false,
                renames_directories: false,
                has_operator: false,
                quorum: Quorum::Majority,
                records_disks: false,
                has_disasters: false,
                has_outages: rng.chance(50),
                has_reloads: rng.chance(50),
                has_slow_clients: rng.chance(25),
                has_history: false,
            },
        }
    }
}
