//! The client's state for one group: mutations in flight, and unflushed mutations whose newest
//! bytes must be replayed if the chain loses them. Performs no I/O.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, RwLock};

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
    Nothing,
}

/// The part of a mutation that goes to one group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Part {
    pub(super) offset: u64,
    pub(super) length: u64,
    pub(super) content: Content,
}

impl Part {
    /// The bytes of memory that retaining the part costs.
    pub(super) fn weight(&self) -> u64 {
        match &self.content {
            Content::Bytes(bytes) => bytes.len() as u64,
            Content::Nothing => 0,
        }
    }

    fn end(&self) -> u64 {
        self.offset + self.length
    }

    /// The subrange from `start` to `end`.
    fn cut(&self, start: u64, end: u64) -> Self {
        let content = match &self.content {
            Content::Bytes(bytes) => {
                let (from, to) = (start - self.offset, end - self.offset);
                Content::Bytes(bytes.slice(from as usize..to as usize))
            }
            Content::Nothing => Content::Nothing,
        };
        Self { offset: start, length: end - start, content }
    }
}

/// A mutation's number in order of issue, and the number of a fragment of that mutation.
pub(super) type Issue = (u64, u32);

/// The acknowledgement of a mutation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Ack {
    version: ChainVersion,
    /// The position among the group's acknowledgements.
    number: u64,
}

/// A mutation retained for replay; `ack` is `None` while it is in flight.
#[derive(Clone, Debug)]
struct Kept {
    part: Part,
    ack: Option<Ack>,
}

/// The mutations of one group that a flush must cover.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cover {
    /// The last mutation to cover.
    pub(super) upto: u64,
    /// The chain's `intact` version when the flush began.
    intact: ChainVersion,
    /// The number of acknowledgements when the flush requests were sent.
    pub(super) acks: u64,
}

/// Tracks one group's mutations from issue until they are durable.
#[derive(Default)]
pub(super) struct Memory {
    /// The chain version that needs no further replay; initially zero.
    pub(super) version: ChainVersion,
    /// The chain's `intact` version. An older mutation that is still retained after a replay was
    /// lost, but is shadowed by a mutation in flight. The older one is replayed if the newer one is
    /// refused.
    intact: ChainVersion,
    /// Such shadowed mutations may exist.
    hidden: bool,
    /// The error of a failed replay. Every later flush fails with it.
    pub(super) failed: Option<Error>,
    /// The server that blocked the last attempt.
    pub(super) trouble: Option<ServerId>,
    /// Unflushed mutations.
    kept: BTreeMap<Issue, Kept>,
    /// Unanswered sequence numbers. Replays and version queries have no `Issue`.
    waiting: BTreeMap<Sequence, Option<Issue>>,
    /// The last mutation number issued.
    issued: u64,
    /// The last sequence number used.
    sequence: u64,
    /// The number of acknowledgements so far.
    acks: u64,
    /// The group was split, and its children have taken over.
    pub(super) over: bool,
}

/// The client's state for one group.
pub(super) struct Lane {
    pub(super) group: Group,
    /// The number of groups in the table that `group` refers to.
    pub(super) bits: GroupBits,
    pub(super) memory: Mutex<Memory>,
    /// Held shared by each attempt, and exclusively by a replay or a split.
    pub(super) gate: RwLock<()>,
    /// Notified when a mutation is answered.
    pub(super) answered: Notify,
}

impl Lane {
    fn new(group: Group, bits: GroupBits, memory: Memory) -> Self {
        let (memory, gate, answered) = (Mutex::new(memory), RwLock::new(()), Notify::new());
        Self { group, bits, memory, gate, answered }
    }

    /// Retires this group and returns its children. The caller must hold `gate` exclusively.
    pub(super) fn split(&self, volume: Volume, bits: GroupBits) -> Vec<Arc<Self>> {
        let parts: Vec<Group> = self.bits.parts(self.group, bits).collect();
        let has = |group: Group, offset: u64| bits.of(volume, offset) == group;
        let mut memory = self.memory.lock();
        let part = |group: &Group| {
            Arc::new(Self::new(*group, bits, memory.part(|offset| has(*group, offset))))
        };
        let lanes = parts.iter().map(part).collect();
        *memory = Memory { over: true, ..Memory::default() };
        lanes
    }
}

/// The states of all groups, indexed by group number.
pub(super) struct Lanes {
    pub(super) bits: GroupBits,
    pub(super) all: Vec<Arc<Lane>>,
}

impl Lanes {
    pub(super) fn new(bits: GroupBits) -> Self {
        let lane = |group| Arc::new(Lane::new(Group(group), bits, Memory::default()));
        Self { bits, all: (0..bits.groups()).map(lane).collect() }
    }

    pub(super) fn of(&self, group: Group) -> &Arc<Lane> {
        &self.all[group.0 as usize]
    }
}

impl Memory {
    /// Registers a new mutation.
    pub(super) fn issue(&mut self, part: Part) -> (Issue, Sequence) {
        self.issued += 1;
        let issue = (self.issued, 0);
        self.kept.insert(issue, Kept { part, ack: None });
        let sequence = self.begin();
        self.waiting.insert(sequence, Some(issue));
        (issue, sequence)
    }

    /// Copies the state for the child group that contains the offsets accepted by `contains`. A
    /// write belongs to one child, a discard to all.
    fn part(&self, has: impl Fn(u64) -> bool) -> Self {
        let concerns = |kept: &Kept| match kept.part.content {
            Content::Bytes(_) => has(kept.part.offset),
            Content::Nothing => true,
        };
        let kept = self.kept.iter().filter(|(_, kept)| concerns(kept));
        let kept: BTreeMap<_, _> = kept.map(|(issue, kept)| (*issue, kept.clone())).collect();
        let waits = |issue: &Option<Issue>| issue.is_none_or(|issue| kept.contains_key(&issue));
        let waiting = self.waiting.iter().filter(|(_, issue)| waits(issue));
        let waiting = waiting.map(|(sequence, issue)| (*sequence, *issue)).collect();
        Self { kept, waiting, failed: self.failed.clone(), ..*self }
    }

    /// Allocates a sequence number for a request.
    pub(super) fn begin(&mut self) -> Sequence {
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
    pub(super) fn end(&mut self, sequence: Sequence) {
        self.waiting.remove(&sequence);
    }

    pub(super) fn acks(&self) -> u64 {
        self.acks
    }

    /// Records an acknowledgement under `version`. Returns the bytes released from the mutations
    /// that this one shadowed.
    pub(super) fn ack(&mut self, issue: Issue, version: ChainVersion) -> u64 {
        self.acks += 1;
        let number = self.acks;
        let Some(kept) = self.kept.get_mut(&issue) else { return 0 };
        kept.ack = Some(Ack { version, number });
        if !self.hidden {
            return 0;
        }
        let mut newer = Ranges::default();
        newer.add(kept.part.offset, kept.part.end());
        let stale = self.stale(self.intact);
        let older = stale.into_iter().filter(|older| *older < issue);
        older.map(|older| self.cut_out(older, &newer)).sum()
    }

    /// Drops a permanently refused mutation and returns its size. Lost data that the mutation
    /// shadowed must now be replayed.
    pub(super) fn refused(&mut self, issue: Issue) -> u64 {
        if self.hidden {
            self.version = ChainVersion(0);
        }
        self.kept.remove(&issue).map_or(0, |kept| kept.part.weight())
    }

    /// The mutations acknowledged before `version`.
    fn stale(&self, version: ChainVersion) -> Vec<Issue> {
        let stale = |kept: &Kept| kept.ack.is_some_and(|ack| ack.version < version);
        self.kept.iter().filter(|(_, kept)| stale(kept)).map(|(issue, _)| *issue).collect()
    }

    /// Releases the mutations that a flush covered: those acknowledged before the flush was sent,
    /// under a chain version from `intact` to `version`. Returns the released bytes.
    pub(super) fn flushed(
        &mut self,
        cover: Cover,
        (intact, version): (ChainVersion, ChainVersion),
    ) -> u64 {
        self.forget_if(|issue, _, ack| {
            let asked = issue.0 <= cover.upto && ack.number <= cover.acks;
            asked && intact <= ack.version && ack.version <= version
        })
    }

    /// Releases a durable write that was sent and acknowledged under `version`, and the mutations
    /// that it covered: those in its chunk that were among the first `acks` acknowledgements, under
    /// the same version. Returns the released bytes.
    pub(super) fn covered(
        &mut self,
        flagged: Issue,
        offset: u64,
        acks: u64,
        version: ChainVersion,
    ) -> u64 {
        let chunk = offset / CHUNK;
        self.forget_if(|issue, part, ack| {
            let inside = part.offset / CHUNK == chunk && (part.end().max(1) - 1) / CHUNK == chunk;
            issue == flagged || (inside && ack.number <= acks && ack.version == version)
        })
    }

    /// Releases the durable mutations, and trims older ones that they overwrote, so that a replay
    /// cannot restore older bytes. Returns the released bytes.
    fn forget_if(&mut self, covered: impl Fn(Issue, &Part, Ack) -> bool) -> u64 {
        let (mut gone, mut left) = (Vec::new(), None);
        for (issue, kept) in &self.kept {
            match kept.ack {
                Some(ack) if covered(*issue, &kept.part, ack) => gone.push(*issue),
                Some(_) => left = left.or(Some(*issue)),
                None => {}
            }
        }
        let mut weight = 0;
        let mut gone: Vec<(Issue, u64, u64)> = gone
            .into_iter()
            .filter_map(|issue| self.kept.remove(&issue).map(|kept| (issue, kept.part)))
            .map(|(issue, part)| {
                weight += part.weight();
                (issue, part.offset, part.end())
            })
            .collect();
        // Usually no older mutation remains.
        let Some(oldest) = left.filter(|left| gone.last().is_some_and(|last| *left < last.0))
        else {
            return weight;
        };
        let acked = self.kept.range(oldest..).filter(|(_, kept)| kept.ack.is_some());
        let older: Vec<Issue> = acked.map(|(issue, _)| *issue).rev().collect();
        let mut newer = Ranges::default();
        for issue in older {
            while let Some((_, start, end)) = gone.pop_if(|(later, ..)| *later > issue) {
                newer.add(start, end);
            }
            weight += self.cut_out(issue, &newer);
        }
        weight
    }

    /// Removes the ranges in `newer` from a mutation. Returns the released bytes.
    fn cut_out(&mut self, issue: Issue, newer: &Ranges) -> u64 {
        let Some(Kept { part, ack }) = self.kept.remove(&issue) else { return 0 };
        let mut left = 0;
        for (start, end) in newer.gaps(part.offset, part.end()) {
            let piece = part.cut(start, end);
            left += piece.weight();
            self.keep(issue, piece, ack);
        }
        part.weight() - left
    }

    /// Retains a fragment of a mutation.
    fn keep(&mut self, mut issue: Issue, part: Part, ack: Option<Ack>) {
        // Fragments of an earlier split may already use this number.
        while self.kept.contains_key(&issue) {
            issue.1 += 1;
        }
        self.kept.insert(issue, Kept { part, ack });
    }

    /// The target of a flush that starts now; `None` if everything is flushed.
    pub(super) fn unflushed(&self) -> Option<Cover> {
        let upto = self.kept.last_key_value().map(|((issue, _), _)| *issue)?;
        Some(Cover { upto, intact: self.intact, acks: self.acks })
    }

    /// Whether part of `target` is unflushed. If the chain lost data since the flush began, the
    /// replay may have sent only later mutations of the same bytes, so the target grows to include
    /// those.
    pub(super) fn left(&self, cover: &mut Cover) -> bool {
        if self.intact > cover.intact {
            match self.unflushed() {
                Some(all) => *cover = all,
                None => return false,
            }
        }
        self.unflushed_upto(cover.upto)
    }

    /// Whether any mutation up to `upto` is unflushed.
    fn unflushed_upto(&self, upto: u64) -> bool {
        self.kept.first_key_value().is_some_and(|((issue, _), _)| *issue <= upto)
    }

    /// Whether any mutation up to `upto` is unanswered.
    pub(super) fn unanswered(&self, upto: u64) -> bool {
        self.kept.range(..=(upto, u32::MAX)).any(|(_, kept)| kept.ack.is_none())
    }

    /// The data to replay to a chain that is intact since `version`: disjoint fragments with the
    /// newest bytes acknowledged under older versions. Omits ranges that a later mutation
    /// overwrites, even one in flight.
    pub(super) fn lost(&self, version: ChainVersion) -> Vec<(Issue, Part)> {
        let (mut lost, mut newer) = (Vec::new(), Ranges::default());
        for ((issue, _), kept) in self.kept.iter().rev() {
            let (start, end) = (kept.part.offset, kept.part.end());
            if kept.ack.is_some_and(|ack| ack.version < version) {
                for (start, end) in newer.gaps(start, end) {
                    pieces(&kept.part.cut(start, end), |part| lost.push((*issue, part)));
                }
            }
            newer.add(start, end);
        }
        let mut number = BTreeMap::new();
        lost.into_iter()
            .map(|(issue, part)| {
                let next = number.entry(issue).or_insert(0_u32);
                *next += 1;
                ((issue, *next), part)
            })
            .collect()
    }

    /// Replaces the mutations acknowledged before `version` with the replayed fragments. Shadowed
    /// data stays, in case the mutation in flight is refused. Returns the bytes removed and added.
    pub(super) fn rewritten(
        &mut self,
        version: ChainVersion,
        parts: Vec<(Issue, Part, ChainVersion)>,
    ) -> (u64, u64) {
        self.intact = self.intact.max(version);
        let hidden = self.under_unanswered(version);
        self.hidden = !hidden.is_empty();
        let (mut before, mut after) = (0, 0);
        for issue in self.stale(version) {
            before += self.kept.remove(&issue).map_or(0, |kept| kept.part.weight());
        }
        for (issue, part, ack) in hidden {
            after += part.weight();
            self.keep(issue, part, Some(ack));
        }
        for (issue, part, version) in parts {
            after += part.weight();
            self.acks += 1;
            self.keep(issue, part, Some(Ack { version, number: self.acks }));
        }
        (before, after)
    }

    /// The data acknowledged before `version` that only unanswered mutations overwrite.
    fn under_unanswered(&self, version: ChainVersion) -> Vec<(Issue, Part, Ack)> {
        let (mut answered, mut open) = (Ranges::default(), Ranges::default());
        let mut under = Vec::new();
        for (issue, Kept { part, ack }) in self.kept.iter().rev() {
            let (start, end) = (part.offset, part.end());
            let Some(ack) = ack else {
                open.add(start, end);
                continue;
            };
            if ack.version < version {
                let left = answered.gaps(start, end);
                for (start, end) in
                    left.into_iter().flat_map(|(start, end)| open.common(start, end))
                {
                    under.push((*issue, part.cut(start, end), *ack));
                }
            }
            answered.add(start, end);
        }
        under
    }
}

/// Splits a part into valid requests. A discard covers whole pages, so partial pages at its ends
/// become writes of zeros.
fn pieces(part: &Part, mut each: impl FnMut(Part)) {
    if part.content != Content::Nothing {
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
        each(part.cut(first, last));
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
    fn common(&self, start: u64, end: u64) -> Vec<(u64, u64)> {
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
