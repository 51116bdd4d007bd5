//! Tracks the progress of repairs, for operators.

use std::{collections::BTreeMap, time::Duration};

use world::Time;
use world::notes::{Topic, note};

use crate::{ids::ServerId, map::Map};

/// The shortest interval over which a backfill rate is measured.
const RATE_SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// The shortest time between two log lines about the progress of a repair.
const PROGRESS_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The backfill backlog of each joiner, as the heads report it.
#[derive(Default)]
pub(super) struct Backlog {
    by_head: BTreeMap<ServerId, Vec<(ServerId, u64)>>,
    /// For each joiner: the time and backlog of the last sample, and the smoothed rate.
    rates: BTreeMap<ServerId, (Time, u64, u64)>,
}

impl Backlog {
    /// Records a head's report.
    pub(super) fn record(&mut self, head: ServerId, backlog: Vec<(ServerId, u64)>, now: Time) {
        let known: Vec<ServerId> = backlog.iter().map(|(joiner, _)| *joiner).collect();
        self.by_head.insert(head, backlog);
        for joiner in known {
            let bytes = self.bytes(joiner);
            let (at, before, rate) = *self.rates.entry(joiner).or_insert((now, bytes, 0));
            let passed = now.since(at);
            if passed >= RATE_SAMPLE_INTERVAL {
                let done = u128::from(before.saturating_sub(bytes)) * 1_000_000_000;
                let sample = u64::try_from(done / passed.as_nanos().max(1)).unwrap_or(u64::MAX);
                let rate = if rate == 0 { sample } else { rate / 2 + sample / 2 };
                self.rates.insert(joiner, (now, bytes, rate));
            }
        }
    }

    /// Drops the report of an expired head.
    pub(super) fn remove_head(&mut self, head: ServerId) {
        self.by_head.remove(&head);
    }

    /// The joiner's backlog in bytes.
    pub(super) fn bytes(&self, joiner: ServerId) -> u64 {
        let of = |rows: &Vec<(ServerId, u64)>| -> u64 {
            rows.iter().filter(|(id, _)| *id == joiner).map(|(_, bytes)| bytes).sum()
        };
        self.by_head.values().map(of).sum()
    }

    /// The joiner's backfill rate in bytes per second.
    pub(super) fn rate(&self, joiner: ServerId) -> u64 {
        self.rates.get(&joiner).map_or(0, |(_, _, rate)| *rate)
    }
}

/// The number of groups that are resyncing, or have a replica that is down or being backfilled.
pub(super) fn unsettled_groups(map: &Map) -> usize {
    map.rows.iter().filter(|row| !row.in_sync || !row.spare.is_empty()).count()
}

/// Logs the beginning, the progress and the end of a repair.
#[derive(Default)]
pub(super) struct RepairLog(Option<Repair>);

struct Repair {
    began: Time,
    logged_at: Time,
    logged_groups: usize,
}

impl RepairLog {
    /// Takes the current result of [`unsettled_groups`].
    pub(super) fn update(&mut self, groups: usize, now: Time) {
        match &mut self.0 {
            None if groups > 0 => {
                tracing::info!(groups, "placement groups need repair or rebalancing");
                note(
                    Topic::Repair,
                    format!("{groups} placement groups need repair or rebalancing"),
                );
                self.0 = Some(Repair { began: now, logged_at: now, logged_groups: groups });
            }
            Some(repair) if groups == 0 => {
                let seconds = now.since(repair.began).as_secs();
                tracing::info!(seconds, "repair finished: all replicas are in sync");
                note(Topic::Repair, format!("all replicas are in sync again, after {seconds} s"));
                self.0 = None;
            }
            Some(repair)
                if groups != repair.logged_groups
                    && now.since(repair.logged_at) >= PROGRESS_LOG_INTERVAL =>
            {
                tracing::info!(groups, "repair continues");
                (repair.logged_at, repair.logged_groups) = (now, groups);
            }
            Some(_) | None => {}
        }
    }
}
