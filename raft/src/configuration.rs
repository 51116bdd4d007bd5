//! Group membership: voters, outgoing voters and learners.
//!
//! A configuration is a log entry (section 6). `quorum` computes its majorities, and `membership`
//! moves from one configuration to the next.

use crate::ids::MemberId;

pub(crate) const MAX_VOTERS: usize = 7;
const MAX_LEARNERS: usize = 16;

/// The members of a group. Each list is sorted and has no duplicates.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Configuration {
    /// The voters. Empty only on a joining member that has not received a configuration yet.
    pub voters: Vec<MemberId>,
    /// In a joint configuration, the previous voters, whose majority is also required. Otherwise
    /// empty.
    pub outgoing: Vec<MemberId>,
    /// Members that replicate the log but do not vote. A learner that is also an outgoing voter
    /// votes until the change completes.
    pub learners: Vec<MemberId>,
}

impl Configuration {
    /// Creates a configuration with only these voters, in any order.
    #[must_use]
    pub fn of(mut voters: Vec<MemberId>) -> Self {
        voters.sort_unstable();
        Self { voters, ..Self::default() }
    }

    /// Returns whether this is a joint configuration, which needs two majorities.
    #[must_use]
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Returns whether `id` is a voter or an outgoing voter.
    #[must_use]
    pub fn votes(&self, id: MemberId) -> bool {
        self.voters.binary_search(&id).is_ok() || self.outgoing.binary_search(&id).is_ok()
    }

    /// Returns whether `id` is a voter, an outgoing voter or a learner.
    #[must_use]
    pub fn contains(&self, id: MemberId) -> bool {
        self.votes(id) || self.learners.binary_search(&id).is_ok()
    }

    /// Returns all members, sorted and without duplicates.
    #[must_use]
    pub fn members(&self) -> Vec<MemberId> {
        let lists = [&self.voters, &self.outgoing, &self.learners];
        let mut all: Vec<MemberId> = lists.into_iter().flatten().copied().collect();
        all.sort_unstable();
        all.dedup();
        all
    }

    /// Returns the approximate size in bytes, in memory or encoded.
    #[must_use]
    pub fn size(&self) -> usize {
        (self.voters.len() + self.outgoing.len() + self.learners.len()) * 8
    }

    /// Validates the configuration.
    ///
    /// # Errors
    /// A description of the violated constraint.
    pub fn check(&self) -> Result<(), &'static str> {
        let lists = [&self.voters, &self.outgoing, &self.learners];
        if lists.iter().any(|list| !list.windows(2).all(|pair| pair[0] < pair[1])) {
            Err("a list of members must be sorted and name each once")
        } else if self.voters.is_empty() {
            Err("a group needs a voter")
        } else if self.voters.len() > MAX_VOTERS || self.outgoing.len() > MAX_VOTERS {
            Err("a group has 7 voters at most")
        } else if self.learners.len() > MAX_LEARNERS {
            Err("a group has 16 learners at most")
        } else if self.learners.iter().any(|id| self.voters.binary_search(id).is_ok()) {
            Err("a member is either a voter or a learner")
        } else {
            Ok(())
        }
    }
}
