//! B5: no chain has two heads.

use super::Claim;

/// The invariant's name in reports.
pub(crate) const NAME: &str = "B5 one head";

/// Describes two servers that are both head of one part.
pub(super) fn violation(claims: &[Claim]) -> Option<String> {
    let mut heads = claims.iter().filter(|claim| claim.head);
    let mut last = heads.next()?;
    for head in heads {
        if head.part == last.part {
            return Some(format!(
                "servers {} and {} are both head of part {}",
                last.server, head.server, head.part
            ));
        }
        last = head;
    }
    None
}

#[cfg(test)]
mod tests {
    use blockstore::ids::ChainVersion;

    use super::{Claim, violation};

    #[test]
    fn detects_two_heads_of_one_part() {
        let claim = |part, server, head| Claim { part, server, version: ChainVersion(1), head };
        assert_eq!(violation(&[claim(1, 1, true), claim(1, 2, false), claim(2, 2, true)]), None);
        assert!(violation(&[claim(1, 1, true), claim(1, 2, false), claim(1, 3, true)]).is_some());
    }
}
