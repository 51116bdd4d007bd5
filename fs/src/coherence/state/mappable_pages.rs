//! Tracks which files have no page in the kernel although they are open for reading and writing.
//!
//! A program can change a cached page of such a file through a mapping, and the kernel does not
//! report that. Without cached pages, the first store causes a READ.

use std::collections::BTreeMap;

use crate::layout::geometry::InodeNo;

/// Identifies a period in which the kernel has got no page of a file.
pub(crate) type DropId = u64;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Pages {
    /// An invalidation has begun, and the kernel has got no page since.
    Dropping(DropId),
    Dropped,
}

/// The kernel may have pages of every file that has no entry.
#[derive(Default)]
pub(crate) struct MappablePages {
    files: BTreeMap<InodeNo, Pages>,
    last_id: DropId,
    /// The number of writes of mapped pages that are in progress for each file.
    writing: BTreeMap<InodeNo, u32>,
    draining: BTreeMap<InodeNo, Drain>,
}

/// The invalidations of one file that are in progress, and may make the kernel write dirty pages.
#[derive(Default)]
struct Drain {
    invalidations: u32,
    is_volume_full: bool,
}

impl MappablePages {
    pub(crate) fn are_dropped(&self, ino: InodeNo) -> bool {
        self.files.get(&ino) == Some(&Pages::Dropped)
    }

    /// Call this before an invalidation of all pages, and [`Self::finish_drop`] after it.
    pub(crate) fn begin_drop(&mut self, ino: InodeNo) -> DropId {
        self.last_id += 1;
        match *self.files.entry(ino).or_insert(Pages::Dropping(self.last_id)) {
            Pages::Dropping(id) => id,
            Pages::Dropped => self.last_id,
        }
    }

    pub(crate) fn finish_drop(&mut self, ino: InodeNo, id: DropId) {
        if let Some(pages) = self.files.get_mut(&ino).filter(|it| **it == Pages::Dropping(id)) {
            *pages = Pages::Dropped;
        }
    }

    /// Records that the kernel may have a page of `ino` from now on.
    pub(crate) fn on_page(&mut self, ino: InodeNo) {
        self.files.remove(&ino);
    }

    /// Counts a write of mapped pages until [`Self::end_write`].
    pub(crate) fn begin_write(&mut self, ino: InodeNo) {
        *self.writing.entry(ino).or_default() += 1;
    }

    /// Tolerates a write that began before a failure reset the state.
    pub(crate) fn end_write(&mut self, ino: InodeNo) {
        if let Some(count) = self.writing.remove(&ino).filter(|count| *count > 1) {
            self.writing.insert(ino, count - 1);
        }
    }

    /// Counts an invalidation of dirty pages until [`Self::end_drain`].
    pub(crate) fn begin_drain(&mut self, ino: InodeNo) {
        self.draining.entry(ino).or_default().invalidations += 1;
    }

    pub(crate) fn end_drain(&mut self, ino: InodeNo) {
        if let Some(drain) = self.draining.remove(&ino).filter(|drain| drain.invalidations > 1) {
            self.draining.insert(ino, Drain { invalidations: drain.invalidations - 1, ..drain });
        }
    }

    /// Records that a write of mapped pages has found the volume full.
    pub(crate) fn note_full_volume(&mut self, ino: InodeNo) {
        self.draining.entry(ino).and_modify(|drain| drain.is_volume_full = true);
    }

    /// Whether that has happened during the invalidations of `ino` that are in progress.
    pub(crate) fn is_volume_full(&self, ino: InodeNo) -> bool {
        self.draining.get(&ino).is_some_and(|drain| drain.is_volume_full)
    }

    /// The files with a write of mapped pages in progress.
    pub(crate) fn being_written(&self) -> impl Iterator<Item = InodeNo> {
        self.writing.keys().copied()
    }

    /// Records that a request keeps a page locked while it waits. An invalidation in progress may
    /// skip that page.
    pub(crate) fn on_waiting_request(&mut self, ino: InodeNo) {
        if !self.are_dropped(ino) {
            self.on_page(ino);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: InodeNo = InodeNo(7);

    #[test]
    fn page_during_an_invalidation_cancels_it() {
        let mut pages = MappablePages::default();
        let early = pages.begin_drop(FILE);
        pages.on_page(FILE);
        let late = pages.begin_drop(FILE);
        pages.finish_drop(FILE, early);
        assert!(!pages.are_dropped(FILE));
        pages.finish_drop(FILE, late);
        pages.on_waiting_request(FILE);
        assert!(pages.are_dropped(FILE));
    }
}
