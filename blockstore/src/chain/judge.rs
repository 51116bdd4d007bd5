//! Decides what a scrub does with a block that is damaged or differs between the members of a chain,
//! as a pure function. A member changes only its own copy, and never deletes one.

use crate::{ids::BlockVersion, protocol::message::BlockContent};

/// The verdict on a member's own copy of a block.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Judgement {
    /// The copy is readable, and no other member has a later one.
    Intact,
    /// The copy has damaged pages or has missed a write. Install this one.
    Replace(BlockContent),
    /// No member has these pages intact.
    Lost(u16),
    /// The member lacks the block, and a minority has it. Either side may have missed a mutation.
    Conflict,
    /// A mutation may be in flight. Look again.
    Changing,
}

/// Judges `own` against the copies of all other members.
///
/// `settled` is the last mutation applied here, provided that it had reached the tail before the
/// copies were read and that no other has been applied since. A copy whose version is not above it
/// then shows what this member must have too. With `has_whiteouts`, a version without pages is a
/// block too.
pub(crate) fn judge(
    own: &BlockContent,
    others: &[BlockContent],
    settled: Option<BlockVersion>,
    has_whiteouts: bool,
) -> Judgement {
    let exists = |it: &BlockContent| {
        it.pages | it.lost != 0 || has_whiteouts && it.version != BlockVersion::default()
    };
    let newest = others.iter().filter(|it| exists(it)).max_by_key(|it| it.version);
    let has_same_data =
        |it: &BlockContent| (it.pages, &it.sums) == (own.pages, &own.sums) && exists(own);
    let Some(newest) = newest.filter(|it| it.version > own.version && !has_same_data(it)) else {
        return judge_pages(own, others);
    };
    let holders = others.iter().filter(|it| it.version == newest.version).count();
    if settled.is_none_or(|settled| newest.version > settled) {
        Judgement::Changing
    } else if !exists(own) && holders * 2 <= others.len() + 1 {
        Judgement::Conflict
    } else {
        Judgement::Replace(completed(newest, others))
    }
}

fn judge_pages(own: &BlockContent, others: &[BlockContent]) -> Judgement {
    if own.lost == 0 {
        return Judgement::Intact;
    }
    let repaired = completed(own, others);
    if repaired.lost == 0 {
        Judgement::Replace(repaired)
    } else if others.iter().any(|it| it.version != own.version) {
        Judgement::Changing
    } else {
        Judgement::Lost(repaired.lost)
    }
}

/// Fills the lost pages of `content` from the copies of the same version.
fn completed(content: &BlockContent, copies: &[BlockContent]) -> BlockContent {
    let mut completed = content.clone();
    copies.iter().for_each(|copy| completed.repair_from(copy));
    completed
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        ids::{ChainVersion, Order},
        protocol::message::page_sums,
    };

    fn version(order: u64) -> BlockVersion {
        BlockVersion { chain: ChainVersion(1), order: Order(order) }
    }

    /// A block of two pages that were written by mutation `order`.
    fn copy(order: u64, lost: u16) -> BlockContent {
        let pages = 0b11 & !lost;
        let body = vec![order as u8; 4096 * pages.count_ones() as usize];
        let (version, sums) = (version(order), page_sums(0, &body));
        BlockContent { version, pages, lost, sums, body: body.into() }
    }

    #[test]
    fn damaged_pages_come_from_the_same_version_only() {
        let judge = |others: [BlockContent; 2]| judge(&copy(5, 0b11), &others, None, false);
        assert_eq!(judge([copy(5, 0b01), copy(5, 0b10)]), Judgement::Replace(copy(5, 0)));
        assert_eq!(judge([copy(5, 0b01), copy(5, 0b11)]), Judgement::Lost(0b01));
        assert_eq!(judge([copy(4, 0), copy(5, 0b11)]), Judgement::Changing);
    }

    #[test]
    fn later_copy_is_taken_only_if_its_write_was_applied_here() {
        let judge = |settled| judge(&copy(3, 0), &[copy(5, 0), copy(3, 0)], settled, false);
        assert_eq!(judge(Some(version(5))), Judgement::Replace(copy(5, 0)));
        assert_eq!(judge(Some(version(4))), Judgement::Changing);
        assert_eq!(judge(None), Judgement::Changing);
    }

    #[test]
    fn missing_block_needs_a_majority() {
        let (none, settled) = (BlockContent::default, Some(version(9)));
        let judge = |others: &[BlockContent]| judge(&none(), others, settled, false);
        assert_eq!(judge(&[copy(5, 0), copy(5, 0)]), Judgement::Replace(copy(5, 0)));
        assert_eq!(judge(&[copy(5, 0), none()]), Judgement::Conflict);
        assert_eq!(judge(&[copy(5, 0)]), Judgement::Conflict);
    }

    #[test]
    fn readable_copy_is_never_deleted_or_reverted() {
        for other in [BlockContent::default(), copy(2, 0)] {
            let others = [other.clone(), other];
            assert_eq!(judge(&copy(3, 0), &others, Some(version(9)), false), Judgement::Intact);
        }
    }

    #[test]
    fn missed_whiteout_is_installed() {
        let whiteout = || BlockContent { version: version(5), ..BlockContent::default() };
        for own in [copy(3, 0), BlockContent::default()] {
            let judged = judge(&own, &[whiteout(), whiteout()], Some(version(9)), true);
            assert_eq!(judged, Judgement::Replace(whiteout()));
        }
    }
}
