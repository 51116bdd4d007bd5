//! Namespaces keep the locks of several volumes apart.
//!
//! The upper 16 bits of a name's segment are its namespace. A clerk translates all names at its API,
//! so its user works with segments below 65,536 in any namespace. A dead session is recovered only
//! by a session of its own namespace, because only such a client has the volume open.

use crate::protocol::{
    message::LockOp,
    name::{Held, Name, Span},
};

/// The position of the namespace in a name, and in the file number of an advisory lock.
const SHIFT: u32 = Name::INDEX_BITS + 16;

/// A set of lock names. In the default namespace, 0, names are not translated.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Namespace(pub u16);

impl Namespace {
    /// The namespace of a name, as the service stores it.
    #[must_use]
    pub const fn of(name: Name) -> Self {
        Self((name.0 >> SHIFT) as u16)
    }

    /// Translates a user's name into the service's, or the service's into the user's.
    #[must_use]
    pub const fn translate(self, name: Name) -> Name {
        Name(name.0 ^ (self.0 as u64) << SHIFT)
    }

    /// The part of `span` with the kind of its start and in `within`, moved out of or into this
    /// namespace.
    fn translate_part(self, span: Span, within: Self) -> Option<Span> {
        let first = within.translate(Name::new(span.start().kind(), 0, 0));
        let part = span.intersection(Span::new(first, Name(first.0.checked_add(1 << SHIFT)?))?)?;
        let start = self.translate(part.start());
        Span::new(start, Name(start.0.checked_add(part.end().0 - part.start().0)?))
    }

    /// The service's names for a user's span. Outside the default namespace, that is only the part
    /// with the kind of the span's start and a segment below 65,536.
    pub(crate) fn to_service(self, span: Span) -> Option<Span> {
        if self.0 == 0 { Some(span) } else { self.translate_part(span, Self::default()) }
    }

    /// The user's names for those in `span` that lie in this namespace, in one span for each kind.
    pub(crate) fn to_user(self, span: Span) -> Vec<Span> {
        if self.0 == 0 {
            return vec![span];
        }
        let starts = (span.start().kind()..=Name(span.end().0 - 1).kind())
            .map(|kind| Name::new(kind, 0, 0).max(span.start()));
        let parts = starts.filter_map(|start| Span::new(start, span.end()));
        parts.filter_map(|part| self.translate_part(part, self)).collect()
    }

    /// A lock of a session in this namespace, in the user's names.
    pub(crate) fn held_to_user(self, held: Held) -> Held {
        if self.0 == 0 {
            return held;
        }
        Held { span: self.translate_part(held.span, self).unwrap_or(held.span), ..held }
    }
}

impl LockOp {
    /// The namespaces in which the operation asks for locks. `None` stands for a span that reaches
    /// beyond one kind of one namespace.
    pub(crate) fn namespaces(&self) -> Vec<Option<Namespace>> {
        let of_span = |span: Span| {
            let is_within = span.start().0 >> SHIFT == (span.end().0 - 1) >> SHIFT;
            is_within.then(|| Namespace::of(span.start()))
        };
        match self {
            Self::Acquire(acquire) => vec![of_span(acquire.need), of_span(acquire.wish)],
            Self::Hint { names, .. } => names.iter().map(|it| Some(Namespace::of(*it))).collect(),
            Self::Claim { claim, .. } => vec![Some(Namespace::of(Name(claim.file)))],
            _ => Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_translate_both_ways() {
        let kind = Span::new(Name::new(1, 0, 0), Name::new(2, 0, 0)).unwrap();
        let usable = Span::new(Name::new(1, 0, 0), Name::new(1, 1 << 16, 0)).unwrap();
        let last = Span::segment(4, 0xffff, 1 << 24);
        for namespace in [1, 7, u16::MAX].map(Namespace) {
            for (span, back) in [(kind, usable), (last, last)] {
                let stored = namespace.to_service(span).unwrap();
                assert_eq!(Namespace::of(stored.start()), namespace);
                assert_eq!(namespace.to_user(stored), [back]);
                assert_eq!(Namespace(2).to_user(stored), []);
            }
            let all = Span::new(Name(0), Name::new(2, 0, 0)).unwrap();
            assert_eq!(namespace.to_user(all)[1..], [usable]);
            assert_eq!(namespace.to_service(Span::one(Name::new(1, 1 << 16, 0))), None);
        }
    }
}
