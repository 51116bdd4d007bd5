//! Who uses the space: volumes, their snapshots, and directory quotas.

use metrics::{Snapshot, catalog};
use serde::{Deserialize, Serialize};

use crate::tree_usage::TreeUsage;

/// The most quotas that are exported as metrics.
const MAX_EXPORTED_QUOTAS: usize = 4096;

/// The usage of a whole cluster.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Usage {
    /// The main volume, then the others by name.
    pub volumes: Vec<VolumeUsage>,
    /// The quotas of all volumes.
    pub quotas: Vec<QuotaUsage>,
    /// The volumes whose quotas could not be read.
    pub volumes_with_unknown_quotas: Vec<String>,
    /// The age of the oldest of the figures.
    pub age_seconds: u64,
    /// The stored reports of `plumeria usage`, each with its age in seconds.
    pub trees: Vec<(TreeUsage, u64)>,
}

/// The usage of one volume. The sizes count one copy, and are `None` unless all block servers have
/// measured them.
#[derive(Clone, Debug, Default, Serialize)]
pub struct VolumeUsage {
    /// The volume's name.
    pub name: String,
    /// The space of the current content.
    pub used_bytes: Option<u64>,
    /// The further space that the volume's snapshots take.
    pub snapshot_bytes: Option<u64>,
    /// The part of both that a clone or the source of a clone has too.
    pub shared_bytes: Option<u64>,
    /// The number of snapshots.
    pub snapshots: u64,
    /// When the newest snapshot was taken, in seconds since 1970.
    pub newest_snapshot: Option<i64>,
    /// The age of that snapshot.
    pub newest_snapshot_age_seconds: Option<u64>,
}

/// The usage of one quota. The JSON form travels between releases, so fields may only be added.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct QuotaUsage {
    /// `/PATH` in the main volume, and `VOLUME:/PATH` in another.
    pub directory: String,
    /// `VOLUME:INODE` of that directory. Empty from a coordinator of 0.6.0.
    pub id: String,
    /// The sum of the sizes of the files.
    pub used_bytes: u64,
    /// The limit on that sum.
    pub max_bytes: Option<u64>,
    /// The number of inodes.
    pub used_inodes: u64,
    /// The limit on that number.
    pub max_inodes: Option<u64>,
}

impl QuotaUsage {
    /// The used share of the limit that is nearer.
    pub(crate) fn share(&self) -> f64 {
        let share = |used: u64, limit: Option<u64>| match limit {
            Some(0) => 1.0,
            Some(limit) => used as f64 / limit as f64,
            None => 0.0,
        };
        share(self.used_bytes, self.max_bytes).max(share(self.used_inodes, self.max_inodes))
    }
}

impl Usage {
    /// The quotas, the fullest first.
    pub(crate) fn fullest_quotas(&self) -> Vec<&QuotaUsage> {
        let mut quotas: Vec<_> = self.quotas.iter().collect();
        quotas.sort_by(|a, b| b.share().total_cmp(&a.share()));
        quotas
    }

    pub(crate) fn collect_metrics(&self, into: &mut Snapshot) {
        let mut set = |metric: catalog::Metric, label: &str, value: Option<u64>| {
            value.into_iter().for_each(|value| into.set_labeled(&metric, label, value));
        };
        for volume in &self.volumes {
            let newest = volume.newest_snapshot.and_then(|time| time.try_into().ok());
            set(catalog::VOLUME_USED, &volume.name, volume.used_bytes);
            set(catalog::VOLUME_SNAPSHOT_BYTES, &volume.name, volume.snapshot_bytes);
            set(catalog::VOLUME_SHARED, &volume.name, volume.shared_bytes);
            set(catalog::VOLUME_SNAPSHOTS, &volume.name, Some(volume.snapshots));
            set(catalog::NEWEST_SNAPSHOT, &volume.name, newest);
        }
        let quotas = self.fullest_quotas().into_iter().filter(|quota| !quota.id.is_empty());
        for quota in quotas.take(MAX_EXPORTED_QUOTAS) {
            set(catalog::QUOTA_USED_BYTES, &quota.id, Some(quota.used_bytes));
            set(catalog::QUOTA_MAX_BYTES, &quota.id, quota.max_bytes);
            set(catalog::QUOTA_USED_INODES, &quota.id, Some(quota.used_inodes));
            set(catalog::QUOTA_MAX_INODES, &quota.id, quota.max_inodes);
        }
    }
}
