//! Pages of files that are in the log and not in place, because a sync of a small write waited for nothing else: what
//! the next record takes, what is to be written in place, what is being written there, and which bytes in the log do
//! not count any more.
//!
//! Two writes to one page must not overtake each other. So who writes to pages in place, or discards them, first holds
//! back what the log has for them, and waits for that if it is being written this moment. Pure: the writing is done in
//! `writeout`.

use std::collections::{BTreeMap, BTreeSet};

use blockstore::{Offset, PAGE};
use bytes::Bytes;
use lockservice::{Grant, Name, Span};

use crate::{
    bug::{self, Bug},
    layout::{inline::Inline, record::Lsn},
};

/// What a page takes in a record besides its bytes.
const OVERHEAD: u64 = 26;

/// A page that is in the log.
struct Logged {
    lsn: Lsn,
    lock: Name,
    bytes: Bytes,
}

/// A page that is being written in place.
struct Landing {
    page: Logged,
    /// Until the disk answered, nobody else may write there.
    under_way: bool,
}

/// Such pages of one mount, by their places on the disk.
#[derive(Default)]
pub(crate) struct InlinePages {
    /// For the next record.
    next: BTreeMap<Offset, (Name, Bytes)>,
    logged: BTreeMap<Offset, Logged>,
    landing: BTreeMap<Offset, Landing>,
    /// Not to be written in place: somebody writes something newer there.
    held_back: BTreeSet<Offset>,
    /// Where the newest record begins that has bytes of a page; they count when the log is replayed.
    live: BTreeMap<Offset, Lsn>,
    /// Pages whose bytes in the log do not count any more: the next record says so.
    cancelled: BTreeSet<Offset>,
}

impl InlinePages {
    /// Puts a page into the next record; returns what it takes there at most.
    pub(crate) fn put(&mut self, at: Offset, lock: Name, bytes: Bytes) -> u64 {
        let takes = bytes.len() as u64 + OVERHEAD;
        self.next.insert(at, (lock, bytes));
        takes
    }

    /// The locks of what the next record takes.
    pub(crate) fn locks(&self) -> impl Iterator<Item = Name> {
        self.next.values().map(|(lock, _)| *lock)
    }

    /// The page at `at`, if its place does not have it yet.
    pub(crate) fn get(&self, at: Offset) -> Option<&Bytes> {
        let next = self.next.get(&at).map(|(_, bytes)| bytes);
        let logged = || self.logged.get(&at).map(|page| &page.bytes);
        next.or_else(logged).or_else(|| self.landing.get(&at).map(|landing| &landing.page.bytes))
    }

    /// What the record that begins at `lsn` is to say.
    pub(crate) fn log(&mut self, lsn: Lsn, grant: impl Fn(Name) -> Option<Grant>) -> Vec<Inline> {
        let cancelled = std::mem::take(&mut self.cancelled);
        let mut said: Vec<Inline> = cancelled.into_iter().map(Inline::Cancel).collect();
        for (at, (lock, bytes)) in std::mem::take(&mut self.next) {
            let Some(grant) = grant(lock) else {
                tracing::error!(at = at.0, "a file was written without its lock: not logged");
                continue;
            };
            said.push(Inline::Bytes { at, lock, grant, bytes: bytes.clone() });
            self.live.insert(at, lsn);
            self.logged.insert(at, Logged { lsn, lock, bytes });
        }
        said
    }

    /// Keeps what the log has for these stretches from being written there, until [`Self::supersede`] or
    /// [`Self::let_go`]. `false` if some of it is under way right now.
    pub(crate) fn hold_back(&mut self, stretches: &[(Offset, u64)]) -> bool {
        if self.is_empty() {
            return true;
        }
        let ranges = || stretches.iter().map(|(at, length)| *at..Offset(at.0 + length));
        let landing = |range| self.landing.range(range).any(|(_, landing)| landing.under_way);
        if ranges().any(landing) {
            return false;
        }
        for range in ranges() {
            self.held_back.extend(self.next.range(range.clone()).map(|(at, _)| *at));
            self.held_back.extend(self.logged.range(range).map(|(at, _)| *at));
        }
        true
    }

    /// Whether something is held back.
    pub(crate) fn holds_back(&self) -> bool {
        !self.held_back.is_empty()
    }

    /// Nothing was written there after all, or nobody knows what.
    pub(crate) fn let_go(&mut self, from: Offset, to: Offset) {
        self.held_back.extract_if(from..to, |_| true).for_each(drop);
    }

    /// From `from` to `to` the disk has something newer, flushed; returns what saying so takes in the next record.
    pub(crate) fn supersede(&mut self, from: Offset, to: Offset) -> u64 {
        self.let_go(from, to);
        if self.is_empty() {
            return 0;
        }
        self.next.extract_if(from..to, |_, _| true).for_each(drop);
        self.logged.extract_if(from..to, |_, _| true).for_each(drop);
        self.landing.extract_if(from..to, |_, _| true).for_each(drop);
        let live: Vec<Offset> =
            self.live.extract_if(from..to, |_, _| true).map(|(at, _)| at).collect();
        let takes = live.len() as u64 * OVERHEAD;
        if !bug::is_enabled(Bug::KeepInline) {
            self.cancelled.extend(live);
        }
        takes
    }

    /// Takes what is to be written in place now.
    pub(crate) fn land(&mut self) -> Vec<(Offset, Bytes)> {
        let mut pages = Vec::new();
        let held_back = &self.held_back;
        for (at, page) in self.logged.extract_if(.., |at, _| !held_back.contains(at)) {
            pages.push((at, page.bytes.clone()));
            self.landing.insert(at, Landing { page, under_way: true });
        }
        pages
    }

    /// The disk answered for the pages from `from` to `to`. Those that it had no room for wait for another time.
    pub(crate) fn answered(&mut self, from: Offset, to: Offset, written: bool) {
        if written {
            self.landing.range_mut(from..to).for_each(|(_, landing)| landing.under_way = false);
            return;
        }
        for (at, landing) in self.landing.extract_if(from..to, |_, _| true) {
            self.logged.entry(at).or_insert(landing.page);
        }
    }

    /// What was written is flushed.
    pub(crate) fn landed(&mut self) {
        self.landing.clear();
    }

    /// The first record that is still needed.
    pub(crate) fn first(&self) -> Option<Lsn> {
        self.logged.values().map(|page| page.lsn).min()
    }

    /// The log begins at `tail` now: what was before it does not count any more.
    pub(crate) fn trimmed(&mut self, tail: Lsn) {
        self.live.retain(|_, lsn| *lsn >= tail);
    }

    /// Whether the log has pages under `span` that are not in place.
    pub(crate) fn is_away(&self, span: Span) -> bool {
        self.logged.values().any(|page| span.contains(page.lock))
            || self.landing.values().any(|landing| span.contains(landing.page.lock))
    }

    /// Whether something is to be written in place.
    pub(crate) fn is_waiting(&self) -> bool {
        !self.logged.is_empty()
    }

    /// Bytes of memory, at most.
    pub(crate) fn bytes(&self) -> u64 {
        (self.next.len() + self.logged.len() + self.landing.len()) as u64 * PAGE
    }

    fn is_empty(&self) -> bool {
        self.next.is_empty()
            && self.logged.is_empty()
            && self.landing.is_empty()
            && self.live.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::geometry::InodeNo;

    const ONE: Offset = Offset(PAGE);
    const TWO: Offset = Offset(2 * PAGE);
    const END: Offset = Offset(3 * PAGE);

    fn put(pages: &mut InlinePages, at: Offset, bytes: &'static [u8]) {
        pages.put(at, InodeNo::ROOT.lock(), Bytes::from_static(bytes));
    }

    fn log(pages: &mut InlinePages, lsn: u64) -> Vec<(Offset, Option<Bytes>)> {
        let said = pages.log(Lsn(lsn), |_| Some(Grant(1)));
        let told = |inline: Inline| match inline {
            Inline::Bytes { at, bytes, .. } => (at, Some(bytes)),
            Inline::Cancel(at) => (at, None),
        };
        said.into_iter().map(told).collect()
    }

    #[test]
    fn a_page_that_was_written_in_place_is_cancelled_once_and_only_if_the_log_has_it() {
        let mut pages = InlinePages::default();
        put(&mut pages, ONE, b"old");
        assert_eq!(log(&mut pages, 10), [(ONE, Some(Bytes::from_static(b"old")))]);
        put(&mut pages, TWO, b"never logged");
        pages.supersede(ONE, END);
        assert_eq!(pages.get(ONE), None);
        assert_eq!(log(&mut pages, 20), [(ONE, None)]);
        assert_eq!(log(&mut pages, 30), []);
        assert!(!pages.is_waiting() && pages.is_empty());
    }

    #[test]
    fn what_the_log_has_still_counts_after_it_landed_until_the_log_is_cut() {
        let mut pages = InlinePages::default();
        put(&mut pages, ONE, b"1");
        put(&mut pages, TWO, b"2");
        log(&mut pages, 10);
        assert_eq!(pages.land().len(), 2);
        pages.answered(ONE, END, true);
        pages.landed();
        pages.supersede(ONE, TWO);
        assert_eq!(log(&mut pages, 20), [(ONE, None)]);
        pages.trimmed(Lsn(11));
        pages.supersede(ONE, END);
        assert_eq!(log(&mut pages, 30), []);
    }

    #[test]
    fn a_page_stays_in_the_log_while_somebody_writes_to_its_place_and_when_there_is_no_room() {
        let mut pages = InlinePages::default();
        put(&mut pages, ONE, b"1");
        log(&mut pages, 10);
        assert!(pages.hold_back(&[(ONE, PAGE)]) && pages.land().is_empty());
        pages.let_go(ONE, TWO);
        assert_eq!((pages.first(), pages.land().len()), (Some(Lsn(10)), 1));
        assert!(!pages.hold_back(&[(ONE, PAGE)]) && pages.hold_back(&[(TWO, PAGE)]));
        put(&mut pages, ONE, b"newer");
        pages.answered(ONE, TWO, false);
        pages.landed();
        assert!(pages.hold_back(&[(ONE, PAGE)]) && pages.is_away(Span::one(InodeNo::ROOT.lock())));
        assert_eq!((pages.first(), pages.get(ONE)), (Some(Lsn(10)), Some(&Bytes::from("newer"))));
    }
}
