//! Decides which backups a prune keeps. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use time::OffsetDateTime;

use crate::{
    format::{ancestry::Ancestry, manifest::Summary},
    lineage::heads,
};

const HOUR: i64 = 3600;
const DAY: i64 = 24 * HOUR;
/// The first Monday after 1 January 1970.
const FIRST_MONDAY: i64 = 4 * DAY;

/// How many backups of each volume are kept. A backup is kept if any rule keeps it. The rule of a
/// period keeps the newest backup of each of the latest periods that have one, in UTC.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Retention {
    /// The newest backups.
    pub last: u32,
    /// Hours.
    pub hourly: u32,
    /// Days.
    pub daily: u32,
    /// Weeks, which start on Monday.
    pub weekly: u32,
    /// Months.
    pub monthly: u32,
    /// Years.
    pub yearly: u32,
}

impl Retention {
    /// Whether each of `backups`, which are listed in the order of their sequence numbers, is kept.
    /// Without a rule, all are. Only a later state of the same volume displaces a backup.
    pub(crate) fn keeps(&self, backups: &[&Summary]) -> Vec<bool> {
        let mut is_kept = vec![*self == Self::default(); backups.len()];
        let mut volumes: BTreeMap<(&str, &str), Vec<usize>> = BTreeMap::new();
        for (position, Summary { volume, .. }) in backups.iter().enumerate() {
            volumes.entry((&volume.identity, &volume.name)).or_default().push(position);
        }
        for positions in volumes.values() {
            let all: Vec<Ancestry> = positions.iter().map(|it| backups[*it].ancestry()).collect();
            for head in heads(&all) {
                let chain = all[head].ancestors(&all);
                let times: Vec<i64> = chain.iter().map(|it| all[*it].point.time).collect();
                for (member, keeps) in chain.into_iter().zip(self.keeps_of_chain(&times)) {
                    is_kept[positions[member]] |= keeps;
                }
            }
            // Whatever its ancestry says, the last backup may be the only one of the live data.
            positions.last().into_iter().for_each(|last| is_kept[*last] = true);
        }
        is_kept
    }

    /// `times` are those of successive states of a volume, the newest first.
    fn keeps_of_chain(&self, times: &[i64]) -> Vec<bool> {
        let limits = [self.last, self.hourly, self.daily, self.weekly, self.monthly, self.yearly];
        let mut filled: [BTreeSet<i64>; 6] = Default::default();
        let keeps = |(position, time): (usize, &i64)| {
            let rules = filled.iter_mut().zip(limits).zip(periods(position, *time));
            rules.fold(false, |is_kept, ((filled, limit), period)| {
                is_kept | (filled.len() < limit as usize && filled.insert(period))
            })
        };
        times.iter().enumerate().map(keeps).collect()
    }
}

/// For each rule, the number of the period that a backup lies in.
fn periods(position: usize, time: i64) -> [i64; 6] {
    let date = OffsetDateTime::from_unix_timestamp(time).unwrap_or(OffsetDateTime::UNIX_EPOCH);
    let (year, month) = (i64::from(date.year()), i64::from(u8::from(date.month())));
    let week = time.saturating_sub(FIRST_MONDAY).div_euclid(7 * DAY);
    [position as i64, time.div_euclid(HOUR), time.div_euclid(DAY), week, 12 * year + month, year]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::manifest::{Origin, SnapshotInfo};

    /// A Thursday, 2030-01-31 00:00.
    const START: i64 = 1_896_048_000;

    fn kept(retention: Retention, backups: &[(&str, i64)]) -> Vec<usize> {
        let summary = |(sequence, (volume, hours)): (u64, &(&str, i64))| {
            let snapshot = SnapshotInfo::new(String::new(), String::new(), START + hours * HOUR);
            Summary::new(sequence, Origin::new("main".into(), volume.to_string(), None), snapshot)
        };
        let summaries: Vec<_> = (0..).zip(backups).map(summary).collect();
        let is_kept = retention.keeps(&summaries.iter().collect::<Vec<_>>());
        (0..backups.len()).filter(|position| is_kept[*position]).collect()
    }

    #[test]
    fn each_rule_keeps_the_newest_of_its_periods() {
        // Thursday twice, Friday 1 February, Sunday, and Monday twice.
        let backups = [0, 23, 24, 95, 96, 97].map(|hours| ("a", hours));
        let none = Retention::default();
        assert_eq!(kept(none, &backups), [0, 1, 2, 3, 4, 5]);
        assert_eq!(kept(Retention { last: 2, ..none }, &backups), [4, 5]);
        assert_eq!(kept(Retention { hourly: 3, ..none }, &backups), [3, 4, 5]);
        assert_eq!(kept(Retention { daily: 4, ..none }, &backups), [1, 2, 3, 5]);
        assert_eq!(kept(Retention { weekly: 9, ..none }, &backups), [3, 5]);
        assert_eq!(kept(Retention { monthly: 9, ..none }, &backups), [1, 5]);
        assert_eq!(kept(Retention { yearly: 9, last: 2, ..none }, &backups), [4, 5]);
    }

    #[test]
    fn volumes_of_one_name_do_not_displace_each_other() {
        let backups = [("a", 0), ("a", 1), ("b", 2), ("b", 3)];
        assert_eq!(kept(Retention { last: 1, ..Retention::default() }, &backups), [1, 3]);
    }

    #[test]
    fn newest_backup_is_kept_although_the_clock_went_back() {
        let backups = [("a", 1_000_000), ("a", 0)];
        assert_eq!(kept(Retention { daily: 1, ..Retention::default() }, &backups), [0, 1]);
    }
}
