//! Compares the runs of a file with a model that keeps each page by itself.

use proptest::prelude::*;
use world::buffer::Buffer;

use super::*;

const MIB: u64 = 1 << 20;
/// What earlier users have left in the pool's buffers. No step writes this value.
const FOREIGN: u8 = 0xee;

#[derive(Clone, Debug)]
enum Step {
    /// Writes that follow each other: the offset, the length of each, and their number.
    Write(u64, u64, u64),
    Load(u64, u64),
    Zero(u64, Range<usize>),
    MarkDirty(u64),
    Remove(Range<u64>),
    Consume(Range<u64>),
    Truncate(u64),
    Plan(u64),
    Finish,
    Evict,
}

fn step() -> impl Strategy<Value = Step> {
    let offset =
        || prop_oneof![0..2 * MIB, (0..512_u64).prop_map(|it| it * PAGE), Just(0), Just(MIB)];
    let length = || {
        let power = (12..=20_u32).prop_map(|it| 1_u64 << it);
        prop_oneof![1..3 * PAGE, 1..MIB / 4, power, MIB - 2 * PAGE..MIB + 2 * PAGE]
    };
    let pages = || (0..600_u64, prop_oneof![0..4_u64, 0..300_u64]).prop_map(|(a, b)| a..a + b);
    prop_oneof![
        6 => (offset(), length(), 1..80_u64).prop_map(|(at, each, count)| {
            Step::Write(at, each, count.min((MIB / each).max(1)))
        }),
        2 => (0..512_u64, length()).prop_map(|(page, length)| Step::Load(page, length.min(MIB))),
        1 => (0..512_u64, 0..4096_usize, 0..=4096_usize).prop_map(|(page, a, b)| Step::Zero(page, a..b)),
        1 => (0..512_u64).prop_map(Step::MarkDirty),
        1 => pages().prop_map(Step::Remove),
        1 => pages().prop_map(Step::Consume),
        1 => offset().prop_map(Step::Truncate),
        2 => prop_oneof![Just(u64::MAX), 1..300_u64].prop_map(Step::Plan),
        2 => Just(Step::Finish),
        2 => Just(Step::Evict),
    ]
}

/// A page of the model, padded with zeros, and the write that has made it dirty.
type Page = (Vec<u8>, Option<u64>);

#[derive(Default)]
struct File {
    runs: Runs,
    model: BTreeMap<u64, Page>,
    sequence: u64,
    /// The write-back in flight, and the model at its start.
    planned: (Vec<DirtyRun>, BTreeMap<u64, Page>),
}

impl File {
    fn change(&mut self, apply: impl FnOnce(&mut Runs, &mut Change<'_>)) {
        self.sequence += 1;
        let sequence = self.sequence;
        let new_key = &mut || {
            self.sequence += 1;
            BufferKey(self.sequence)
        };
        apply(&mut self.runs, &mut Change { sequence, new_key });
    }

    /// Bytes that differ from call to call, and from page to page.
    fn data(&self, length: u64) -> Bytes {
        let mut data = vec![0; length as usize];
        for (part, number) in data.chunks_mut(1000).zip(self.sequence..) {
            part.fill(1 + (number % 199) as u8);
        }
        data.into()
    }

    fn write(&mut self, offset: u64, length: u64) {
        let data = self.data(length);
        self.change(|runs, change| runs.write(offset, &data, change));
        for page in offset / PAGE..(offset + length).div_ceil(PAGE) {
            let (from, to) = (offset.max(page * PAGE), (offset + length).min((page + 1) * PAGE));
            let (bytes, dirty) = self.model.entry(page).or_insert((ZEROS.to_vec(), None));
            bytes[(from % PAGE) as usize..][..(to - from) as usize]
                .copy_from_slice(&data[(from - offset) as usize..(to - offset) as usize]);
            *dirty = Some(self.sequence);
        }
    }

    fn load(&mut self, first: u64, length: u64) {
        let data = self.data(length);
        self.change(|runs, it| runs.put_loaded(first, &data, data.len(), (it.new_key)()));
        for (page, bytes) in (first..).zip(data.chunks(PAGE_BYTES)) {
            self.model.entry(page).or_insert(([bytes, &ZEROS[bytes.len()..]].concat(), None));
        }
    }

    fn finish_write_back(&mut self) {
        let (written, before) = std::mem::take(&mut self.planned);
        for run in written {
            self.runs.mark_written(&run);
            for (page, bytes) in run.pages().zip(run.copy_pages()) {
                let (expected, write) = &before[&page];
                assert!(write.is_some() && [&bytes, &ZEROS[bytes.len()..]].concat() == *expected);
                if let Some((_, dirty)) = self.model.get_mut(&page) {
                    dirty.take_if(|last| Some(*last) == *write);
                }
            }
        }
    }

    fn apply(&mut self, step: Step) {
        match step {
            Step::Write(at, each, count) => {
                (0..count).for_each(|it| self.write(at + it * each, each));
            }
            Step::Load(first, length) => self.load(first, length),
            Step::Zero(page, within) => {
                let is_changed =
                    within.start < within.end.min(self.runs.page(page).map_or(0, <[u8]>::len));
                self.change(|runs, change| runs.zero_part(page, within.clone(), change));
                if let Some((bytes, dirty)) = self.model.get_mut(&page) {
                    bytes.get_mut(within).unwrap_or_default().fill(0);
                    *dirty = is_changed.then_some(self.sequence).or(*dirty);
                }
            }
            Step::MarkDirty(page) => {
                self.change(|runs, change| runs.mark_dirty(page, change));
                self.model.entry(page).and_modify(|it| it.1 = Some(self.sequence));
            }
            Step::Remove(pages) => {
                self.runs.remove(pages.clone());
                self.model.retain(|page, _| !pages.contains(page));
            }
            Step::Consume(pages) => {
                self.runs.drop_consumed(pages.clone());
                self.model.retain(|page, (_, dirty)| dirty.is_some() || !pages.contains(page));
            }
            Step::Truncate(size) => {
                self.runs.truncate(size);
                self.model.split_off(&size.div_ceil(PAGE));
                self.model
                    .entry(size / PAGE)
                    .and_modify(|it| it.0[(size % PAGE) as usize..].fill(0));
            }
            Step::Plan(most) => {
                self.planned = (self.runs.seal_dirty(most), self.model.clone());
                let planned = self.planned.0.iter().flat_map(DirtyRun::pages);
                assert!(planned.eq(self.dirty_pages().take(most as usize)));
            }
            Step::Finish => self.finish_write_back(),
            Step::Evict => {
                let keys: Vec<BufferKey> = self.runs.buffers.keys().copied().collect();
                keys.iter()
                    .step_by(2)
                    .flat_map(|key| [key; 2])
                    .for_each(|key| self.runs.visit_for_eviction(*key));
                self.model.retain(|page, (_, dirty)| dirty.is_some() || self.runs.has(*page));
            }
        }
    }

    fn dirty_pages(&self) -> impl Iterator<Item = u64> {
        self.model.iter().filter(|(_, (_, dirty))| dirty.is_some()).map(|(page, _)| *page)
    }

    fn check_contents(&mut self) {
        let all = 0..4 * MIB / PAGE;
        let absent = all.clone().filter(|page| !self.model.contains_key(page));
        assert!(self.runs.absent_in(all.clone()).flatten().eq(absent));
        assert!(self.runs.dirty_in(all).flatten().eq(self.dirty_pages()));
        for (page, (expected, _)) in &self.model {
            let (mut found, end) = (Vec::new(), (page + 1) * PAGE);
            while found.len() < PAGE_BYTES {
                found.extend_from_slice(
                    &self.runs.read(page * PAGE + found.len() as u64..end).unwrap(),
                );
            }
            assert!(found == *expected, "page {page}");
        }
    }

    fn check_accounting(&self) {
        let (mut bytes, mut dirty_bytes) = (0, 0);
        for (key, usage) in &self.runs.buffers {
            let own: Vec<_> = self.runs.runs.values().filter(|run| run.buffer == *key).collect();
            let used: usize = own.iter().map(|run| run.bytes().len()).sum();
            let dirty = own.iter().filter(|run| run.dirty.is_some()).count() as u64;
            assert!(!own.is_empty() && used == usage.used as usize && usage.used <= usage.size);
            assert!(u64::from(usage.size) <= MIB && self.runs.runs_of(*key).len() == own.len());
            bytes += u64::from(usage.size) + own.len() as u64 * OVERHEAD;
            dirty_bytes += u64::from(usage.size) * dirty.min(1) + dirty * OVERHEAD;
        }
        assert_eq!((self.runs.bytes(), self.runs.dirty_bytes()), (bytes, dirty_bytes));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn runs_behave_like_single_pages(steps in prop::collection::vec(step(), 1..25)) {
        for length in [128 << 10, 256 << 10, 512 << 10, 1 << 20] {
            [(); 3].map(|()| Buffer::new(length)).iter_mut().for_each(|it| it.fill(FOREIGN));
        }
        let mut file = File::default();
        for step in steps {
            file.apply(step);
            file.check_contents();
            file.check_accounting();
        }
    }
}

#[test]
fn large_write_is_not_copied() {
    let mut file = File::default();
    let data = file.data(MIB);
    file.change(|runs, change| runs.write(MIB, &data, change));
    let sealed = file.runs.seal_dirty(u64::MAX);
    assert!(matches!(&sealed[..], [run] if run.bytes.as_ptr_range() == data.as_ptr_range()));
}

#[test]
fn stream_of_small_writes_becomes_whole_runs() {
    for length in [100, 4096, 10_240, 65_536, 131_072, 1_000_000] {
        let mut file = File::default();
        (0..(4 * MIB).div_ceil(length)).for_each(|number| file.write(number * length, length));
        let runs: Vec<_> = file.runs.dirty_in(2 * MAX_PAGES..4 * MAX_PAGES).collect();
        assert_eq!(runs, [512..768, 768..1024], "writes of {length} bytes");
    }
}

#[test]
fn one_page_does_not_keep_its_buffer() {
    let leave_first_page = [
        |file: &mut File| file.runs.remove(1..MAX_PAGES),
        |file: &mut File| file.runs.drop_consumed(1..MAX_PAGES),
        |file: &mut File| file.runs.truncate(PAGE),
    ];
    for shrink in leave_first_page {
        let mut file = File::default();
        file.load(0, MIB);
        let buffer = file.runs.read(0..MIB).unwrap();
        shrink(&mut file);
        assert!(buffer.is_unique() && file.runs.bytes() == PAGE + OVERHEAD);
    }
}

#[test]
fn empty_pages_become_dirty_in_any_order() {
    let mut file = File::default();
    for page in [5, 4] {
        file.change(|runs, it| runs.put_loaded(page, &Bytes::new(), 0, (it.new_key)()));
        file.change(|runs, change| runs.mark_dirty(page, change));
    }
    file.write(3 * PAGE, PAGE);
    assert!(file.runs.dirty_in(0..9).flatten().eq(3..6));
}

#[test]
fn appends_between_small_syncs_open_no_run() {
    let mut file = File::default();
    file.write(0, MIB / 4);
    for page in 64..67 {
        file.apply(Step::Plan(u64::MAX));
        file.write(page * PAGE, PAGE);
        file.apply(Step::Finish);
    }
    assert_eq!(file.runs.dirty_bytes(), PAGE + OVERHEAD);
}
