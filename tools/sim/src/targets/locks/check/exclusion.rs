//! L1: no two clients can use conflicting locks at the same time, each judging its lease by its own
//! clock.

use lockservice::{Mode, Span};

/// The invariant's name in reports.
pub(crate) const NAME: &str = "L1 no conflicting locks";

/// Describes a pair of conflicting locks among those that clients can use now.
pub(crate) fn conflict(mut held: Vec<(Span, Mode, u64)>) -> Option<String> {
    held.sort_unstable_by_key(|(span, _, client)| (*span, *client));
    for (at, (span, mode, client)) in held.iter().enumerate() {
        let after = held[at + 1..].iter().take_while(|(other, ..)| other.start() < span.end());
        for (other, other_mode, other_client) in after {
            let both_shared = *mode == Mode::Shared && *other_mode == Mode::Shared;
            if client != other_client && !both_shared {
                return Some(format!(
                    "client {client} holds {span:?} {mode:?} while client {other_client} \
                     holds {other:?} {other_mode:?}"
                ));
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use lockservice::{Mode, Name, Span};

    use super::conflict;

    #[test]
    fn only_exclusive_overlaps_conflict() {
        let span = |from, to| Span::new(Name(from), Name(to)).unwrap();
        let wide = (span(1, 9), Mode::Shared, 1);
        assert_eq!(conflict(vec![wide, (span(4, 5), Mode::Shared, 2)]), None);
        assert_eq!(conflict(vec![wide, (span(9, 12), Mode::Exclusive, 2)]), None);
        assert_eq!(conflict(vec![wide, (span(4, 5), Mode::Exclusive, 1)]), None);
        assert!(conflict(vec![(span(4, 5), Mode::Exclusive, 2), wide]).is_some());
    }
}
