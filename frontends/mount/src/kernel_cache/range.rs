//! Byte ranges of a file.

/// A half-open byte range of a file.
///
/// Invariant: `start <= end`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FileRange {
    start: u64,
    end: u64,
}

impl FileRange {
    /// All pages of a file.
    pub(crate) const ALL: Self = Self::new(0, u64::MAX);
    /// No page. Its invalidation drops only the attributes.
    pub(crate) const EMPTY: Self = Self::new(0, 0);

    pub(crate) const fn new(start: u64, end: u64) -> Self {
        assert!(start <= end, "a range ends before its start");
        Self { start, end }
    }

    /// The bytes of a request. Its length may reach beyond the last offset.
    pub(crate) const fn at(offset: u64, length: u64) -> Self {
        Self::new(offset, offset.saturating_add(length))
    }

    pub(crate) const fn start(self) -> u64 {
        self.start
    }

    pub(crate) const fn end(self) -> u64 {
        self.end
    }

    pub(crate) const fn len(self) -> u64 {
        self.end - self.start
    }

    pub(crate) const fn is_empty(self) -> bool {
        self.start == self.end
    }

    pub(crate) const fn contains(self, offset: u64) -> bool {
        self.start <= offset && offset < self.end
    }

    pub(crate) const fn covers(self, other: Self) -> bool {
        self.start <= other.start && other.end <= self.end
    }

    pub(crate) const fn overlaps(self, other: Self) -> bool {
        self.start < other.end && other.start < self.end
    }

    pub(crate) fn intersection(self, other: Self) -> Option<Self> {
        self.overlaps(other)
            .then(|| Self::new(self.start.max(other.start), self.end.min(other.end)))
    }

    /// Rounds the range out to whole pages.
    pub(crate) const fn whole_pages(self, page_size: u64) -> Self {
        let end = self.end.div_ceil(page_size).saturating_mul(page_size);
        Self::new(self.start / page_size * page_size, end)
    }

    /// The parts of the range that are outside all `holes`.
    pub(crate) fn without(self, holes: impl IntoIterator<Item = Self>) -> Vec<Self> {
        let mut holes = Vec::from_iter(holes);
        holes.sort_unstable();
        let mut remaining = Vec::new();
        let mut at = self.start;
        for hole in holes {
            if hole.start.min(self.end) > at {
                remaining.push(Self::new(at, hole.start.min(self.end)));
            }
            at = at.max(hole.end);
        }
        if at < self.end {
            remaining.push(Self::new(at, self.end));
        }
        remaining
    }
}

#[cfg(test)]
mod tests {
    use super::FileRange;

    #[test]
    fn extreme_requests_keep_the_invariant() {
        for offset in [0, 1, u64::MAX - 1, u64::MAX] {
            for length in [0, 1, u64::MAX] {
                let range = FileRange::at(offset, length);
                assert!(range.whole_pages(4096).covers(range), "{range:?}");
            }
        }
    }

    #[test]
    #[should_panic(expected = "ends before its start")]
    fn reversed_range_is_refused() {
        FileRange::new(2, 1);
    }
}
