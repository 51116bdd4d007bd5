//! Gates keep transactions away from locks that are being revoked.
//!
//! A revocation puts a gate on its span. While the gate is open, only reads and writes of files
//! pass. Once it is closed, no use that the revocation takes away passes. The clerk still reports
//! the lock as held for a moment after the revocation returns. A gate therefore stays until the
//! clerk has released the lock or has handed out a pin, which proves that the lock is held again.

use std::collections::{BTreeSet, VecDeque};

use lockservice::{Mode, Name, Span};

/// How far a revocation has progressed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Stage {
    /// Reads and writes pass.
    Open,
    /// Nothing passes.
    Closed,
    /// Nothing passes, and the revocation has returned to the clerk.
    Finished,
}

/// Identifies a gate. Later gates have larger numbers.
pub(crate) type GateId = u64;

struct Gate {
    id: GateId,
    span: Span,
    /// The mode that the mount keeps, for a downgrade.
    keep: Option<Mode>,
    stage: Stage,
    /// The locks with reads or writes since [`Gates::take_used`].
    used: BTreeSet<Name>,
    /// Set while I/O is paused: the locks with waiting reads or writes.
    paused: Option<BTreeSet<Name>>,
    /// Whether mapped pages were written since [`Gates::take_mapped_writes`].
    has_mapped_writes: bool,
}

impl Gate {
    fn new(id: GateId, span: Span, keep: Option<Mode>, stage: Stage) -> Self {
        Self {
            id,
            span,
            keep,
            stage,
            used: BTreeSet::new(),
            paused: None,
            has_mapped_writes: false,
        }
    }

    fn is_open_for(&self, name: Name) -> bool {
        self.stage == Stage::Open && self.span.contains(name)
    }

    fn revokes(&self, mode: Mode) -> bool {
        self.keep.is_none_or(|keep| mode > keep)
    }
}

/// All gates of a mount. Usually there are none or a few.
#[derive(Default)]
pub(crate) struct Gates {
    gates: Vec<Gate>,
    last_id: GateId,
    /// The spans of the latest revocations, for validating loads in flight.
    recent: VecDeque<(GateId, Span)>,
}

/// The gates at the start of a load, for [`Gates::untouched_since`] and [`Gates::kept_since`].
#[derive(Clone)]
pub(crate) struct GateSnapshot {
    /// The newest gate.
    last: GateId,
    /// The revocations that were in progress.
    in_progress: Vec<GateId>,
}

/// The number of revocations that are remembered. A load that outlasts this many is repeated.
const MAX_RECENT: usize = 128;

impl Gates {
    /// Puts an open gate on `span`.
    pub(crate) fn open(&mut self, span: Span, keep: Option<Mode>) -> GateId {
        self.last_id += 1;
        let id = self.last_id;
        self.gates.push(Gate::new(id, span, keep, Stage::Open));
        if self.recent.len() == MAX_RECENT {
            self.recent.pop_front();
        }
        self.recent.push_back((id, span));
        id
    }

    pub(crate) fn advance(&mut self, id: GateId, stage: Stage) {
        for gate in &mut self.gates {
            if gate.id == id {
                gate.stage = stage;
            }
        }
    }

    /// Removes the gate of a loan that has ended.
    pub(crate) fn remove(&mut self, id: GateId) {
        self.gates.retain(|gate| gate.id != id);
    }

    pub(crate) fn is_open(&self, id: GateId) -> bool {
        self.gates.iter().any(|gate| gate.id == id && gate.stage == Stage::Open)
    }

    fn gate(&mut self, id: GateId) -> Option<&mut Gate> {
        self.gates.iter_mut().find(|gate| gate.id == id)
    }

    /// The locks with reads or writes through gate `id` since the last call.
    pub(crate) fn take_used(&mut self, id: GateId) -> BTreeSet<Name> {
        self.gate(id).map(|gate| std::mem::take(&mut gate.used)).unwrap_or_default()
    }

    /// Registers a read or write under `name`, which may give the kernel a page. Returns `false` if
    /// a gate has [paused I/O](Gates::pause_io).
    pub(crate) fn register_io(&mut self, name: Name) -> bool {
        let mut passes = true;
        for gate in self.gates.iter_mut().filter(|gate| gate.is_open_for(name)) {
            passes &= gate.paused.is_none();
            gate.paused.as_mut().unwrap_or(&mut gate.used).insert(name);
        }
        passes
    }

    /// As [`Gates::register_io`], for a request that must not be paused.
    pub(crate) fn register_unpausable_io(&mut self, name: Name) {
        for gate in self.gates.iter_mut().filter(|gate| gate.is_open_for(name)) {
            gate.used.insert(name);
        }
    }

    /// Registers a write of mapped pages under `name`.
    pub(crate) fn register_mapped_write(&mut self, name: Name) {
        for gate in self.gates.iter_mut().filter(|gate| gate.is_open_for(name)) {
            gate.has_mapped_writes = true;
        }
    }

    /// Whether mapped pages were written through gate `id` since the last call.
    pub(crate) fn take_mapped_writes(&mut self, id: GateId) -> bool {
        self.gate(id).is_some_and(|gate| std::mem::take(&mut gate.has_mapped_writes))
    }

    /// Makes reads and writes wait at the open gate `id`, until [`Gates::resume_io`] or until it
    /// closes.
    pub(crate) fn pause_io(&mut self, id: GateId) {
        if let Some(gate) = self.gate(id) {
            gate.paused.get_or_insert_default();
        }
    }

    pub(crate) fn is_io_paused(&self, name: Name) -> bool {
        self.gates.iter().any(|gate| gate.is_open_for(name) && gate.paused.is_some())
    }

    /// Ends the pause at gate `id`. The waiting requests count as having passed, however late they
    /// wake up. Returns whether there was a pause.
    pub(crate) fn resume_io(&mut self, id: GateId) -> bool {
        let Some(gate) = self.gate(id) else { return false };
        gate.paused.take().map(|waiting| gate.used.extend(waiting)).is_some()
    }

    /// Closes gate `id` unless a read or write has passed since [`Gates::take_used`], in which case
    /// the kernel may have cached a page again. Returns whether the gate is closed.
    pub(crate) fn close_if_unused(&mut self, id: GateId) -> bool {
        let unused = self.gate(id).is_none_or(|gate| gate.used.is_empty());
        if unused {
            self.advance(id, Stage::Closed);
        }
        unused
    }

    /// Whether a gate keeps operations from using `name` in `mode`.
    pub(crate) fn blocks(&self, name: Name, mode: Mode) -> bool {
        self.gates.iter().any(|gate| gate.span.contains(name) && gate.revokes(mode))
    }

    /// As [`Gates::blocks`], for reads and writes, which pass open gates.
    pub(crate) fn blocks_io(&self, name: Name, mode: Mode) -> bool {
        self.gates
            .iter()
            .any(|gate| gate.span.contains(name) && gate.revokes(mode) && gate.stage != Stage::Open)
    }

    /// Removes `span` from the gates of finished revocations, because the clerk has pinned it in
    /// `mode`.
    pub(crate) fn lift(&mut self, span: Span, mode: Mode) {
        let mut rest = Vec::new();
        self.gates.retain(|gate| {
            let is_obsolete = gate.stage == Stage::Finished && gate.revokes(mode);
            if !is_obsolete || !gate.span.overlaps(span) {
                return true;
            }
            let left = Span::new(gate.span.start(), span.start().min(gate.span.end()));
            let right = Span::new(span.end().max(gate.span.start()), gate.span.end());
            for span in [left, right].into_iter().flatten() {
                rest.push(Gate::new(gate.id, span, gate.keep, gate.stage));
            }
            false
        });
        self.gates.extend(rest);
    }

    /// Removes the gates of finished revocations whose locks the clerk has released, according to
    /// `held`.
    pub(crate) fn sweep(&mut self, mut held: impl FnMut(Span, Mode) -> bool) {
        self.gates.retain(|gate| {
            let mode = if gate.keep.is_some() { Mode::Exclusive } else { Mode::Shared };
            gate.stage != Stage::Finished || held(gate.span, mode)
        });
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.gates.is_empty()
    }

    pub(crate) fn snapshot(&self) -> GateSnapshot {
        let in_progress = self.gates.iter().filter(|gate| gate.stage != Stage::Finished);
        GateSnapshot { last: self.last_id, in_progress: in_progress.map(|gate| gate.id).collect() }
    }

    fn is_in_progress(&self, id: GateId) -> bool {
        self.gates.iter().any(|gate| gate.id == id && gate.stage != Stage::Finished)
    }

    /// Whether no revocation that was in progress at `snapshot` has taken `name` since.
    fn survived_earlier_revocations(&self, snapshot: &GateSnapshot, name: Name) -> bool {
        let is_elsewhere =
            |id| self.recent.iter().any(|(other, span)| *other == id && !span.contains(name));
        snapshot.in_progress.iter().all(|id| self.is_in_progress(*id) || is_elsewhere(*id))
    }

    /// Whether `name` has stayed with this mount since `snapshot`: no revocation of it has
    /// finished, though one may be in progress. For loads that a revocation waits for.
    pub(crate) fn kept_since(&self, snapshot: &GateSnapshot, name: Name) -> bool {
        let is_finished = |gate: &Gate| {
            gate.stage == Stage::Finished && gate.keep.is_none() && gate.span.contains(name)
        };
        let finished_since = |id| id > snapshot.last && !self.is_in_progress(id);
        self.remembers(snapshot)
            && !self.gates.iter().any(is_finished)
            && self.survived_earlier_revocations(snapshot, name)
            && !self.recent.iter().any(|(id, span)| finished_since(*id) && span.contains(name))
    }

    /// Whether all gates since `snapshot` are remembered. That is also false for a snapshot from
    /// before a failure, which replaces all state.
    fn remembers(&self, snapshot: &GateSnapshot) -> bool {
        self.last_id.checked_sub(snapshot.last).is_some_and(|since| since <= MAX_RECENT as u64)
    }

    /// Whether no revocation of `name` has started or finished since `snapshot`.
    pub(crate) fn untouched_since(&self, snapshot: &GateSnapshot, name: Name) -> bool {
        self.remembers(snapshot)
            && self.survived_earlier_revocations(snapshot, name)
            && !self.recent.iter().any(|(id, span)| *id > snapshot.last && span.contains(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn span(from: u64, to: u64) -> Span {
        Span::new(Name(from), Name(to)).unwrap()
    }

    #[test]
    fn io_passes_until_the_gate_closes() {
        let mut gates = Gates::default();
        let id = gates.open(span(10, 20), None);
        assert!(gates.blocks(Name(10), Mode::Shared) && !gates.blocks(Name(9), Mode::Shared));
        assert!(!gates.blocks_io(Name(10), Mode::Exclusive));
        gates.advance(id, Stage::Closed);
        assert!(gates.blocks_io(Name(10), Mode::Shared));
    }

    #[test]
    fn used_gate_stays_open() {
        let mut gates = Gates::default();
        let id = gates.open(span(10, 20), None);
        gates.take_used(id);
        gates.register_io(Name(12));
        assert!(!gates.close_if_unused(id));
        assert!(!gates.blocks_io(Name(12), Mode::Shared));
        gates.take_used(id);
        gates.register_io(Name(30));
        assert!(gates.close_if_unused(id));
        assert!(gates.blocks_io(Name(12), Mode::Shared));
    }

    #[test]
    fn paused_io_counts_only_once_resumed() {
        let mut gates = Gates::default();
        let id = gates.open(span(10, 20), None);
        gates.pause_io(id);
        assert!(!gates.register_io(Name(12)) && gates.register_io(Name(30)));
        gates.resume_io(id);
        assert!(!gates.is_io_paused(Name(12)) && !gates.close_if_unused(id));
        assert_eq!(gates.take_used(id), BTreeSet::from([Name(12)]));
        gates.pause_io(id);
        assert!(!gates.register_io(Name(12)) && gates.is_io_paused(Name(12)));
        assert!(gates.close_if_unused(id) && !gates.is_io_paused(Name(12)));
    }

    #[test]
    fn downgrade_blocks_only_exclusive_use() {
        let mut gates = Gates::default();
        gates.open(span(10, 20), Some(Mode::Shared));
        assert!(!gates.blocks(Name(12), Mode::Shared));
        assert!(gates.blocks(Name(12), Mode::Exclusive));
    }

    #[test]
    fn pin_lifts_part_of_a_finished_gate() {
        let mut gates = Gates::default();
        let id = gates.open(span(10, 20), None);
        gates.lift(span(12, 14), Mode::Shared);
        assert!(gates.blocks(Name(13), Mode::Shared));
        gates.advance(id, Stage::Finished);
        gates.lift(span(12, 14), Mode::Shared);
        assert!(!gates.blocks(Name(13), Mode::Shared));
        assert!(gates.blocks(Name(11), Mode::Shared) && gates.blocks(Name(14), Mode::Shared));
        gates.sweep(|span, _| span.contains(Name(11)));
        assert!(gates.blocks(Name(11), Mode::Shared) && !gates.blocks(Name(14), Mode::Shared));
    }

    #[test]
    fn awaited_load_is_kept_until_finish() {
        let mut gates = Gates::default();
        let before = gates.snapshot();
        let id = gates.open(span(5, 6), None);
        gates.advance(id, Stage::Closed);
        assert!(!gates.untouched_since(&before, Name(5)) && gates.kept_since(&before, Name(5)));
        assert!(gates.kept_since(&gates.snapshot(), Name(5)));
        gates.advance(id, Stage::Finished);
        assert!(
            !gates.kept_since(&before, Name(5)) && !gates.kept_since(&gates.snapshot(), Name(5))
        );
        gates.lift(span(5, 6), Mode::Exclusive);
        assert!(
            !gates.kept_since(&before, Name(5)) && gates.kept_since(&gates.snapshot(), Name(5))
        );
    }

    #[test]
    fn load_from_before_failure_is_dropped() {
        let mut gates = Gates::default();
        gates.open(span(5, 6), None);
        let snapshot = gates.snapshot();
        // `Context::fail` replaces the gates.
        let gates = Gates::default();
        assert!(
            !gates.untouched_since(&snapshot, Name(9)) && !gates.kept_since(&snapshot, Name(9))
        );
    }

    #[test]
    fn revocation_invalidates_a_load() {
        let mut gates = Gates::default();
        let snapshot = gates.snapshot();
        assert!(gates.untouched_since(&snapshot, Name(5)));
        gates.open(span(5, 6), None);
        assert!(
            !gates.untouched_since(&snapshot, Name(5)) && gates.untouched_since(&snapshot, Name(6))
        );
        for _ in 0..MAX_RECENT {
            gates.open(span(100, 101), None);
        }
        assert!(!gates.untouched_since(&snapshot, Name(6)));
    }

    #[test]
    fn earlier_revocation_invalidates_a_load() {
        let mut gates = Gates::default();
        let id = gates.open(span(5, 6), None);
        let snapshot = gates.snapshot();
        assert!(gates.untouched_since(&snapshot, Name(5)), "a load under an open gate is kept");
        gates.advance(id, Stage::Closed);
        gates.advance(id, Stage::Finished);
        // The lock went to another mount, which changed the disk, and then came back.
        gates.lift(span(5, 6), Mode::Exclusive);
        assert!(!gates.blocks_io(Name(5), Mode::Shared));
        assert!(
            !gates.untouched_since(&snapshot, Name(5)) && !gates.kept_since(&snapshot, Name(5))
        );
        assert!(
            gates.untouched_since(&snapshot, Name(7))
                && gates.untouched_since(&gates.snapshot(), Name(5))
        );
    }

    #[test]
    fn gate_ids_of_ten_years_order_loads_and_revocations() {
        for last_id in crate::state::LARGE_COUNTS {
            let mut gates = Gates { last_id, ..Gates::default() };
            gates.open(span(100, 101), None);
            let before = gates.snapshot();
            let id = gates.open(span(5, 6), None);
            assert_eq!(id, last_id + 2);
            gates.advance(id, Stage::Finished);
            gates.lift(span(5, 6), Mode::Exclusive);
            assert!(!gates.untouched_since(&before, Name(5)));
            assert!(gates.untouched_since(&before, Name(6)));
            assert!(gates.untouched_since(&gates.snapshot(), Name(5)));
        }
    }
}
