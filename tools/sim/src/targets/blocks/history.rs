//! The history of client operations on each sector, with the staleness checks for reads and the
//! model for the linearizability check.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use crate::linearizability::{Model, Operation, Outcome};

pub(super) const ACKNOWLEDGED: &str = "B1 acknowledged writes are on every in-sync replica";
pub(super) const FLUSHED: &str = "B1 flushed writes survive power loss of all";
pub(super) const CHECKSUMS: &str = "B2 no read shows bytes that nobody wrote";
pub(super) const STALE: &str = "B2 no stale strong read";
pub(super) const BOUNDED: &str = "B2 a bounded read is no older than its bound";
pub(super) const FENCED: &str = "B4 a fenced session changes nothing";
pub(super) const REGISTER: &str = "B2, B4, B6 one register a sector";

/// A sector, identified by its byte offset.
pub(super) type Sector = u64;
/// A sector's content: the id of a write, or zero.
pub(super) type Value = u64;

/// An operation on one sector.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum SectorOp {
    Write(Sector, Value),
    Read(Sector),
}

struct Op {
    session: u64,
    op_kind: SectorOp,
    start: Duration,
    /// `None` while the outcome is unknown.
    end: Option<Duration>,
    /// The value that a read returned.
    seen: Option<Value>,
    /// The time of the session's fence, after which the operation cannot take effect.
    limit: Option<Duration>,
    /// The time from which the write is known to be on stable storage.
    flushed: Option<Duration>,
}

/// All operations of one schedule.
#[derive(Default)]
pub(super) struct History {
    ops: BTreeMap<Sector, Vec<Op>>,
    /// The time at which each session's fence completed.
    fences: BTreeMap<u64, Duration>,
    /// Sessions whose fencing has started.
    fencing: BTreeSet<u64>,
}

/// Identifies an operation in a [`History`].
#[derive(Clone, Copy, Debug)]
pub(super) struct OpId(Sector, usize);

impl OpId {
    pub(super) fn sector(self) -> Sector {
        self.0
    }
}

/// The model: each sector is an independent register.
pub(super) struct Registers;

impl Model for Registers {
    type Key = Sector;
    type State = Value;
    type Input = SectorOp;
    type Output = Value;

    fn key(&self, input: &SectorOp) -> Sector {
        match input {
            SectorOp::Write(sector, _) | SectorOp::Read(sector) => *sector,
        }
    }

    fn initial(&self, _: &Sector) -> Value {
        0
    }

    fn step(&self, state: &Value, input: &SectorOp, output: Option<&Value>) -> Option<Value> {
        match input {
            SectorOp::Write(_, value) => Some(*value),
            SectorOp::Read(_) => output.is_none_or(|seen| seen == state).then_some(*state),
        }
    }

    fn observes(&self, input: &SectorOp, _: &Value) -> bool {
        matches!(input, SectorOp::Read(_))
    }
}

fn nanos(at: Duration) -> u64 {
    u64::try_from(at.as_nanos()).unwrap_or(u64::MAX)
}

impl History {
    pub(super) fn begin(&mut self, session: u64, op_kind: SectorOp, start: Duration) -> OpId {
        let sector = Registers.key(&op_kind);
        let ops = self.ops.entry(sector).or_default();
        ops.push(Op { session, op_kind, start, end: None, seen: None, limit: None, flushed: None });
        OpId(sector, ops.len() - 1)
    }

    fn op(&mut self, id: OpId) -> Option<&mut Op> {
        self.ops.get_mut(&id.0)?.get_mut(id.1)
    }

    /// Records an operation's reply; `seen` is the result of a read. Returns whether this
    /// acknowledges a write that started after its session was fenced.
    pub(super) fn end(&mut self, id: OpId, end: Duration, seen: Option<Value>) -> bool {
        let fences = std::mem::take(&mut self.fences);
        let mut late = false;
        if let Some(op) = self.op(id) {
            op.seen = seen;
            // A write that is acknowledged after the fence took effect before the fence, or never.
            let fence = fences.get(&op.session).filter(|_| seen.is_none());
            late = fence.is_some_and(|fence| op.start > *fence);
            op.end = Some(fence.map_or(end, |fence| end.min(*fence)));
        }
        self.fences = fences;
        late
    }

    /// Records a flush that ran from `began` to `now`. It covers the session's operations that had
    /// ended by its start.
    pub(super) fn flushed(&mut self, session: u64, began: Duration, now: Duration) {
        for op in self.ops.values_mut().flatten() {
            if op.session == session && op.end.is_some_and(|end| end <= began) {
                op.flushed.get_or_insert(now);
            }
        }
    }

    /// Records that a write was durable when it was acknowledged.
    pub(super) fn durable(&mut self, id: OpId) {
        if let Some(op) = self.op(id) {
            op.flushed = op.end;
        }
    }

    /// Records that fencing has started. The session may no longer be able to resend writes lost in
    /// a power failure.
    pub(super) fn fencing(&mut self, session: u64) {
        self.fencing.insert(session);
    }

    /// Records that the session can no longer change anything.
    pub(super) fn fenced(&mut self, session: u64, now: Duration) {
        self.fences.insert(session, now);
        for op in self.ops.values_mut().flatten().filter(|op| op.session == session) {
            op.limit = op.limit.or(Some(now));
        }
    }

    /// Returns whether `value` was ever written to `sector`. Zero is the initial value.
    pub(super) fn was_written(&self, sector: Sector, value: Value) -> bool {
        let wrote = |op: &Op| op.op_kind == SectorOp::Write(sector, value);
        value == 0 || self.ops.get(&sector).is_some_and(|ops| ops.iter().any(wrote))
    }

    /// Returns a write that supersedes `value` in `sector` and ended before `since`, if there is
    /// one. With `flushed_by`, only writes that were flushed by then and those of the session `own`
    /// count.
    pub(super) fn superseding_write(
        &self,
        (sector, value): (Sector, Value),
        since: Duration,
        (flushed_by, own): (Option<Duration>, Option<u64>),
    ) -> Option<Value> {
        let ops = self.ops.get(&sector)?;
        // A write in flight replaces the resend of a lost one, so the old value may show until it
        // completes. A session that is being fenced cannot resend at all.
        let own = own.filter(|session| {
            let open = |op: &Op| op.session == *session && op.end.is_none_or(|end| end >= since);
            !self.fencing.contains(session)
                && !ops.iter().any(|op| open(op) && matches!(op.op_kind, SectorOp::Write(..)))
        });
        let writes = || {
            ops.iter().filter_map(|op| match op.op_kind {
                SectorOp::Write(_, value) => Some((value, op)),
                SectorOp::Read(_) => None,
            })
        };
        // Zeros can come from any discard, including the latest.
        let same = writes().filter(|(other, _)| *other == value);
        let last = same.map(|(_, op)| op.end.or(op.limit).unwrap_or(Duration::MAX)).max();
        let last = last.unwrap_or(Duration::ZERO);
        writes()
            .find(|(other, op)| {
                *other != value
                    && op.start > last
                    && op.end.is_some_and(|end| end < since)
                    && (flushed_by.is_none_or(|by| op.flushed.is_some_and(|at| at <= by))
                        || own == Some(op.session))
            })
            .map(|(other, _)| other)
    }

    /// Returns the history for the linearizability check.
    pub(super) fn operations(&self) -> Vec<Operation<SectorOp, Value>> {
        // A read without a reply constrains nothing.
        let relevant = |op: &&Op| op.end.is_some() || matches!(op.op_kind, SectorOp::Write(..));
        let ops = self.ops.values().flatten().filter(relevant);
        ops.map(|op| Operation {
            client: op.session,
            called: nanos(op.start),
            input: op.op_kind,
            outcome: match op.end {
                Some(end) => {
                    Outcome::Returned { at: nanos(end), output: op.seen.unwrap_or_default() }
                }
                None => Outcome::Unknown { until: op.limit.map(nanos) },
            },
        })
        .collect()
    }

    /// Returns the sectors that any operation touched.
    pub(super) fn sectors(&self) -> Vec<Sector> {
        self.ops.keys().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::linearizability::{Verdict, check};

    const AT: Sector = 512;

    fn seconds(n: u64) -> Duration {
        Duration::from_secs(n)
    }

    fn history(ops: &[(u64, SectorOp, u64, Option<u64>, Option<Value>)]) -> History {
        let mut history = History::default();
        for (session, op_kind, start, end, seen) in ops {
            let id = history.begin(*session, *op_kind, seconds(*start));
            if let Some(end) = end {
                history.end(id, seconds(*end), *seen);
            }
        }
        history
    }

    fn is_linearizable(history: &History) -> bool {
        matches!(check(&Registers, &history.operations(), 1000), Verdict::Linearizable { .. })
    }

    #[test]
    fn detects_stale_read() {
        let stale = history(&[
            (1, SectorOp::Write(AT, 1), 0, Some(1), None),
            (1, SectorOp::Write(AT, 2), 2, Some(3), None),
            (2, SectorOp::Read(AT), 4, Some(5), Some(1)),
        ]);
        assert!(!is_linearizable(&stale));
        let (all, flushed) = ((None, None), Some(Duration::MAX));
        assert_eq!(stale.superseding_write((AT, 1), seconds(4), all), Some(2));
        assert_eq!(stale.superseding_write((AT, 2), seconds(4), all), None);
        assert_eq!(
            stale.superseding_write((AT, 1), seconds(4), (flushed, None)),
            None,
            "nothing was flushed"
        );
        assert_eq!(stale.superseding_write((AT, 1), seconds(4), (flushed, Some(1))), Some(2));
    }

    #[test]
    fn unknown_write_cannot_follow_fence() {
        let mut late = history(&[
            (1, SectorOp::Write(AT, 1), 0, None, None),
            (2, SectorOp::Read(AT), 3, Some(4), Some(0)),
            (2, SectorOp::Read(AT), 5, Some(6), Some(1)),
        ]);
        assert!(is_linearizable(&late));
        late.fenced(1, seconds(2));
        assert!(!is_linearizable(&late));
    }

    #[test]
    fn write_before_fence_may_be_acked_late() {
        let mut history = History::default();
        let before = history.begin(1, SectorOp::Write(AT, 1), seconds(1));
        history.fenced(1, seconds(2));
        let after = history.begin(1, SectorOp::Write(AT, 2), seconds(3));
        assert!(!history.end(before, seconds(4), None));
        assert!(history.end(after, seconds(4), None));
    }
}
