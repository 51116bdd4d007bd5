//! Generations, which keep the nodes from before a disaster recovery out of the recovered group.
//!
//! A recovery discards committed entries and changes the voters without a quorum, so the old nodes
//! may still form a majority of their own. Terms alone would not protect the new group: an old node
//! that learned the new term could win the next one among its peers. A node therefore never answers
//! an earlier generation, and a node with state never adopts the term of a later one.

use raft::Term;
use wire::NodeId;

/// The number of terms in each generation.
const TERMS: u64 = 1_000_000_000;

/// The number of disaster recoveries that a group has been through.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Generation(pub u32);

impl Generation {
    /// Returns the generation that `term` belongs to.
    #[must_use]
    pub fn of(term: Term) -> Self {
        Self(u32::try_from(term.0 / TERMS).unwrap_or(u32::MAX))
    }

    pub(super) fn first_term(self) -> Term {
        Term(u64::from(self.0) * TERMS)
    }

    /// Returns the cause and the remedy for a node that has met `peer` of a later generation.
    #[must_use]
    pub fn explain_superseded(peer: NodeId) -> String {
        format!(
            "node {peer} has been through a disaster recovery, and this node's state is from before \
             it; move this node's data directory away and add the node again as a new member"
        )
    }
}

/// What a node does with a message.
pub(super) enum Verdict {
    Accept,
    /// The sender belongs to an earlier generation.
    Ignore,
    /// The node belongs to an earlier generation, and must stop.
    Superseded,
}

/// Decides what a node in term `own` does with a message of term `sent`.
pub(super) fn check_sender(own: Term, sent: Term) -> Verdict {
    match Generation::of(sent).cmp(&Generation::of(own)) {
        std::cmp::Ordering::Less => Verdict::Ignore,
        std::cmp::Ordering::Greater if own > Term::ZERO => Verdict::Superseded,
        _ => Verdict::Accept,
    }
}
