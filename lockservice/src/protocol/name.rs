//! The basic types of locking: names, spans of names, modes, session IDs and grant numbers.
//!
//! A name has 64 bits: kind (8), segment (32) and index (24), most significant first. A segment is
//! therefore a contiguous span that one grant can cover. The client defines what each kind means.

use std::fmt;

/// Identifies a client's session. IDs increase and are never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct SessionId(pub u64);

/// A grant number. Each exclusive grant has a higher number than all earlier ones.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Grant(pub u64);

/// The name of a lockable object.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Name(pub u64);

impl Name {
    /// Bits of the index part.
    pub const INDEX_BITS: u32 = 24;

    /// The name of item `index` of `segment` of `kind`.
    ///
    /// # Panics
    /// If `index` does not fit in 24 bits.
    #[must_use]
    pub const fn new(kind: u8, segment: u32, index: u32) -> Self {
        assert!(index < 1 << Self::INDEX_BITS, "the index does not fit in a name");
        Self(((kind as u64) << 56) | ((segment as u64) << 24) | index as u64)
    }

    /// The kind.
    #[must_use]
    pub const fn kind(self) -> u8 {
        (self.0 >> 56) as u8
    }

    /// The segment.
    #[must_use]
    pub const fn segment(self) -> u32 {
        ((self.0 >> Self::INDEX_BITS) & 0xffff_ffff) as u32
    }

    /// The index in the segment.
    #[must_use]
    pub const fn index(self) -> u32 {
        (self.0 & 0x00ff_ffff) as u32
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.kind(), self.segment(), self.index())
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// A non-empty, half-open range of names.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Span {
    start: Name,
    end: Name,
}

impl Span {
    /// The names in `start..end`. Returns `None` if the range is empty.
    #[must_use]
    pub const fn new(start: Name, end: Name) -> Option<Self> {
        if start.0 < end.0 { Some(Self { start, end }) } else { None }
    }

    /// The span that contains only `name`.
    ///
    /// # Panics
    /// If `name` is `u64::MAX`, which cannot be locked.
    #[must_use]
    pub const fn one(name: Name) -> Self {
        assert!(name.0 < u64::MAX, "the last name cannot be locked");
        Self { start: name, end: Name(name.0 + 1) }
    }

    /// The first `count` names of a segment.
    ///
    /// # Panics
    /// If `count` is zero or exceeds 2^24.
    #[must_use]
    pub const fn segment(kind: u8, segment: u32, count: u32) -> Self {
        assert!(count > 0 && count <= 1 << Name::INDEX_BITS, "a segment has 1 to 2^24 items");
        let start = Name::new(kind, segment, 0);
        Self { start, end: Name(start.0 + count as u64) }
    }

    /// The first name.
    #[must_use]
    pub const fn start(self) -> Name {
        self.start
    }

    /// The name after the last.
    #[must_use]
    pub const fn end(self) -> Name {
        self.end
    }

    /// Whether the span contains `name`.
    #[must_use]
    pub const fn contains(self, name: Name) -> bool {
        self.start.0 <= name.0 && name.0 < self.end.0
    }

    /// Whether the span contains all of `other`.
    #[must_use]
    pub const fn covers(self, other: Self) -> bool {
        self.start.0 <= other.start.0 && other.end.0 <= self.end.0
    }

    /// The names that both spans contain.
    #[must_use]
    pub fn intersection(self, other: Self) -> Option<Self> {
        Self::new(self.start.max(other.start), self.end.min(other.end))
    }

    /// Whether the two spans share a name.
    #[must_use]
    pub fn overlaps(self, other: Self) -> bool {
        self.intersection(other).is_some()
    }
}

impl fmt::Debug for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{:?}, {:?})", self.start, self.end)
    }
}

/// How a lock is held.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Mode {
    /// Any number of sessions may hold the lock.
    Shared,
    /// Only one session may hold the lock.
    Exclusive,
}

/// A lock that a session holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Held {
    /// The locked names.
    pub span: Span,
    /// The mode held.
    pub mode: Mode,
    /// The grant number. A shared lock carries the service's highest number when it was granted.
    pub grant: Grant,
}
