//! The registry's record of the quotas that are nearly used up. Reading all quotas takes too long
//! for each observation, so the leader does it in the background.

use monitor::{QuotaUsage, Warning};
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
    /// The number of further ones.
    unlisted: usize,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Filling {
    volume: String,
    directory: String,
    /// Each limit that is nearly reached, such as `10 GiB`.
    limits: Vec<String>,
    /// When it was first listed, in seconds since 1970. An earlier receipt does not hold for it.
    since: i64,
}

impl FillingQuotas {
    /// The record after a reading of all volumes. An unreadable volume keeps its entries, and those
    /// that are listed keep their places.
    pub(crate) fn after(&self, volumes: &[(String, Option<Vec<QuotaUsage>>)], now: i64) -> Self {
        let mut quotas = Vec::new();
        for (volume, read) in volumes {
            let listed = self.quotas.iter().filter(|it| it.volume == *volume && read.is_none());
            quotas.extend(listed.cloned());
            quotas.extend(read.iter().flatten().filter_map(|it| Filling::of(volume, it)));
        }
        for new in &mut quotas {
            let old = self.quotas.iter().find(|it| it.directory == new.directory);
            new.since = old.map_or(now, |it| it.since);
        }
        quotas.sort_by_key(|it| it.since);
        let unlisted = quotas.len().saturating_sub(MAX_QUOTAS);
        quotas.truncate(MAX_QUOTAS);
        Self { quotas, unlisted }
    }

    pub(crate) fn warnings(&self) -> Vec<Warning> {
        let warning = |subject: &str, summary| {
            let remedy = "delete files there, or raise the limit with `plumeria quota set`";
            Warning::new("quota_filling", subject, summary, remedy.to_owned())
        };
        let listed = self.quotas.iter().map(|Filling { directory, limits, since, .. }| {
            let limits = limits.join(" and ");
            let summary = format!(
                "{directory} has used more than {FILLING_PERCENT}% of its quota of {limits}"
            );
            // The subject must survive being printed in a command.
            let name =
                directory.replace(|it: char| !it.is_alphanumeric() && !"/:._- ".contains(it), "?");
            warning(&format!("quota {name}"), summary)
                .until_acknowledged(format_args!("{limits} {since}"))
        });
        let rest = (self.unlisted > 0).then(|| {
            let count = monitor::format::count(self.unlisted as u64, "further quota");
            let summary =
                format!("more than {FILLING_PERCENT}% is used of {count}; see `plumeria quota ls`");
            warning("further quotas", summary).until_acknowledged(self.unlisted)
        });
        listed.chain(rest).collect()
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
            since: 0,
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
        let first = vec![quota("/a", 90, 90), quota("/b", 91, 0), quota("/c", 0, 91)];
        for (now, read, expected) in [
            (1, Some(first.clone()), ("/b", 1, 2)),
            (2, None, ("/b", 1, 2)),
            (3, Some(many.chain([quota("/b", 0, 0), quota("/c", 0, 91)]).collect()), ("/c", 1, 21)),
            (4, Some(first[..2].to_vec()), ("/b", 4, 1)),
        ] {
            record = record.after(&[("main".to_owned(), read)], now);
            let Filling { directory, since, .. } = &record.quotas[0];
            assert_eq!((&**directory, *since, record.warnings().len()), expected);
        }
        assert_eq!(record.after(&[], 5), FillingQuotas::default());
    }
}
