//! The lock names that the workload uses.

use lockservice::{Name, Span};

/// The number of contended names, which are also requested through wider spans and hints.
pub(super) const NAMES: u64 = 8;

/// Maps a number to a lock name. If `sharded`, each segment gets four names, which spreads them
/// over lock groups.
pub(super) const fn name(sharded: bool, number: u64) -> Name {
    if sharded { Name(((number / 4) << Name::INDEX_BITS) | number) } else { Name(number) }
}

/// Returns the span of all names.
pub(super) fn everything() -> Span {
    Span::new(Name(0), Name(u64::MAX)).expect("the span is not empty")
}
