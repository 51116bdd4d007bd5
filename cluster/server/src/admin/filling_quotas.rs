//! The registry's record of the quotas that are nearly used up. Reading all quotas takes too long
//! for each observation, so the leader does it in the background.

use monitor::{QuotaUsage, internal::Warning};
use serde::{Deserialize, Serialize};

const FILLING_PERCENT: u64 = 90;
/// These keep the record within one node of the registry.
const MAX_QUOTAS: usize = 20;
const MAX_NAME_BYTES: usize = 500;

/// It holds no usage, so that it rarely changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct FillingQuotas {
    quotas: Vec<Filling>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Filling {
    volume: String,
    directory: String,
    /// Each limit that is nearly reached, such as `10 GiB`.
    limits: Vec<String>,
}

impl FillingQuotas {
    /// The record after a reading of all volumes. An unreadable volume keeps its entries, and those
    /// that are listed keep their places.
    pub(crate) fn after(&self, volumes: &[(String, Option<Vec<QuotaUsage>>)]) -> Self {
        let mut quotas = Vec::new();
        for (volume, read) in volumes {
            let listed = self.quotas.iter().filter(|it| it.volume == *volume && read.is_none());
            quotas.extend(listed.cloned());
            quotas.extend(read.iter().flatten().filter_map(|it| Filling::of(volume, it)));
        }
        let place = |new: &Filling| self.quotas.iter().position(|it| it.directory == new.directory);
        quotas.sort_by_key(|it| place(it).unwrap_or(usize::MAX));
        quotas.truncate(MAX_QUOTAS);
        Self { quotas }
    }

    pub(crate) fn warnings(&self) -> Vec<Warning> {
        let warning = |Filling { directory, limits, .. }: &Filling| {
            let limits = limits.join(" and ");
            let summary = format!(
                "{directory} has used more than {FILLING_PERCENT}% of its quota of {limits}"
            );
            let remedy = "delete files there, or raise the limit with `plumeria quota set`";
            Warning::new("quota_filling", &format!("quota {directory}"), summary, remedy.to_owned())
                .until_acknowledged(limits)
        };
        self.quotas.iter().map(warning).collect()
    }
}

impl Filling {
    fn of(volume: &str, quota: &QuotaUsage) -> Option<Self> {
        let near = |used: u64, limit: Option<u64>| {
            limit
                .filter(|it| u128::from(used) * 100 > u128::from(*it) * u128::from(FILLING_PERCENT))
        };
        let bytes = near(quota.used_bytes, quota.max_bytes).map(monitor::format::bytes);
        let inodes = near(quota.used_inodes, quota.max_inodes);
        let inodes = inodes.map(|it| monitor::format::count(it, "inode"));
        let limits: Vec<String> = bytes.into_iter().chain(inodes).collect();
        let directory = &quota.directory[..quota.directory.floor_char_boundary(MAX_NAME_BYTES)];
        (!limits.is_empty()).then(|| Self {
            volume: volume.to_owned(),
            directory: directory.to_owned(),
            limits,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn quota(directory: &str, used_bytes: u64, used_inodes: u64) -> QuotaUsage {
        let mut quota = QuotaUsage::default();
        (quota.directory, quota.used_bytes, quota.used_inodes) =
            (directory.to_owned(), used_bytes, used_inodes);
        (quota.max_bytes, quota.max_inodes) = (Some(100), Some(100));
        quota
    }

    #[test]
    fn quota_leaves_the_record_only_when_it_is_seen_below_the_mark() {
        let mut record = FillingQuotas::default();
        let many = (0..30).map(|it| quota(&format!("/{it}"), 99, 0));
        for (read, expected) in [
            (Some(vec![quota("/a", 90, 90), quota("/b", 91, 0), quota("/c", 0, 91)]), ("/b", 2)),
            (None, ("/b", 2)),
            (Some(many.chain([quota("/b", 0, 0), quota("/c", 0, 91)]).collect()), ("/c", 20)),
        ] {
            record = record.after(&[("main".to_owned(), read)]);
            assert_eq!((&*record.quotas[0].directory, record.warnings().len()), expected);
        }
        assert_eq!(record.after(&[]), FillingQuotas::default());
    }
}
