//! Records the mounts' writes to the virtual disk per sector, and checks each read against them.
//!
//! A lost write, a repeated write and a late write of a fenced session all make a sector older than
//! it should be. [`disk_read`], [`write_once`] and [`fenced`] report these cases. If all servers
//! may lose power, only flushed writes count.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    time::Duration,
};

use blockstore::{PAGE, SECTOR, protocol::message::checksum};

use super::{
    CheckResults, disk_read, fenced,
    sector_read::{MissedChange, SectorRead},
    write_once,
};

/// A sector's checksum, or zero if the sector contains only zeros.
type Value = u32;

/// A write or discard.
struct Change {
    session: u64,
    start: Duration,
    /// `None` until the change is acknowledged.
    end: Option<Duration>,
    durable: bool,
}

/// Identifies a write or discard.
#[derive(Clone, Copy)]
pub(in crate::targets::cluster) struct ChangeId(usize);

/// The value that a change wrote to one sector.
struct Written {
    by: ChangeId,
    value: Value,
    /// Whether any read has returned this value.
    was_read: bool,
}

/// All writes to one virtual disk.
#[derive(Default)]
pub(in crate::targets::cluster) struct DiskHistory {
    lossy: bool,
    changes: Vec<Change>,
    sectors: BTreeMap<u64, Vec<Written>>,
    /// By session: the start of its latest completed flush.
    flushed: BTreeMap<u64, Duration>,
    fenced: BTreeMap<u64, Duration>,
    /// When a disaster recovery fenced all sessions below this one.
    fenced_below: BTreeMap<u64, Duration>,
    /// The periods from before a snapshot until after the revert to it.
    pub(in crate::targets::cluster) reverted: Vec<Range<Duration>>,
    pub(in crate::targets::cluster) results: CheckResults,
}

static ZEROS: [u8; SECTOR as usize] = [0; SECTOR as usize];

fn value(sector: &[u8]) -> Value {
    // Unwritten sectors also read as zeros.
    if sector == &ZEROS[..sector.len()] { 0 } else { checksum(sector).max(1) }
}

impl DiskHistory {
    /// Creates an empty history. `lossy` says that all servers may lose power at once.
    pub(in crate::targets::cluster) fn new(lossy: bool) -> Self {
        Self { lossy, ..Self::default() }
    }

    fn begin(&mut self, session: u64, start: Duration, durable: bool) -> ChangeId {
        self.changes.push(Change { session, start, end: None, durable });
        ChangeId(self.changes.len() - 1)
    }

    /// Records a write before it is sent.
    pub(in crate::targets::cluster) fn write(
        &mut self,
        (session, now): (u64, Duration),
        at: u64,
        bytes: &[u8],
        durable: bool,
    ) -> ChangeId {
        let id = self.begin(session, now, durable);
        for (sector, bytes) in (at..).step_by(SECTOR as usize).zip(bytes.chunks(SECTOR as usize)) {
            let written = Written { by: id, value: value(bytes), was_read: false };
            self.sectors.entry(sector).or_default().push(written);
        }
        id
    }

    /// Records a discard before it is sent. Unwritten sectors need no entry.
    pub(in crate::targets::cluster) fn discard(
        &mut self,
        (session, now): (u64, Duration),
        at: u64,
        length: u64,
    ) -> ChangeId {
        let id = self.begin(session, now, false);
        for (_, written) in self.sectors.range_mut(at..at.saturating_add(length)) {
            written.push(Written { by: id, value: 0, was_read: false });
        }
        id
    }

    /// Records the acknowledgement of a change.
    pub(in crate::targets::cluster) fn done(&mut self, id: ChangeId, now: Duration) {
        self.changes[id.0].end = Some(now);
        let change = &self.changes[id.0];
        let Some(fence) = self.fenced_at(change.session) else { return };
        let violation = fenced::violation(change.session, (fence, change.start, now));
        self.results.record(fenced::NAME, violation);
    }

    /// Records the completion of a flush that started at `began`.
    pub(in crate::targets::cluster) fn flushed(&mut self, session: u64, began: Duration) {
        let last = self.flushed.entry(session).or_default();
        *last = began.max(*last);
    }

    /// Records that a session is fenced.
    pub(in crate::targets::cluster) fn fence(&mut self, session: u64, now: Duration) {
        self.fenced.entry(session).or_insert(now);
        self.results.record(fenced::NAME, None);
    }

    /// Records that all sessions below `session` are fenced.
    pub(in crate::targets::cluster) fn fence_below(&mut self, session: u64, now: Duration) {
        self.fenced_below.entry(session).or_insert(now);
    }

    fn fenced_at(&self, session: u64) -> Option<Duration> {
        let bounds = self.fenced_below.iter().filter(|(bound, _)| session < **bound);
        bounds.map(|(_, at)| at).chain(self.fenced.get(&session)).copied().min()
    }

    /// Allows the changes from now on to disappear.
    pub(in crate::targets::cluster) fn begin_reverted_period(&mut self, now: Duration) {
        self.reverted.push(now..Duration::MAX);
    }

    /// Records the completion of a revert.
    pub(in crate::targets::cluster) fn end_reverted_period(&mut self, now: Duration) {
        self.reverted.last_mut().expect("a period has begun").end = now;
    }

    /// Returns the latest time at which a change can take effect: its acknowledgement or its
    /// session's fence.
    fn latest_effect(&self, change: &Change) -> Duration {
        let fence = self.fenced_at(change.session).unwrap_or(Duration::MAX);
        change.end.unwrap_or(Duration::MAX).min(fence)
    }

    /// Returns whether the change started before its session was fenced.
    fn can_take_effect(&self, id: ChangeId) -> bool {
        let change = &self.changes[id.0];
        self.latest_effect(change) >= change.start
    }

    fn must_be_visible(&self, change: &Change, before: Duration) -> bool {
        let flushed = || self.flushed.get(&change.session).copied().unwrap_or_default();
        let Some(end) = change.end.filter(|end| *end < before) else { return false };
        (!self.lossy || change.durable || end < flushed())
            && !self.reverted.iter().any(|period| period.start <= end && change.start < period.end)
    }

    /// Checks the result of a read that started at `began`.
    pub(in crate::targets::cluster) fn read(&mut self, began: Duration, at: u64, bytes: &[u8]) {
        let (mut unknown, mut reverted) = (None, None);
        for (sector, bytes) in (at..).step_by(SECTOR as usize).zip(bytes.chunks(SECTOR as usize)) {
            let seen = value(bytes);
            if self.is_latest(sector, seen) {
                continue;
            }
            let found = self.analyze(sector, seen, began);
            unknown = unknown.or_else(|| disk_read::violation(&found));
            reverted = reverted.or_else(|| write_once::violation(&found));
        }
        self.results.record(disk_read::NAME, unknown);
        self.results.record(write_once::NAME, reverted);
    }

    /// The fast path: returns whether `seen` is the sector's most recently written value.
    fn is_latest(&mut self, sector: u64, seen: Value) -> bool {
        let Some(last) = self.sectors.get_mut(&sector).and_then(|all| all.last_mut()) else {
            return seen == 0;
        };
        last.was_read |= last.value == seen;
        let (by, value) = (last.by, last.value);
        value == seen && self.can_take_effect(by)
    }

    fn analyze(&mut self, sector: u64, seen: Value, began: Duration) -> SectorRead {
        let written = self.sectors.get(&sector).map_or(&[][..], Vec::as_slice);
        let changes = || written.iter().map(|one| (&self.changes[one.by.0], one));
        let same = changes().filter(|(_, one)| one.value == seen);
        let last = same.map(|(change, _)| self.latest_effect(change)).max();
        // Zero is the initial value.
        let as_of = last.or((seen == 0).then_some(Duration::ZERO));
        let newer = changes().find(|(change, one)| {
            one.value != seen
                && change.start > as_of.unwrap_or_default()
                && self.must_be_visible(change, began)
        });
        let missing = newer.map(|(change, one)| MissedChange {
            session: change.session,
            began: change.start,
            was_read: one.was_read,
        });
        SectorRead { sector, began, as_of, missing }
    }

    /// Returns the offsets of all written pages.
    pub(in crate::targets::cluster) fn pages(&self) -> BTreeSet<u64> {
        self.sectors.keys().map(|sector| sector / PAGE * PAGE).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::{DiskHistory, Duration, disk_read, fenced, write_once};

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn violated(blocks: &DiskHistory) -> Option<&'static str> {
        blocks.results.violation.as_ref().map(|(name, _)| *name)
    }

    fn written_twice(lossy: bool) -> DiskHistory {
        let mut blocks = DiskHistory::new(lossy);
        for (second, byte) in [(1, 7), (3, 8)] {
            let id = blocks.write((1, at(second)), 512, &[byte; 512], false);
            blocks.done(id, at(second + 1));
        }
        blocks
    }

    #[test]
    fn only_unflushed_writes_may_be_lost() {
        let mut strict = written_twice(false);
        strict.read(at(9), 512, &[7; 512]);
        assert_eq!(violated(&strict), Some(disk_read::NAME));
        let mut twice = written_twice(false);
        twice.read(at(9), 512, &[8; 512]);
        assert_eq!(violated(&twice), None);
        twice.read(at(9), 512, &[7; 512]);
        assert_eq!(violated(&twice), Some(write_once::NAME), "an overwritten value reappeared");
        let mut lossy = written_twice(true);
        lossy.read(at(9), 512, &[7; 512]);
        assert_eq!(violated(&lossy), None);
        lossy.flushed(1, at(8));
        lossy.read(at(9), 512, &[7; 512]);
        assert_eq!(violated(&lossy), Some(disk_read::NAME));
    }

    #[test]
    fn detects_bytes_never_written() {
        let mut blocks = written_twice(true);
        blocks.read(at(9), 0, &[0; 512]);
        assert_eq!(violated(&blocks), None);
        blocks.read(at(9), 0, &[8; 512]);
        assert_eq!(violated(&blocks), Some(disk_read::NAME));
    }

    #[test]
    fn detects_write_acked_after_fence() {
        let mut blocks = written_twice(false);
        let before = blocks.write((1, at(5)), 512, &[9; 512], false);
        blocks.fence(1, at(6));
        blocks.done(before, at(7));
        assert_eq!(violated(&blocks), None);
        let after = blocks.write((1, at(8)), 512, &[9; 512], false);
        blocks.done(after, at(9));
        assert_eq!(violated(&blocks), Some(fenced::NAME));
    }
}
