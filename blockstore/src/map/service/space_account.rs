//! The leader's estimate of the space that it can grant.

use std::{collections::VecDeque, time::Duration};

use world::Time;

/// The servers' last reports, less what sessions wrote since.
#[derive(Default)]
pub(super) struct SpaceAccount {
    pub(super) total: Option<Total>,
    /// Heartbeats since `total` was computed.
    pub(super) reports: usize,
    /// Bytes that sessions recently wrote, oldest first, each with the time until which the servers'
    /// reports may omit them.
    unreported: VecDeque<(Time, u64)>,
    unreported_bytes: u128,
}

/// The available space according to the servers' reports.
#[derive(Clone, Copy)]
pub(super) struct Total {
    pub(super) map_version: u64,
    pub(super) bytes: u64,
    pub(super) oldest_report: Time,
}

impl SpaceAccount {
    pub(super) const fn note_report(&mut self) {
        self.reports += 1;
    }

    /// Records that a session wrote `spent` bytes, and returns the space that is left of `total`.
    pub(super) fn available(
        &mut self,
        total: Total,
        spent: u64,
        now: Time,
        lease: Duration,
    ) -> u64 {
        // A write is committed before its session mentions it, so later reports include it.
        let is_reported = |until: Time| until < total.oldest_report + lease || until <= now;
        while let Some((_, bytes)) = self.unreported.pop_front_if(|entry| is_reported(entry.0)) {
            self.unreported_bytes -= u128::from(bytes);
        }
        if spent > 0 {
            self.unreported.push_back((now + lease, spent));
            self.unreported_bytes += u128::from(spent);
        }
        total.bytes.saturating_sub(u64::try_from(self.unreported_bytes).unwrap_or(u64::MAX))
    }
}
