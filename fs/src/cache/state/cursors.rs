//! Finds the sequential readers of a file by their offsets, and gives each a read-ahead distance.

use std::ops::Range;

use blockstore::{CHUNK, PAGE};

use crate::cache::state::read_ahead_limit::{DistanceLimit, MIN_READ_AHEAD};

/// This many pages justify a request, even if most pages within the distance are already requested.
const MIN_REQUEST_PAGES: u64 = 256;
/// The pages by which a distance at its limit grows when its reader has to wait.
const GROWTH_PER_WAIT: u64 = 2048;
/// Sequences of this many bytes predict the length of the next one.
const MIN_LONG_SEQUENCE: u64 = 2 << 20;
/// The sequences from which the next one is predicted. Not all need to be long: `memcpy` from a mapping
/// touches the end of its source first.
const RECENT_SEQUENCES: usize = 6;
/// The most cursors of a file, and the most that have seen only one read.
const MAX_CURSORS: usize = 256;
const MAX_NEW_CURSORS: usize = 32;

/// One read sequence.
#[derive(Clone, Copy, Default)]
struct Cursor {
    /// The offsets at which the sequence began, and at which it would continue.
    start: u64,
    next: u64,
    /// The read-ahead distance, in pages. Zero until a read has continued the sequence.
    distance: u64,
    /// The pages that waits have added to the limit of the distance.
    growth: u64,
    /// The page up to which read-ahead was requested.
    requested: u64,
    /// The offset at which the sequence ends if it is like the ones before it.
    expected_end: Option<u64>,
}

impl Cursor {
    /// The kernel has several reads in flight for one reader, so they may arrive out of order.
    const fn is_continued_by(&self, bytes: &Range<u64>) -> bool {
        bytes.start.abs_diff(self.next) <= 2 * (bytes.end - bytes.start)
    }

    /// The distance exceeds its usual limit only in a long sequence, so a reader that stops wastes less
    /// than it has read.
    fn limit(&self, limit: DistanceLimit) -> u64 {
        let earned = (self.next - self.start).saturating_sub(CHUNK) / PAGE;
        (limit.usual + self.growth.min(earned)).min(limit.most)
    }

    /// Limits `end`, a page, to the expected end of the sequence. If the reader passes that, the distance
    /// starts small again.
    fn end_as_expected(&self, end: u64) -> u64 {
        let Some(expected) = self.expected_end else { return end };
        end.min((expected + 2 * self.next.saturating_sub(expected)).div_ceil(PAGE))
    }
}

/// Pages to read ahead.
pub(crate) struct ReadAhead {
    pub pages: Range<u64>,
    /// Identifies the reader within the file.
    pub stream: u64,
}

/// The read sequences of one file, the most recent last.
#[derive(Default)]
pub(crate) struct ReadCursors(Vec<Cursor>);

impl ReadCursors {
    /// Records that a read of `bytes` has to wait. Returns whether it exactly continues a sequence.
    pub(crate) fn on_miss(&mut self, bytes: &Range<u64>) -> bool {
        let Some(index) = self.position(bytes) else { return false };
        let cursor = &mut self.0[index];
        cursor.growth = (cursor.growth + GROWTH_PER_WAIT).min(cursor.next / PAGE);
        cursor.next == bytes.start
    }

    /// Records a miss of `bytes` that begins a sequence. If two recent sequences were long, expects another
    /// such sequence, and returns the pages to read ahead.
    pub(crate) fn begin_sequence(
        &mut self,
        bytes: &Range<u64>,
        limit: DistanceLimit,
    ) -> Option<ReadAhead> {
        let [shorter, longer] = self.last_long_sequences(bytes)?;
        if self.position(bytes).is_some_and(|index| self.0[index].distance > 0) {
            return None;
        }
        let distance = (shorter / PAGE).min(limit.usual).min(limit.most);
        let end = self.end_before_later_sequences(bytes.end, bytes.start / PAGE + distance);
        let (start, pages) = (bytes.start, bytes.end.div_ceil(PAGE)..end);
        let expected_end = Some(start + longer);
        self.add(Cursor { start, next: start, distance, growth: 0, requested: end, expected_end });
        (!pages.is_empty()).then_some(ReadAhead { pages, stream: start })
    }

    /// The lengths of the last two sequences that are long, also beside `bytes`. The shorter one is first.
    fn last_long_sequences(&self, bytes: &Range<u64>) -> Option<[u64; 2]> {
        let recent = self.0.iter().rev().take(RECENT_SEQUENCES);
        let mut long_sequences = recent
            .map(|it| it.next - it.start)
            .filter(|length| *length >= MIN_LONG_SEQUENCE.max(2 * (bytes.end - bytes.start)));
        let last = long_sequences.next()?;
        let earlier = long_sequences.next()?;
        Some([last.min(earlier), last.max(earlier)])
    }

    /// Limits `end`, a page, to the start of the first sequence from the offset `from` on.
    fn end_before_later_sequences(&self, from: u64, end: u64) -> u64 {
        let later = self.0.iter().filter(|other| other.distance > 0 && other.start >= from);
        later.map(|other| other.start.div_ceil(PAGE)).fold(end, u64::min)
    }

    /// Records a read of `bytes`, and returns the pages to read ahead. The distance doubles with each
    /// read. Read-ahead ends where an earlier sequence began.
    pub(crate) fn advance(&mut self, bytes: Range<u64>, limit: DistanceLimit) -> Option<ReadAhead> {
        let length = bytes.end - bytes.start;
        let known = self.position(&bytes).map(|index| self.0.remove(index));
        let Some(mut cursor) =
            known.or(Some(Cursor::default()).filter(|it| it.is_continued_by(&bytes)))
        else {
            let (start, next) = (bytes.start, bytes.end);
            let expected_end = self.last_long_sequences(&bytes).map(|[_, longer]| start + longer);
            self.add(Cursor { start, next, expected_end, ..Cursor::default() });
            return None;
        };
        cursor.next = cursor.next.max(bytes.end);
        cursor.distance =
            (2 * cursor.distance.max(length / PAGE)).min(cursor.limit(limit)).max(MIN_READ_AHEAD);
        let from = cursor.next.div_ceil(PAGE);
        let mut pages = cursor.requested.max(from)..from + cursor.distance;
        if cursor.distance >= 2 * MIN_REQUEST_PAGES {
            // Reads are split at these boundaries, so any other end would cost a request.
            pages.end -= pages.end % MIN_REQUEST_PAGES;
        }
        // A small read at the start of a file does not indicate a sequential reader.
        let is_sequential = bytes.start > 0 || length >= MIN_READ_AHEAD * PAGE;
        let is_due = pages.start + MIN_REQUEST_PAGES.min(cursor.distance / 2) <= pages.end;
        // A reader that enters another sequence shows that nobody caches that part.
        self.0.retain(|other| !(cursor.start..cursor.next).contains(&other.start));
        pages.end = self.end_before_later_sequences(cursor.next, cursor.end_as_expected(pages.end));
        let is_wanted = is_sequential && is_due && !pages.is_empty();
        if is_wanted {
            cursor.requested = pages.end;
        }
        self.add(cursor);
        is_wanted.then_some(ReadAhead { pages, stream: cursor.start })
    }

    /// Whether `bytes`, which were just read, are part of a stream: large reads, or a long sequence, so far
    /// into the file that they would displace other cached data.
    pub(crate) fn is_streaming(&self, bytes: &Range<u64>, capacity: u64) -> bool {
        let is_large = |pages: u64| pages >= MIN_REQUEST_PAGES.min(capacity / 8 / PAGE);
        let is_in_sequence = |it: &Cursor| {
            is_large(it.distance) && (it.start..=it.requested * PAGE).contains(&bytes.start)
        };
        bytes.start >= capacity / 64
            && (is_large((bytes.end - bytes.start) / PAGE * 2) || self.0.iter().any(is_in_sequence))
    }

    fn position(&self, bytes: &Range<u64>) -> Option<usize> {
        self.0.iter().rposition(|cursor| cursor.is_continued_by(bytes))
    }

    /// Random reads displace only each other.
    fn add(&mut self, cursor: Cursor) {
        let is_new = |cursor: &Cursor| cursor.distance == 0;
        if self.0.iter().filter(|it| is_new(it)).count() >= MAX_NEW_CURSORS {
            self.0.iter().position(is_new).map(|oldest| self.0.remove(oldest));
        } else if self.0.len() >= MAX_CURSORS {
            self.0.remove(0);
        }
        self.0.push(cursor);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const LIMIT: DistanceLimit = DistanceLimit { usual: 8 * MIB / PAGE, most: 256 * MIB / PAGE };

    /// Reads one MiB, and returns the MiB to read ahead.
    fn read(cursors: &mut ReadCursors, mib: u64) -> Option<Range<u64>> {
        let pages = cursors.advance(mib * MIB..(mib + 1) * MIB, LIMIT)?.pages;
        Some(pages.start * PAGE / MIB..pages.end * PAGE / MIB)
    }

    #[test]
    fn reordered_reads_request_pages_once() {
        let cursors = &mut ReadCursors::default();
        let requested =
            [Some(1..3), Some(3..6), Some(6..11), Some(11..13), None, Some(13..14), None];
        assert_eq!([0, 1, 2, 4, 3, 5, 90].map(|mib| read(cursors, mib)), requested);
    }

    #[test]
    fn long_read_ahead_ends_at_whole_requests() {
        let mut cursors = ReadCursors::default();
        let ends = (0..99).filter_map(|read| {
            Some(cursors.advance(read * 300_000..(read + 1) * 300_000, LIMIT)?.pages.end)
        });
        let ends: Vec<u64> = ends.skip(2).collect();
        assert!(ends.len() > 20 && ends.iter().all(|end| end % MIN_REQUEST_PAGES == 0), "{ends:?}");
    }

    #[test]
    fn read_ahead_ends_at_a_part_that_was_read_until_the_reader_enters_it() {
        let cursors = &mut ReadCursors::default();
        (104..108).for_each(|mib| _ = read(cursors, mib));
        let requested = [None, Some(102..104), None, None, Some(105..113)];
        assert_eq!([100, 101, 102, 103, 104].map(|mib| read(cursors, mib)), requested);
    }

    #[test]
    fn long_sequences_predict_the_next_until_several_are_short() {
        let cursors = &mut ReadCursors::default();
        let sequence = |cursors: &mut ReadCursors, mibs: Range<u64>| {
            let ahead = cursors.begin_sequence(&(mibs.start * MIB..(mibs.start + 1) * MIB), LIMIT);
            mibs.for_each(|mib| _ = read(cursors, mib));
            ahead.map_or(0, |it| (it.pages.end - it.pages.start) * PAGE / MIB)
        };
        let sequences = [100..106, 150..151, 200..204, 250..251, 300..320, 297..300];
        assert_eq!(sequences.map(|mibs| sequence(cursors, mibs)), [0, 0, 0, 3, 3, 2]);
        let short_sequences =
            [400, 500, 600, 700, 800, 900].map(|mib| sequence(cursors, mib..mib + 1));
        assert_eq!(short_sequences, [2, 2, 2, 2, 2, 0]);
    }

    #[test]
    fn distance_starts_small_again_at_the_expected_end() {
        let cursors = &mut ReadCursors::default();
        (100..104).chain(200..204).for_each(|mib| _ = read(cursors, mib));
        let ends = (300..309).map(|mib| read(cursors, mib).map_or(0, |mibs| mibs.end));
        assert_eq!(Vec::from_iter(ends), [0, 304, 0, 0, 306, 308, 310, 312, 314]);
    }

    #[test]
    fn stream_outlasts_random_reads() {
        let cursors = &mut ReadCursors::default();
        read(cursors, 0);
        (1..1000).for_each(|number| assert_eq!(read(cursors, 100 * number), None));
        assert_eq!(read(cursors, 1), Some(3..6));
        assert!(cursors.0.len() <= MAX_NEW_CURSORS + 1);
    }

    #[test]
    fn distance_grows_only_for_a_long_sequence_that_waits() {
        let distance_after = |length: u64, waits: bool| {
            let cursors = &mut ReadCursors::default();
            let ends = (0..length).filter_map(|mib| {
                assert!(!waits || cursors.on_miss(&(mib * MIB..(mib + 1) * MIB)) || mib == 0);
                read(cursors, mib)
            });
            ends.fold(0, |_, pages| pages.end) - length
        };
        assert_eq!([64, 164, 1000].map(|length| distance_after(length, true)), [8, 108, 256]);
        assert_eq!(distance_after(1000, false), 8);
    }
}
