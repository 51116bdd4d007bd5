//! Tests of the write tracker: single cases, and a model of a chain that loses power.

use proptest::prelude::{prop, proptest};

use super::*;

fn bytes(offset: u64, length: u64, byte: u8) -> Part {
    let content = Content::Bytes(Bytes::from(vec![byte; length as usize]));
    Part { offset, length, content }
}

fn discard(offset: u64, length: u64) -> Part {
    Part { offset, length, content: Content::Nothing }
}

const OLD: ChainVersion = ChainVersion(1);
const NEW: ChainVersion = ChainVersion(2);

#[test]
fn floor_is_lowest_unanswered_sequence() {
    let mut memory = Memory::default();
    let (_, one) = memory.issue(bytes(0, 512, 1));
    let (_, two) = memory.issue(bytes(512, 512, 1));
    assert_eq!(memory.floor(), one);
    memory.end(one);
    assert_eq!(memory.floor(), two);
    memory.end(two);
    assert_eq!(memory.floor(), Sequence(3));
}

#[test]
fn flush_covers_earlier_acks_of_its_version() {
    let mut memory = Memory::default();
    let (one, _) = memory.issue(bytes(0, 512, 1));
    let (two, _) = memory.issue(bytes(512, 512, 1));
    memory.ack(one, OLD);
    let mut cover = memory.unflushed().unwrap();
    assert!(memory.unanswered(cover.upto) && !memory.unanswered(one.0));
    let (three, _) = memory.issue(bytes(1024, 512, 1));
    memory.ack(two, NEW);
    memory.ack(three, OLD);
    cover.acks = memory.acks();
    assert_eq!(memory.flushed(cover, (OLD, OLD)), 512);
    assert_eq!(memory.flushed(cover, (NEW, NEW)), 512);
    assert_eq!(memory.unflushed().map(|cover| cover.upto), Some(three.0));
}

#[test]
fn durable_write_covers_only_earlier_acks() {
    let mut memory = Memory::default();
    let (one, _) = memory.issue(bytes(0, 512, 1));
    let (two, _) = memory.issue(bytes(512, 512, 1));
    let (other, _) = memory.issue(bytes(CHUNK, 512, 1));
    memory.ack(one, OLD);
    memory.ack(other, OLD);
    let acks = memory.acks();
    let (flagged, _) = memory.issue(bytes(2048, 512, 1));
    memory.ack(two, OLD);
    memory.ack(flagged, OLD);
    assert_eq!(memory.covered(flagged, 2048, acks, OLD), 1024);
    assert!(memory.unflushed_upto(two.0) && !memory.unflushed_upto(one.0));
    assert_eq!(memory.refused(two) + memory.refused(other), 1024);
}

#[test]
fn partial_discarded_page_replays_as_zeros() {
    let mut memory = Memory::default();
    let (one, _) = memory.issue(discard(0, 3 * PAGE));
    let (two, _) = memory.issue(bytes(PAGE + 512, 512, 7));
    memory.ack(one, OLD);
    memory.ack(two, OLD);
    let mut lost: Vec<Part> = memory.lost(NEW).into_iter().map(|(_, part)| part).collect();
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
    let mut memory = Memory::default();
    let (one, _) = memory.issue(bytes(0, 1024, 1));
    let (two, _) = memory.issue(bytes(512, 512, 2));
    memory.ack(one, OLD);
    memory.ack(two, OLD);
    let again = memory.lost(NEW);
    let again = again.into_iter().map(|(issue, part)| (issue, part, NEW)).collect();
    assert_eq!(memory.rewritten(NEW, again), (1536, 1024));
    assert!(memory.lost(NEW).is_empty());
    assert_eq!(memory.lost(ChainVersion(3)).len(), 2);
    let cover = memory.unflushed().unwrap();
    assert_eq!(memory.flushed(cover, (OLD, NEW)), 1024);
}

proptest! {
    #[test]
    fn replay_restores_the_newest_bytes(
        writes in prop::collection::vec((0..16_u64, 1..8_u64, 0..4_u8), 0..24)
    ) {
        let mut memory = Memory::default();
        let mut expected = vec![0xee_u8; 24 * 512];
        for (number, (sector, sectors, kind)) in writes.into_iter().enumerate() {
            let (offset, length) = (sector * 512, sectors * 512);
            let range = offset as usize..(offset + length) as usize;
            let byte = number as u8 + 1;
            // Kind 0 stays unanswered, so neither the write nor the range it shadows is replayed.
            let (issue, _) = memory.issue(bytes(offset, length, byte));
            expected[range].fill(if kind == 0 { 0xee } else { byte });
            if kind != 0 {
                memory.ack(issue, OLD);
            }
        }
        let mut restored = vec![0xee_u8; 24 * 512];
        for (_, part) in memory.lost(NEW) {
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
struct Story {
    memory: Memory,
    version: ChainVersion,
    intact: ChainVersion,
    /// The members' data in memory; `durable` is their data on disk.
    volatile: Vec<u8>,
    durable: Vec<u8>,
    /// The data that the client must read.
    expected: Vec<u8>,
    /// A mutation in flight that has not reached the chain.
    open: Option<(Issue, u64, u64, u8)>,
    /// A flush in progress, and the expected data when it began.
    flush: Option<(Cover, Vec<u8>)>,
}

impl Story {
    fn new() -> Self {
        let (volatile, durable, expected) = (vec![0; 24], vec![0; 24], vec![0; 24]);
        let (version, intact, open, flush) = (OLD, OLD, None, None);
        let memory = Memory { version, intact, ..Memory::default() };
        Self { memory, version, intact, volatile, durable, expected, open, flush }
    }

    fn begin(&mut self, sector: u64, sectors: u64, byte: u8) -> Issue {
        self.memory.issue(bytes(sector * 512, sectors * 512, byte)).0
    }

    fn done(&mut self, issue: Issue, (sector, sectors, byte): (u64, u64, u8), flagged: bool) {
        let (range, acks) = (sector as usize..(sector + sectors) as usize, self.memory.acks());
        self.volatile[range.clone()].fill(byte);
        self.expected[range].fill(byte);
        self.memory.ack(issue, self.version);
        if flagged {
            self.durable.clone_from(&self.volatile);
            self.memory.covered(issue, sector * 512, acks, self.version);
        }
    }

    fn answer(&mut self, refused: bool) {
        let Some((issue, sector, sectors, byte)) = self.open.take() else { return };
        if refused {
            self.memory.refused(issue);
            self.settle();
        } else {
            self.done(issue, (sector, sectors, byte), false);
        }
    }

    fn begin_flush(&mut self) {
        self.flush = self.memory.unflushed().map(|cover| (cover, self.expected.clone()));
    }

    fn end_flush(&mut self) {
        let Some((mut cover, began)) = self.flush.take() else { return };
        while self.memory.left(&mut cover) {
            if self.memory.unanswered(cover.upto) {
                self.answer(false);
            }
            cover.acks = self.memory.acks();
            self.durable.clone_from(&self.volatile);
            self.memory.flushed(cover, (self.intact, self.version));
            assert!(!self.memory.left(&mut cover), "a complete flush left mutations behind");
        }
        // Later writes use higher byte values.
        let kept = self.durable.iter().zip(&began).all(|(durable, began)| durable >= began);
        assert!(kept, "{:?} is older than the flushed data {began:?}", self.durable);
    }

    fn lose_power(&mut self) {
        self.volatile.clone_from(&self.durable);
        self.version.0 += 1;
        self.intact = self.version;
        self.settle();
    }

    /// Replays lost data, as a client does before it uses a new chain version.
    fn settle(&mut self) {
        while self.memory.version < self.version {
            let lost = self.memory.lost(self.intact);
            if lost.is_empty() {
                self.memory.version = self.version;
            }
            let again = lost.into_iter().map(|(issue, part)| {
                let Content::Bytes(bytes) = &part.content else { panic!("nothing is discarded") };
                for (sector, byte) in bytes.iter().step_by(512).enumerate() {
                    self.volatile[part.offset as usize / 512 + sector] = *byte;
                }
                (issue, part, self.version)
            });
            let again = again.collect();
            self.memory.rewritten(self.intact, again);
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
        let mut story = Story::new();
        for (number, (kind, sector, sectors)) in steps.into_iter().enumerate() {
            let byte = number as u8 + 1;
            match kind {
                0..4 => {
                    story.answer(false);
                    let issue = story.begin(sector, sectors, byte);
                    story.done(issue, (sector, sectors, byte), kind == 0);
                }
                4 | 5 => {
                    story.answer(false);
                    let issue = story.begin(sector, sectors, byte);
                    story.open = Some((issue, sector, sectors, byte));
                }
                6 => story.answer(true),
                7 => story.begin_flush(),
                10 => story.end_flush(),
                8 => story.lose_power(),
                _ => {
                    // A member rejoins, which loses no data.
                    story.version.0 += 1;
                    story.settle();
                }
            }
        }
        story.answer(true);
        story.lose_power();
    }
}

#[test]
fn split_divides_the_tracker() {
    let (few, more, volume) = (GroupBits(0), GroupBits(1), Volume(1));
    let lane = Lane::new(Group(0), few, Memory::default());
    // One chunk in each child group.
    let chunk = |half| (0..).map(|n| n * CHUNK).find(|at| more.of(volume, *at) == Group(half));
    let (first, second) = (chunk(0).unwrap(), chunk(1).unwrap());
    let (one, two, both) = {
        let mut memory = lane.memory.lock();
        let (old, sequence) = memory.issue(bytes(first, 512, 1));
        memory.ack(old, OLD);
        memory.end(sequence);
        let one = memory.issue(bytes(first, 512, 2));
        let two = memory.issue(bytes(second, 512, 3));
        (one, two, memory.issue(discard(0, 1 << 40)))
    };
    let parts = lane.split(volume, more);
    assert!(lane.memory.lock().over);
    let waiting = |part: usize| {
        let memory = parts[part].memory.lock();
        memory
            .waiting
            .iter()
            .map(|(sequence, issue)| (issue.unwrap(), *sequence))
            .collect::<Vec<_>>()
    };
    assert_eq!(waiting(0), [one, both]);
    assert_eq!(waiting(1), [two, both], "each child has its own floor");
    assert!(parts[0].memory.lock().lost(NEW).is_empty(), "a newer write is in flight");
    assert_eq!(parts[1].memory.lock().kept.len(), 2);
    let (_, next) = parts[1].memory.lock().issue(bytes(second, 512, 4));
    assert!(next > both.1, "no sequence is used twice");
}
