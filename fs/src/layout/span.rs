//! Conversions between spans of lock names and inode numbers.

use std::ops::Range;

use lockservice::{Name, Span};

use crate::layout::geometry::{InodeNo, LOCK_INODES};

/// The inodes whose locks are in `span`.
pub(crate) fn inodes_in(span: Span) -> Option<Range<InodeNo>> {
    inodes_by_lock_kind(span, LOCK_INODES)
}

/// The inodes whose locks of `kind` are in `span`.
pub(crate) fn inodes_by_lock_kind(span: Span, kind: u8) -> Option<Range<InodeNo>> {
    let base = u64::from(kind) << 56;
    let from = span.start().0.max(base);
    let to = span.end().0.min(base + (1 << 56));
    (from < to).then(|| InodeNo(from - base)..InodeNo(to - base))
}

/// Whether all locks in `span` are of `kind`.
pub(crate) fn has_only_kind(span: Span, kind: u8) -> bool {
    span.start().kind() == kind && Name(span.end().0 - 1).kind() == kind
}

/// Covers `sorted` with spans, joining names that are at most `max_gap` apart.
pub(crate) fn covering_spans(sorted: &[Name], max_gap: u64) -> Vec<Span> {
    let groups = sorted.chunk_by(|name, next| next.0 - name.0 <= max_gap);
    groups.filter_map(|names| Span::new(*names.first()?, Name(names.last()?.0 + 1))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nearby_names_share_a_span() {
        let names = [1, 2, 9, 100, 101, 200, 232, 265].map(Name);
        let span = |first, last: u64| Span::new(Name(first), Name(last + 1)).unwrap();
        let all = [span(1, 9), span(100, 101), span(200, 232), span(265, 265)];
        assert_eq!(covering_spans(&names, 32), all);
        assert_eq!(covering_spans(&names[..3], 1), [span(1, 2), span(9, 9)]);
    }
}
