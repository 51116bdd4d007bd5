//! B5: no chain has two heads.

use super::Claim;

/// Its name.
pub(crate) const NAME: &str = "B5 one head";

/// Two servers that head one part.
pub(super) fn wrong(claims: &[Claim]) -> Option<String> {
    let mut heads = claims.iter().filter(|claim| claim.head);
    let mut last = heads.next()?;
    for head in heads {
        if head.part == last.part {
            return Some(format!(
                "servers {} and {} head part {}",
                last.server, head.server, head.part
            ));
        }
        last = head;
    }
    None
}

#[cfg(test)]
mod tests {
    use blockstore::place::ChainVersion;

    use super::{Claim, wrong};

    #[test]
    fn two_heads_of_one_part_are_seen_and_those_of_two_are_none() {
        let claim = |part, server, head| Claim { part, server, version: ChainVersion(1), head };
        assert_eq!(wrong(&[claim(1, 1, true), claim(1, 2, false), claim(2, 2, true)]), None);
        assert!(wrong(&[claim(1, 1, true), claim(1, 2, false), claim(1, 3, true)]).is_some());
    }
}
