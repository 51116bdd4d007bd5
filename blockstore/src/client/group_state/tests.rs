//! Tests of the write tracker: single cases, and a model of a chain that loses power.

use proptest::prelude::{prop, proptest};

use super::*;
use crate::ten_years::COUNTER_STARTS;

fn bytes(offset: u64, length: u64, byte: u8) -> Part {
    let content = Content::Bytes(Bytes::from(vec![byte; length as usize]));
    Part { offset, length, content }
}

fn discard(offset: u64, length: u64) -> Part {
    Part { offset, length, content: Content::Discard }
}

const OLD: ChainVersion = ChainVersion(1);
const NEW: ChainVersion = ChainVersion(2);

#[test]
fn floor_is_lowest_unanswered_sequence() {
    let mut tracker = WriteTracker::default();
    let (_, one) = tracker.issue(bytes(0, 512, 1));
    let (_, two) = tracker.issue(bytes(512, 512, 1));
    assert_eq!(tracker.floor(), one);
    tracker.end_request(one);
    assert_eq!(tracker.floor(), two);
    tracker.end_request(two);
    assert_eq!(tracker.floor(), Sequence(3));
}

#[test]
fn flush_covers_earlier_acks_of_its_version() {
    let mut tracker = WriteTracker::default();
    let (one, _) = tracker.issue(bytes(0, 512, 1));
    let (two, _) = tracker.issue(bytes(512, 512, 1));
    tracker.ack(one, OLD);
    let mut target = tracker.unflushed().unwrap();
    assert!(tracker.unanswered(target.upto) && !tracker.unanswered(one.0));
    let (three, _) = tracker.issue(bytes(1024, 512, 1));
    tracker.ack(two, NEW);
    tracker.ack(three, OLD);
    target.acks = tracker.acks();
    assert_eq!(tracker.flushed(target, (OLD, OLD)), 512);
    assert_eq!(tracker.flushed(target, (NEW, NEW)), 512);
    assert_eq!(tracker.unflushed().map(|target| target.upto), Some(three.0));
}

#[test]
fn durable_write_covers_only_earlier_acks() {
    let mut tracker = WriteTracker::default();
    let (one, _) = tracker.issue(bytes(0, 512, 1));
    let (two, _) = tracker.issue(bytes(512, 512, 1));
    let (other, _) = tracker.issue(bytes(CHUNK, 512, 1));
    tracker.ack(one, OLD);
    tracker.ack(other, OLD);
    let acks = tracker.acks();
    let (durable_write, _) = tracker.issue(bytes(2048, 512, 1));
    tracker.ack(two, OLD);
    tracker.ack(durable_write, OLD);
    assert_eq!(tracker.covered(durable_write, 2048, acks, OLD), 1024);
    assert!(tracker.unflushed_upto(two.0) && !tracker.unflushed_upto(one.0));
    assert_eq!(tracker.on_refused(two) + tracker.on_refused(other), 1024);
}

#[test]
fn partial_discarded_page_replays_as_zeros() {
    let mut tracker = WriteTracker::default();
    let (one, _) = tracker.issue(discard(0, 3 * PAGE));
    let (two, _) = tracker.issue(bytes(PAGE + 512, 512, 7));
    tracker.ack(one, OLD);
    tracker.ack(two, OLD);
    let mut lost: Vec<Part> = tracker.lost(NEW).into_iter().map(|(_, part)| part).collect();
    lost.sort_by_key(|part| part.offset);
    let expected = [
        discard(0, PAGE),
        bytes(PAGE, 512, 0),
        bytes(PAGE + 512, 512, 7),
        bytes(PAGE + 1024, PAGE - 1024, 0),
        discard(2 * PAGE, PAGE),
    ];
    assert_eq!(lost, expected);
}

#[test]
fn replayed_data_has_the_new_version() {
    let mut tracker = WriteTracker::default();
    let (one, _) = tracker.issue(bytes(0, 1024, 1));
    let (two, _) = tracker.issue(bytes(512, 512, 2));
    tracker.ack(one, OLD);
    tracker.ack(two, OLD);
    let again = tracker.lost(NEW);
    let again = again.into_iter().map(|(id, part)| (id, part, NEW)).collect();
    assert_eq!(tracker.replayed(NEW, again), (1536, 1024));
    assert!(tracker.lost(NEW).is_empty());
    assert_eq!(tracker.lost(ChainVersion(3)).len(), 2);
    let target = tracker.unflushed().unwrap();
    assert_eq!(tracker.flushed(target, (OLD, NEW)), 1024);
}

proptest! {
    #[test]
    fn replay_restores_the_newest_bytes(
        writes in prop::collection::vec((0..16_u64, 1..8_u64, 0..4_u8), 0..24)
    ) {
        let mut tracker = WriteTracker::default();
        let mut expected = vec![0xee_u8; 24 * 512];
        for (number, (sector, sectors, kind)) in writes.into_iter().enumerate() {
            let (offset, length) = (sector * 512, sectors * 512);
            let range = offset as usize..(offset + length) as usize;
            let byte = number as u8 + 1;
            // Kind 0 stays unanswered, so neither the write nor the range it shadows is replayed.
            let (id, _) = tracker.issue(bytes(offset, length, byte));
            expected[range].fill(if kind == 0 { 0xee } else { byte });
            if kind != 0 {
                tracker.ack(id, OLD);
            }
        }
        let mut restored = vec![0xee_u8; 24 * 512];
        for (_, part) in tracker.lost(NEW) {
            let range = part.offset as usize..(part.offset + part.length) as usize;
            let Content::Bytes(bytes) = part.content else { panic!("no discard was issued") };
            assert!(restored[range.clone()].iter().all(|byte| *byte == 0xee), "disjoint");
            restored[range].copy_from_slice(&bytes);
        }
        assert_eq!(restored, expected);
    }
}

/// A model of a chain with one chunk, and the tracker that writes to it. One byte stands for one
/// sector.
struct Model {
    tracker: WriteTracker,
    version: ChainVersion,
    intact: ChainVersion,
    /// The members' data in memory; `durable` is their data on disk.
    volatile: Vec<u8>,
    durable: Vec<u8>,
    /// The data that the client must read.
    expected: Vec<u8>,
    /// A mutation in flight that has not reached the chain.
    open: Option<(MutationId, u64, u64, u8)>,
    /// A flush in progress, and the expected data when it began.
    flush: Option<(FlushTarget, Vec<u8>)>,
}

impl Model {
    fn new() -> Self {
        let (volatile, durable, expected) = (vec![0; 24], vec![0; 24], vec![0; 24]);
        let (version, intact, open, flush) = (OLD, OLD, None, None);
        let tracker = WriteTracker { version, intact, ..WriteTracker::default() };
        Self { tracker, version, intact, volatile, durable, expected, open, flush }
    }

    fn issue_write(&mut self, sector: u64, sectors: u64, byte: u8) -> MutationId {
        self.tracker.issue(bytes(sector * 512, sectors * 512, byte)).0
    }

    fn done(
        &mut self,
        id: MutationId,
        (sector, sectors, byte): (u64, u64, u8),
        durable_write: bool,
    ) {
        let (range, acks) = (sector as usize..(sector + sectors) as usize, self.tracker.acks());
        self.volatile[range.clone()].fill(byte);
        self.expected[range].fill(byte);
        self.tracker.ack(id, self.version);
        if durable_write {
            self.durable.clone_from(&self.volatile);
            self.tracker.covered(id, sector * 512, acks, self.version);
        }
    }

    fn answer(&mut self, refused: bool) {
        let Some((id, sector, sectors, byte)) = self.open.take() else { return };
        if refused {
            self.tracker.on_refused(id);
            self.replay();
        } else {
            self.done(id, (sector, sectors, byte), false);
        }
    }

    fn begin_flush(&mut self) {
        self.flush = self.tracker.unflushed().map(|target| (target, self.expected.clone()));
    }

    fn end_flush(&mut self) {
        let Some((mut target, began)) = self.flush.take() else { return };
        while self.tracker.has_unflushed(&mut target) {
            if self.tracker.unanswered(target.upto) {
                self.answer(false);
            }
            target.acks = self.tracker.acks();
            self.durable.clone_from(&self.volatile);
            self.tracker.flushed(target, (self.intact, self.version));
            assert!(
                !self.tracker.has_unflushed(&mut target),
                "a complete flush left mutations behind"
            );
        }
        // Later writes use higher byte values.
        let retained = self.durable.iter().zip(&began).all(|(durable, began)| durable >= began);
        assert!(retained, "{:?} is older than the flushed data {began:?}", self.durable);
    }

    fn lose_power(&mut self) {
        self.volatile.clone_from(&self.durable);
        self.version.0 += 1;
        self.intact = self.version;
        self.replay();
    }

    /// Replays lost data, as a client does before it uses a new chain version.
    fn replay(&mut self) {
        while self.tracker.version < self.version {
            let lost = self.tracker.lost(self.intact);
            if lost.is_empty() {
                self.tracker.version = self.version;
            }
            let again = lost.into_iter().map(|(id, part)| {
                let Content::Bytes(bytes) = &part.content else { panic!("nothing is discarded") };
                for (sector, byte) in bytes.iter().step_by(512).enumerate() {
                    self.volatile[part.offset as usize / 512 + sector] = *byte;
                }
                (id, part, self.version)
            });
            let again = again.collect();
            self.tracker.replayed(self.intact, again);
        }
        let open = self.open.map_or(0..0, |(_, from, n, _)| from as usize..(from + n) as usize);
        for sector in (0..24).filter(|sector| !open.contains(sector)) {
            assert_eq!(self.volatile[sector], self.expected[sector], "sector {sector}");
        }
    }
}

proptest! {
    #![proptest_config(proptest::prelude::ProptestConfig::with_cases(2000))]

    #[test]
    fn replay_never_loses_or_reverts_data(
        steps in prop::collection::vec((0..11_u8, 0..16_u64, 1..8_u64), 0..40)
    ) {
        let mut model = Model::new();
        for (number, (kind, sector, sectors)) in steps.into_iter().enumerate() {
            let byte = number as u8 + 1;
            match kind {
                0..4 => {
                    model.answer(false);
                    let id = model.issue_write(sector, sectors, byte);
                    model.done(id, (sector, sectors, byte), kind == 0);
                }
                4 | 5 => {
                    model.answer(false);
                    let id = model.issue_write(sector, sectors, byte);
                    model.open = Some((id, sector, sectors, byte));
                }
                6 => model.answer(true),
                7 => model.begin_flush(),
                10 => model.end_flush(),
                8 => model.lose_power(),
                _ => {
                    // A member rejoins, which loses no data.
                    model.version.0 += 1;
                    model.replay();
                }
            }
        }
        model.answer(true);
        model.lose_power();
    }
}

#[test]
fn split_divides_the_tracker() {
    let (few, more, volume) = (GroupBits(0), GroupBits(1), Volume(1));
    let state = GroupState::new(Group(0), few, WriteTracker::default());
    // One chunk in each child group.
    let chunk = |half| (0..).map(|n| n * CHUNK).find(|at| more.of(volume, *at) == Group(half));
    let (first, second) = (chunk(0).unwrap(), chunk(1).unwrap());
    let (one, two, both) = {
        let mut tracker = state.tracker.lock();
        let (old, sequence) = tracker.issue(bytes(first, 512, 1));
        tracker.ack(old, OLD);
        tracker.end_request(sequence);
        let one = tracker.issue(bytes(first, 512, 2));
        let two = tracker.issue(bytes(second, 512, 3));
        (one, two, tracker.issue(discard(0, 1 << 40)))
    };
    let parts = state.split(volume, more);
    assert!(state.tracker.lock().retired);
    let waiting = |part: usize| {
        let tracker = parts[part].tracker.lock();
        tracker.waiting.iter().map(|(sequence, id)| (id.unwrap(), *sequence)).collect::<Vec<_>>()
    };
    assert_eq!(waiting(0), [one, both]);
    assert_eq!(waiting(1), [two, both], "each child has its own floor");
    assert!(parts[0].tracker.lock().lost(NEW).is_empty(), "a newer write is in flight");
    assert_eq!(parts[1].tracker.lock().retained.len(), 2);
    let (_, next) = parts[1].tracker.lock().issue(bytes(second, 512, 4));
    assert!(next > both.1, "no sequence is used twice");
}

#[test]
fn barrier_is_replayed_whole_and_reaches_all_children() {
    let mut tracker = WriteTracker::default();
    let (id, _) = tracker.issue(Part::barrier(9));
    tracker.ack(id, OLD);
    for tracker in [tracker.for_child(|_| false), tracker] {
        let lost: Vec<Part> = tracker.lost(NEW).into_iter().map(|(_, part)| part).collect();
        assert_eq!(lost, [Part::barrier(9)]);
    }
}

#[test]
fn tracker_continues_at_its_ten_year_numbers() {
    for start in COUNTER_STARTS {
        let mut tracker =
            WriteTracker { issued: start, sequence: start, acks: start, ..WriteTracker::default() };
        let part = |step: u64| bytes(step * 512, 512, step as u8);
        let issued = [1, 2, 3].map(|step| tracker.issue(part(step)));
        for (step, (id, sequence)) in (1..).zip(issued) {
            assert_eq!(sequence, Sequence(start + step));
            assert_eq!(tracker.floor(), sequence);
            tracker.ack(id, OLD);
            tracker.end_request(sequence);
        }
        let target = tracker.unflushed().unwrap();
        let (later, _) = tracker.issue(part(4));
        tracker.ack(later, OLD);
        assert_eq!(tracker.flushed(target, (OLD, OLD)), 3 * 512);
        assert_eq!(tracker.lost(NEW), [((start + 4, 1), part(4))]);
    }
}
