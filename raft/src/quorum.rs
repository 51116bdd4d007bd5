//! Quorum arithmetic.
//!
//! Every majority decision goes through [`Voters::quorum_value`], so joint consensus (section 6),
//! which needs a majority of both the old and the new voters, is implemented once.

use crate::bug::Bug;
use crate::configuration::{Configuration, MAX_VOTERS};
use crate::ids::MemberId;

/// The voters of a configuration, sorted by id so that behaviour does not depend on input order.
#[derive(Clone, Debug)]
pub(crate) struct Voters {
    voters: Vec<MemberId>,
    /// Empty unless the configuration is joint.
    outgoing: Vec<MemberId>,
}

impl Voters {
    pub(crate) fn new(configuration: &Configuration) -> Self {
        let Configuration { mut voters, outgoing, learners } = configuration.clone();
        if Bug::LearnerCounted.is_enabled() {
            voters.extend(learners);
            voters.sort_unstable();
        }
        Self { voters, outgoing }
    }

    pub(crate) fn contains(&self, id: MemberId) -> bool {
        self.voters.binary_search(&id).is_ok() || self.outgoing.binary_search(&id).is_ok()
    }

    /// Returns whether `id` is the only voter.
    pub(crate) fn is_sole_voter(&self, id: MemberId) -> bool {
        self.voters == [id] && self.outgoing.is_empty()
    }

    /// Returns every voter except `id`, once each.
    pub(crate) fn others(&self, id: MemberId) -> impl Iterator<Item = MemberId> + '_ {
        let only_old = self.outgoing.iter().filter(|m| self.voters.binary_search(m).is_err());
        self.voters.iter().chain(only_old).copied().filter(move |m| *m != id)
    }

    /// Returns the highest value that a majority of both voter sets has reached, or the default if
    /// there are no voters.
    pub(crate) fn quorum_value<T: Ord + Default + Copy>(&self, value: impl Fn(MemberId) -> T) -> T {
        let new = majority(&self.voters, &value);
        if self.outgoing.is_empty() || Bug::NewMajorityOnly.is_enabled() {
            new
        } else {
            new.min(majority(&self.outgoing, &value))
        }
    }

    /// Returns whether `yes` holds for a quorum.
    pub(crate) fn has_quorum(&self, yes: impl Fn(MemberId) -> bool) -> bool {
        self.quorum_value(yes)
    }
}

fn majority<T: Ord + Default + Copy>(members: &[MemberId], value: impl Fn(MemberId) -> T) -> T {
    // A stack array, because this runs for every reply of a follower.
    let mut all = [T::default(); MAX_VOTERS];
    let mut count = 0;
    for (slot, id) in all.iter_mut().zip(members) {
        *slot = value(*id);
        count += 1;
    }
    let values = &mut all[..count];
    values.sort_unstable();
    let half = if Bug::HalfIsMost.is_enabled() { count } else { count.saturating_sub(1) };
    values.get(half / 2).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voters(n: u64) -> Voters {
        Voters::new(&Configuration::of((1..=n).map(MemberId).collect()))
    }

    fn joint(voters: &[u64], outgoing: &[u64]) -> Voters {
        let ids = |list: &[u64]| list.iter().copied().map(MemberId).collect();
        let (voters, outgoing) = (ids(voters), ids(outgoing));
        Voters::new(&Configuration { voters, outgoing, ..Configuration::default() })
    }

    #[test]
    fn majority_is_more_than_half() {
        for (n, need) in [(1, 1), (2, 2), (3, 2), (4, 3), (5, 3)] {
            for yes in 0..=n {
                assert_eq!(voters(n).has_quorum(|m| m.0 <= yes), yes >= need, "{yes} of {n}");
            }
        }
    }

    #[test]
    fn quorum_value_is_reached_by_majority() {
        assert_eq!(voters(3).quorum_value(|m| m.0 * 10), 20);
        assert_eq!(voters(5).quorum_value(|m| m.0 * 10), 30);
        assert_eq!(voters(4).quorum_value(|m| m.0 * 10), 20);
        assert_eq!(voters(1).quorum_value(|m| m.0 * 10), 10);
    }

    #[test]
    fn joint_quorum_needs_both_majorities() {
        let group = joint(&[3, 4, 5], &[1, 2, 3]);
        assert!(!group.has_quorum(|m| m.0 >= 3), "the new majority alone");
        assert!(!group.has_quorum(|m| m.0 <= 3), "the old majority alone");
        assert!(group.has_quorum(|m| [2, 3, 4].contains(&m.0)));
        assert_eq!(group.quorum_value(|m| m.0), 2);
        let others: Vec<u64> = group.others(MemberId(3)).map(|m| m.0).collect();
        assert_eq!(others, [4, 5, 1, 2]);
    }

    #[test]
    fn no_voters_form_no_quorum() {
        assert!(!voters(0).has_quorum(|_| true));
        assert_eq!(voters(0).quorum_value(|m| m.0), 0);
    }
}
