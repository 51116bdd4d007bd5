//! The client's state for one group: mutations in flight, and unflushed mutations whose newest
//! bytes must be replayed if the chain loses them. Performs no I/O.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, RwLock};
use world::Time;

use crate::{
    disk::{CHUNK, PAGE},
    error::Error,
    ids::{ChainVersion, Group, GroupBits, Sequence, ServerId, Volume},
};

/// The new content of a mutated range.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Content {
    /// Written data.
    Bytes(Bytes),
    /// A discard, which affects only the group's chunks.
    Discard,
    /// A barrier at this revision of the catalog; see [`Part::barrier`].
    Barrier { revision: u32 },
}

/// The part of a mutation that goes to one group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Part {
    pub(super) offset: u64,
    pub(super) length: u64,
    pub(super) content: Content,
}

impl Part {
    /// A barrier, which concerns the whole volume. A tracker that has one must have no other parts,
    /// because it would treat them as overwritten.
    pub(super) const fn barrier(revision: u32) -> Self {
        Self { offset: 0, length: u64::MAX, content: Content::Barrier { revision } }
    }

    /// Whether all children of a split group get the part. A write belongs to only one.
    pub(super) const fn goes_to_all_children(&self) -> bool {
        !matches!(self.content, Content::Bytes(_))
    }

    /// The bytes of memory that retaining the part costs.
    pub(super) fn retained_bytes(&self) -> u64 {
        match &self.content {
            Content::Bytes(bytes) => bytes.len() as u64,
            Content::Discard | Content::Barrier { .. } => 0,
        }
    }

    fn end(&self) -> u64 {
        self.offset + self.length
    }

    /// The subrange from `start` to `end`.
    fn slice(&self, start: u64, end: u64) -> Self {
        let content = match &self.content {
            Content::Bytes(bytes) => {
                let (from, to) = (start - self.offset, end - self.offset);
                Content::Bytes(bytes.slice(from as usize..to as usize))
            }
            Content::Discard | Content::Barrier { .. } => self.content.clone(),
        };
        Self { offset: start, length: end - start, content }
    }
}

/// A mutation's number in order of issue, and the number of a fragment of that mutation.
pub(super) type MutationId = (u64, u32);

/// The acknowledgement of a mutation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Ack {
    version: ChainVersion,
    /// The position among the group's acknowledgements.
    number: u64,
}

/// A mutation retained for replay; `ack` is `None` while it is in flight.
#[derive(Clone, Debug)]
struct Retained {
    part: Part,
    ack: Option<Ack>,
}

/// The mutations of one group that a flush must cover.
#[derive(Clone, Copy, Debug)]
pub(super) struct FlushTarget {
    /// The last mutation to cover.
    pub(super) upto: u64,
    /// The chain's `intact` version when the flush began.
    intact: ChainVersion,
    /// The number of acknowledgements when the flush requests were sent.
    pub(super) acks: u64,
}

/// Tracks one group's mutations from issue until they are durable.
#[derive(Default)]
pub(super) struct WriteTracker {
    /// The chain version that needs no further replay; initially zero.
    pub(super) version: ChainVersion,
    /// The chain's `intact` version. An older mutation that is still retained after a replay was
    /// lost, but is shadowed by a mutation in flight. The older one is replayed if the newer one is
    /// refused.
    intact: ChainVersion,
    /// Such shadowed mutations may exist.
    has_shadowed: bool,
    /// The error of a failed replay. Every later flush fails with it.
    pub(super) failed: Option<Error>,
    /// The server that blocked the last attempt.
    pub(super) blocked_by: Option<ServerId>,
    /// Unflushed mutations.
    retained: BTreeMap<MutationId, Retained>,
    /// Unanswered sequence numbers. Replays and version queries have no `MutationId`.
    waiting: BTreeMap<Sequence, Option<MutationId>>,
    /// The last mutation number issued.
    issued: u64,
    /// The last sequence number used.
    sequence: u64,
    /// The number of acknowledgements so far.
    acks: u64,
    /// The group was split, and its children have taken over.
    pub(super) retired: bool,
}

/// The client's state for one group.
pub(super) struct GroupState {
    pub(super) group: Group,
    /// The number of groups in the table that `group` refers to.
    pub(super) bits: GroupBits,
    pub(super) tracker: Mutex<WriteTracker>,
    /// Held shared by each attempt, and exclusively by a replay or a split.
    pub(super) gate: RwLock<()>,
    /// Notified when a mutation is answered.
    pub(super) answered: Notify,
    /// When a large read, and a large write, last succeeded.
    pub(super) advanced: Mutex<[Time; 2]>,
}

impl GroupState {
    fn new(group: Group, bits: GroupBits, tracker: WriteTracker) -> Self {
        let (tracker, gate, answered) = (Mutex::new(tracker), RwLock::new(()), Notify::new());
        Self { group, bits, tracker, gate, answered, advanced: Mutex::default() }
    }

    /// Retires this group and returns its children. The caller must hold `gate` exclusively.
    pub(super) fn split(&self, volume: Volume, bits: GroupBits) -> Vec<Arc<Self>> {
        let parts: Vec<Group> = self.bits.parts(self.group, bits).collect();
        let contains = |group: Group, offset: u64| bits.of(volume, offset) == group;
        let mut tracker = self.tracker.lock();
        let part = |group: &Group| {
            Arc::new(Self::new(*group, bits, tracker.for_child(|offset| contains(*group, offset))))
        };
        let children = parts.iter().map(part).collect();
        *tracker = WriteTracker { retired: true, ..WriteTracker::default() };
        children
    }
}

/// The states of all groups, indexed by group number.
pub(super) struct GroupTable {
    pub(super) bits: GroupBits,
    pub(super) all: Vec<Arc<GroupState>>,
}

impl GroupTable {
    pub(super) fn new(bits: GroupBits) -> Self {
        let state = |group| Arc::new(GroupState::new(Group(group), bits, WriteTracker::default()));
        Self { bits, all: (0..bits.groups()).map(state).collect() }
    }

    pub(super) fn of(&self, group: Group) -> &Arc<GroupState> {
        &self.all[group.0 as usize]
    }
}

impl WriteTracker {
    /// Registers a new mutation.
    pub(super) fn issue(&mut self, part: Part) -> (MutationId, Sequence) {
        self.issued += 1;
        let id = (self.issued, 0);
        self.retained.insert(id, Retained { part, ack: None });
        let sequence = self.begin_request();
        self.waiting.insert(sequence, Some(id));
        (id, sequence)
    }

    /// Copies the state for the child group that contains the offsets accepted by `contains`.
    fn for_child(&self, contains: impl Fn(u64) -> bool) -> Self {
        let belongs = |retained: &Retained| {
            retained.part.goes_to_all_children() || contains(retained.part.offset)
        };
        let retained = self.retained.iter().filter(|(_, retained)| belongs(retained));
        let retained: BTreeMap<_, _> =
            retained.map(|(id, retained)| (*id, retained.clone())).collect();
        let waits = |id: &Option<MutationId>| id.is_none_or(|id| retained.contains_key(&id));
        let waiting = self.waiting.iter().filter(|(_, id)| waits(id));
        let waiting = waiting.map(|(sequence, id)| (*sequence, *id)).collect();
        Self { retained, waiting, failed: self.failed.clone(), ..*self }
    }

    /// Allocates a sequence number for a request.
    pub(super) fn begin_request(&mut self) -> Sequence {
        self.sequence += 1;
        self.waiting.insert(Sequence(self.sequence), None);
        Sequence(self.sequence)
    }

    /// The lowest unanswered sequence number.
    pub(super) fn floor(&self) -> Sequence {
        let first = self.waiting.first_key_value().map(|(sequence, _)| *sequence);
        first.unwrap_or(Sequence(self.sequence + 1))
    }

    /// Marks a sequence number as answered.
    pub(super) fn end_request(&mut self, sequence: Sequence) {
        self.waiting.remove(&sequence);
    }

    pub(super) fn acks(&self) -> u64 {
        self.acks
    }

    /// Records an acknowledgement under `version`. Returns the bytes released from the mutations
    /// that this one shadowed.
    pub(super) fn ack(&mut self, id: MutationId, version: ChainVersion) -> u64 {
        self.acks += 1;
        let number = self.acks;
        let Some(retained) = self.retained.get_mut(&id) else { return 0 };
        retained.ack = Some(Ack { version, number });
        if !self.has_shadowed {
            return 0;
        }
        let mut newer = Ranges::default();
        newer.add(retained.part.offset, retained.part.end());
        let stale = self.acked_before(self.intact);
        let older = stale.into_iter().filter(|older| *older < id);
        older.map(|older| self.trim(older, &newer)).sum()
    }

    /// Drops a permanently refused mutation and returns its size. Lost data that the mutation
    /// shadowed must now be replayed.
    pub(super) fn on_refused(&mut self, id: MutationId) -> u64 {
        if self.has_shadowed {
            self.version = ChainVersion(0);
        }
        self.retained.remove(&id).map_or(0, |retained| retained.part.retained_bytes())
    }

    /// The mutations acknowledged before `version`.
    fn acked_before(&self, version: ChainVersion) -> Vec<MutationId> {
        let stale = |retained: &Retained| retained.ack.is_some_and(|ack| ack.version < version);
        self.retained.iter().filter(|(_, retained)| stale(retained)).map(|(id, _)| *id).collect()
    }

    /// Releases the mutations that a flush covered: those acknowledged before the flush was sent,
    /// under a chain version from `intact` to `version`. Returns the released bytes.
    pub(super) fn flushed(
        &mut self,
        target: FlushTarget,
        (intact, version): (ChainVersion, ChainVersion),
    ) -> u64 {
        self.release_if(|id, _, ack| {
            let is_earlier = id.0 <= target.upto && ack.number <= target.acks;
            is_earlier && intact <= ack.version && ack.version <= version
        })
    }

    /// Releases a durable write that was sent and acknowledged under `version`, and the mutations
    /// that it covered: those in its chunk that were among the first `acks` acknowledgements, under
    /// the same version. Returns the released bytes.
    pub(super) fn covered(
        &mut self,
        durable_write: MutationId,
        offset: u64,
        acks: u64,
        version: ChainVersion,
    ) -> u64 {
        let chunk = offset / CHUNK;
        self.release_if(|id, part, ack| {
            let inside = part.offset / CHUNK == chunk && (part.end().max(1) - 1) / CHUNK == chunk;
            id == durable_write || (inside && ack.number <= acks && ack.version == version)
        })
    }

    /// Releases the durable mutations, and trims older ones that they overwrote, so that a replay
    /// cannot restore older bytes. Returns the released bytes.
    fn release_if(&mut self, covered: impl Fn(MutationId, &Part, Ack) -> bool) -> u64 {
        let (mut released, mut oldest_kept) = (Vec::new(), None);
        for (id, retained) in &self.retained {
            match retained.ack {
                Some(ack) if covered(*id, &retained.part, ack) => released.push(*id),
                Some(_) => oldest_kept = oldest_kept.or(Some(*id)),
                None => {}
            }
        }
        let mut bytes = 0;
        let mut released: Vec<(MutationId, u64, u64)> = released
            .into_iter()
            .filter_map(|id| self.retained.remove(&id).map(|retained| (id, retained.part)))
            .map(|(id, part)| {
                bytes += part.retained_bytes();
                (id, part.offset, part.end())
            })
            .collect();
        // Usually no older mutation remains.
        let Some(oldest) = oldest_kept
            .filter(|oldest_kept| released.last().is_some_and(|last| *oldest_kept < last.0))
        else {
            return bytes;
        };
        let acked = self.retained.range(oldest..).filter(|(_, retained)| retained.ack.is_some());
        let older: Vec<MutationId> = acked.map(|(id, _)| *id).rev().collect();
        let mut newer = Ranges::default();
        for id in older {
            while let Some((_, start, end)) = released.pop_if(|(later, ..)| *later > id) {
                newer.add(start, end);
            }
            bytes += self.trim(id, &newer);
        }
        bytes
    }

    /// Removes the ranges in `newer` from a mutation. Returns the released bytes.
    fn trim(&mut self, id: MutationId, newer: &Ranges) -> u64 {
        let Some(Retained { part, ack }) = self.retained.remove(&id) else { return 0 };
        let mut left = 0;
        for (start, end) in newer.gaps(part.offset, part.end()) {
            let piece = part.slice(start, end);
            left += piece.retained_bytes();
            self.keep(id, piece, ack);
        }
        part.retained_bytes() - left
    }

    /// Retains a fragment of a mutation.
    fn keep(&mut self, mut id: MutationId, part: Part, ack: Option<Ack>) {
        // Fragments of an earlier split may already use this number.
        while self.retained.contains_key(&id) {
            id.1 += 1;
        }
        self.retained.insert(id, Retained { part, ack });
    }

    /// The target of a flush that starts now; `None` if everything is flushed.
    pub(super) fn unflushed(&self) -> Option<FlushTarget> {
        let upto = self.retained.last_key_value().map(|((id, _), _)| *id)?;
        Some(FlushTarget { upto, intact: self.intact, acks: self.acks })
    }

    /// Whether part of `target` is unflushed. If the chain lost data since the flush began, the
    /// replay may have sent only later mutations of the same bytes, so the target grows to include
    /// those.
    pub(super) fn has_unflushed(&self, target: &mut FlushTarget) -> bool {
        if self.intact > target.intact {
            match self.unflushed() {
                Some(all) => *target = all,
                None => return false,
            }
        }
        self.unflushed_upto(target.upto)
    }

    /// Whether any mutation up to `upto` is unflushed.
    fn unflushed_upto(&self, upto: u64) -> bool {
        self.retained.first_key_value().is_some_and(|((id, _), _)| *id <= upto)
    }

    /// Whether any mutation up to `upto` is unanswered.
    pub(super) fn unanswered(&self, upto: u64) -> bool {
        self.retained.range(..=(upto, u32::MAX)).any(|(_, retained)| retained.ack.is_none())
    }

    /// The data to replay to a chain that is intact since `version`: disjoint fragments with the
    /// newest bytes acknowledged under older versions. Omits ranges that a later mutation
    /// overwrites, even one in flight.
    pub(super) fn lost(&self, version: ChainVersion) -> Vec<(MutationId, Part)> {
        let (mut lost, mut newer) = (Vec::new(), Ranges::default());
        for ((id, _), retained) in self.retained.iter().rev() {
            let (start, end) = (retained.part.offset, retained.part.end());
            if retained.ack.is_some_and(|ack| ack.version < version) {
                for (start, end) in newer.gaps(start, end) {
                    split_into_requests(&retained.part.slice(start, end), |part| {
                        lost.push((*id, part));
                    });
                }
            }
            newer.add(start, end);
        }
        let mut number = BTreeMap::new();
        lost.into_iter()
            .map(|(id, part)| {
                let next = number.entry(id).or_insert(0_u32);
                *next += 1;
                ((id, *next), part)
            })
            .collect()
    }

    /// Replaces the mutations acknowledged before `version` with the replayed fragments. Shadowed
    /// data stays, in case the mutation in flight is refused. Returns the bytes removed and added.
    pub(super) fn replayed(
        &mut self,
        version: ChainVersion,
        parts: Vec<(MutationId, Part, ChainVersion)>,
    ) -> (u64, u64) {
        self.intact = self.intact.max(version);
        let shadowed = self.shadowed(version);
        self.has_shadowed = !shadowed.is_empty();
        let (mut before, mut after) = (0, 0);
        for id in self.acked_before(version) {
            before +=
                self.retained.remove(&id).map_or(0, |retained| retained.part.retained_bytes());
        }
        for (id, part, ack) in shadowed {
            after += part.retained_bytes();
            self.keep(id, part, Some(ack));
        }
        for (id, part, version) in parts {
            after += part.retained_bytes();
            self.acks += 1;
            self.keep(id, part, Some(Ack { version, number: self.acks }));
        }
        (before, after)
    }

    /// The data acknowledged before `version` that only unanswered mutations overwrite.
    fn shadowed(&self, version: ChainVersion) -> Vec<(MutationId, Part, Ack)> {
        let (mut answered, mut in_flight) = (Ranges::default(), Ranges::default());
        let mut shadowed = Vec::new();
        for (id, Retained { part, ack }) in self.retained.iter().rev() {
            let (start, end) = (part.offset, part.end());
            let Some(ack) = ack else {
                in_flight.add(start, end);
                continue;
            };
            if ack.version < version {
                let left = answered.gaps(start, end);
                for (start, end) in
                    left.into_iter().flat_map(|(start, end)| in_flight.intersection(start, end))
                {
                    shadowed.push((*id, part.slice(start, end), *ack));
                }
            }
            answered.add(start, end);
        }
        shadowed
    }
}

/// Splits a part into valid requests. A discard covers whole pages, so partial pages at its ends
/// become writes of zeros.
fn split_into_requests(part: &Part, mut each: impl FnMut(Part)) {
    if part.content != Content::Discard {
        return each(part.clone());
    }
    let (start, end) = (part.offset, part.end());
    let (first, last) = (start.next_multiple_of(PAGE).min(end), end / PAGE * PAGE);
    let last = last.max(first);
    let zeros = |start: u64, end: u64| Part {
        offset: start,
        length: end - start,
        content: Content::Bytes(Bytes::from(vec![0; (end - start) as usize])),
    };
    if start < first {
        each(zeros(start, first));
    }
    if first < last {
        each(part.slice(first, last));
    }
    if last < end {
        each(zeros(last, end));
    }
}

/// A set of disjoint byte ranges, as a map from start to end.
#[derive(Default)]
struct Ranges(BTreeMap<u64, u64>);

impl Ranges {
    fn add(&mut self, mut start: u64, mut end: u64) {
        while let Some((&from, &to)) = self.0.range(..=end).next_back() {
            if to < start {
                break;
            }
            start = start.min(from);
            end = end.max(to);
            self.0.remove(&from);
        }
        self.0.insert(start, end);
    }

    /// The parts of `start..end` outside the set.
    fn gaps(&self, start: u64, end: u64) -> Vec<(u64, u64)> {
        let (mut gaps, mut at) = (Vec::new(), start);
        let first = self.0.range(..=start).next_back().map_or(start, |(from, _)| *from);
        for (&from, &to) in self.0.range(first..end) {
            if from > at {
                gaps.push((at, from));
            }
            at = at.max(to);
        }
        if at < end {
            gaps.push((at, end));
        }
        gaps
    }

    /// The parts of `start..end` inside the set.
    fn intersection(&self, start: u64, end: u64) -> Vec<(u64, u64)> {
        let (mut common, mut at) = (Vec::new(), start);
        for (from, to) in self.gaps(start, end).into_iter().chain([(end, end)]) {
            if from > at {
                common.push((at, from));
            }
            at = to;
        }
        common
    }
}

#[cfg(test)]
mod tests;
