//! What a cluster's mounts wrote to the virtual disk, sector by sector, and what each read found of it. What must hold of that
//! is judged by [`disk_read`], [`write_once`] and [`fenced`]: a write that is lost, one that happens twice, and one of a fenced session
//! that lands late all show as an older sector than there should be. Where all servers may lose power, only what was flushed
//! counts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use blockstore::message::checksum;
use blockstore::{PAGE, SECTOR};

use super::{Findings, disk_read, fenced, write_once};

/// The content of a sector: its checksum, or zero for zeros.
type Value = u32;

/// A write or discard.
struct Change {
    session: u64,
    start: Duration,
    /// `None`: nobody was told that it is done.
    end: Option<Duration>,
    durable: bool,
}

/// Names a change.
#[derive(Clone, Copy)]
pub(in crate::targets::cluster) struct ChangeId(usize);

/// What a change left in a sector.
struct Written {
    by: ChangeId,
    value: Value,
    /// A read has shown it.
    shown: bool,
}

/// A change that a read did not show although it was done before.
pub(in crate::targets::cluster) struct Missing {
    pub(in crate::targets::cluster) session: u64,
    pub(in crate::targets::cluster) began: Duration,
    /// Another read had shown it.
    pub(in crate::targets::cluster) shown: bool,
}

/// What a read found in a sector.
pub(in crate::targets::cluster) struct Found {
    pub(in crate::targets::cluster) sector: u64,
    /// When the read began.
    pub(in crate::targets::cluster) began: Duration,
    /// Until when the latest change that left this could happen; `None` if nobody ever wrote it there.
    pub(in crate::targets::cluster) as_of: Option<Duration>,
    pub(in crate::targets::cluster) missing: Option<Missing>,
}

/// All that was written to one virtual disk.
#[derive(Default)]
pub(in crate::targets::cluster) struct Blocks {
    lossy: bool,
    changes: Vec<Change>,
    sectors: BTreeMap<u64, Vec<Written>>,
    /// By session: when its last flush began that was answered.
    flushed: BTreeMap<u64, Duration>,
    fenced: BTreeMap<u64, Duration>,
    pub(in crate::targets::cluster) findings: Findings,
}

static ZEROS: [u8; SECTOR as usize] = [0; SECTOR as usize];

fn value(sector: &[u8]) -> Value {
    // Zeros are what was never written, too.
    if sector == &ZEROS[..sector.len()] { 0 } else { checksum(sector).max(1) }
}

impl Blocks {
    /// A disk on which nothing was written. `lossy`: all servers may lose power at once.
    pub(in crate::targets::cluster) fn new(lossy: bool) -> Self {
        Self { lossy, ..Self::default() }
    }

    fn begin(&mut self, session: u64, start: Duration, durable: bool) -> ChangeId {
        self.changes.push(Change { session, start, end: None, durable });
        ChangeId(self.changes.len() - 1)
    }

    /// A write is about to be sent.
    pub(in crate::targets::cluster) fn write(
        &mut self,
        (session, now): (u64, Duration),
        at: u64,
        bytes: &[u8],
        durable: bool,
    ) -> ChangeId {
        let id = self.begin(session, now, durable);
        for (sector, bytes) in (at..).step_by(SECTOR as usize).zip(bytes.chunks(SECTOR as usize)) {
            let written = Written { by: id, value: value(bytes), shown: false };
            self.sectors.entry(sector).or_default().push(written);
        }
        id
    }

    /// A discard is about to be sent. What nobody wrote is zeros already.
    pub(in crate::targets::cluster) fn discard(
        &mut self,
        (session, now): (u64, Duration),
        at: u64,
        length: u64,
    ) -> ChangeId {
        let id = self.begin(session, now, false);
        for (_, written) in self.sectors.range_mut(at..at.saturating_add(length)) {
            written.push(Written { by: id, value: 0, shown: false });
        }
        id
    }

    /// A change was answered.
    pub(in crate::targets::cluster) fn done(&mut self, id: ChangeId, now: Duration) {
        let change = &mut self.changes[id.0];
        change.end = Some(now);
        let Some(fence) = self.fenced.get(&change.session) else { return };
        let wrong = fenced::wrong(change.session, (*fence, change.start, now));
        self.findings.judge(fenced::NAME, wrong);
    }

    /// A flush that began then was answered.
    pub(in crate::targets::cluster) fn flushed(&mut self, session: u64, began: Duration) {
        let last = self.flushed.entry(session).or_default();
        *last = began.max(*last);
    }

    /// A session is fenced.
    pub(in crate::targets::cluster) fn fence(&mut self, session: u64, now: Duration) {
        self.fenced.entry(session).or_insert(now);
        self.findings.judge(fenced::NAME, None);
    }

    /// When a change was over at the latest: what a fenced session was not told of by then never happens.
    fn over(&self, change: &Change) -> Duration {
        let fence = self.fenced.get(&change.session).copied().unwrap_or(Duration::MAX);
        change.end.unwrap_or(Duration::MAX).min(fence)
    }

    /// Whether it could still happen when it began.
    fn is_open(&self, id: ChangeId) -> bool {
        let change = &self.changes[id.0];
        self.over(change) >= change.start
    }

    fn counts(&self, change: &Change, before: Duration) -> bool {
        let flushed = || self.flushed.get(&change.session).copied().unwrap_or_default();
        change
            .end
            .is_some_and(|end| end < before && (!self.lossy || change.durable || end < flushed()))
    }

    /// A read that began then has this answer.
    pub(in crate::targets::cluster) fn read(&mut self, began: Duration, at: u64, bytes: &[u8]) {
        let (mut unknown, mut again) = (None, None);
        for (sector, bytes) in (at..).step_by(SECTOR as usize).zip(bytes.chunks(SECTOR as usize)) {
            let seen = value(bytes);
            if self.is_latest(sector, seen) {
                continue;
            }
            let found = self.look(sector, seen, began);
            unknown = unknown.or_else(|| disk_read::wrong(&found));
            again = again.or_else(|| write_once::wrong(&found));
        }
        self.findings.judge(disk_read::NAME, unknown);
        self.findings.judge(write_once::NAME, again);
    }

    /// Mostly a sector has what was written last, and nothing can be newer.
    fn is_latest(&mut self, sector: u64, seen: Value) -> bool {
        let Some(last) = self.sectors.get_mut(&sector).and_then(|all| all.last_mut()) else {
            return seen == 0;
        };
        last.shown |= last.value == seen;
        let (by, value) = (last.by, last.value);
        value == seen && self.is_open(by)
    }

    fn look(&mut self, sector: u64, seen: Value, began: Duration) -> Found {
        let written = self.sectors.get(&sector).map_or(&[][..], Vec::as_slice);
        let changes = || written.iter().map(|one| (&self.changes[one.by.0], one));
        let same = changes().filter(|(_, one)| one.value == seen);
        let last = same.map(|(change, _)| self.over(change)).max();
        // Zeros were there before anybody wrote.
        let as_of = last.or((seen == 0).then_some(Duration::ZERO));
        let newer = changes().find(|(change, one)| {
            one.value != seen
                && change.start > as_of.unwrap_or_default()
                && self.counts(change, began)
        });
        let missing = newer.map(|(change, one)| Missing {
            session: change.session,
            began: change.start,
            shown: one.shown,
        });
        Found { sector, began, as_of, missing }
    }

    /// The pages in which anything was written.
    pub(in crate::targets::cluster) fn pages(&self) -> BTreeSet<u64> {
        self.sectors.keys().map(|sector| sector / PAGE * PAGE).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::{Blocks, Duration, disk_read, fenced, write_once};

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn found(blocks: &Blocks) -> Option<&'static str> {
        blocks.findings.found.as_ref().map(|(name, _)| *name)
    }

    fn written_twice(lossy: bool) -> Blocks {
        let mut blocks = Blocks::new(lossy);
        for (second, byte) in [(1, 7), (3, 8)] {
            let id = blocks.write((1, at(second)), 512, &[byte; 512], false);
            blocks.done(id, at(second + 1));
        }
        blocks
    }

    #[test]
    fn what_was_overwritten_may_show_only_where_power_went_before_a_flush() {
        let mut strict = written_twice(false);
        strict.read(at(9), 512, &[7; 512]);
        assert_eq!(found(&strict), Some(disk_read::NAME));
        let mut twice = written_twice(false);
        twice.read(at(9), 512, &[8; 512]);
        assert_eq!(found(&twice), None);
        twice.read(at(9), 512, &[7; 512]);
        assert_eq!(found(&twice), Some(write_once::NAME), "it was gone, and came back");
        let mut lossy = written_twice(true);
        lossy.read(at(9), 512, &[7; 512]);
        assert_eq!(found(&lossy), None);
        lossy.flushed(1, at(8));
        lossy.read(at(9), 512, &[7; 512]);
        assert_eq!(found(&lossy), Some(disk_read::NAME));
    }

    #[test]
    fn bytes_that_nobody_wrote_there_are_known_for_it() {
        let mut blocks = written_twice(true);
        blocks.read(at(9), 0, &[0; 512]);
        assert_eq!(found(&blocks), None);
        blocks.read(at(9), 0, &[8; 512]);
        assert_eq!(found(&blocks), Some(disk_read::NAME));
    }

    #[test]
    fn who_was_fenced_gets_no_write_done_that_it_asks_for_afterwards() {
        let mut blocks = written_twice(false);
        let before = blocks.write((1, at(5)), 512, &[9; 512], false);
        blocks.fence(1, at(6));
        blocks.done(before, at(7));
        assert_eq!(found(&blocks), None);
        let after = blocks.write((1, at(8)), 512, &[9; 512], false);
        blocks.done(after, at(9));
        assert_eq!(found(&blocks), Some(fenced::NAME));
    }
}
