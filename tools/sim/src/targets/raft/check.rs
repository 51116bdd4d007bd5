//! Raft's invariants, one per file.
//!
//! Each check sees every step: the state of all members afterwards, the member that took the step,
//! the change to its log, and its output. Checks use only a member's public status and no logic
//! from the `raft` crate, so that a bug there cannot hide itself. That is why [`has_quorum`]
//! implements the quorum rule again.

mod acknowledged;
mod append_only;
mod applied_once;
mod completeness;
mod durable;
mod election;
mod leases;
mod log_matching;
mod logs;
mod majorities;
mod own_term;
mod promises;
mod read_rounds;
mod reads;
mod state_machine;

pub use acknowledged::Acknowledged;
pub use append_only::LeaderAppendOnly;
pub use applied_once::AppliedOnce;
pub use completeness::LeaderCompleteness;
pub use durable::DurableCommitment;
pub use election::ElectionSafety;
pub use leases::SoleLease;
pub use log_matching::LogMatching;
pub use logs::{Delta, Logs};
pub use majorities::Majorities;
pub use own_term::OwnTermCommitment;
pub use promises::DurablePromises;
pub use read_rounds::ReadRounds;
pub use reads::LinearizableReads;
pub use state_machine::StateMachineSafety;

use std::time::Duration;

use raft::{Configuration, MemberId, Role, Status};

use super::Member;
pub use super::output::{Acknowledgement, Executed, LeaderMessage, Promise, ReadReply, StepOutput};

/// One step of a schedule.
pub struct Step<'a> {
    /// The number of events so far.
    pub number: u64,
    /// The simulated time.
    pub now: Duration,
    /// All members. A member's id is its index plus one.
    pub members: &'a [Member],
    /// Each member's status, or `None` while it is down.
    pub statuses: &'a [Option<Status>],
    /// The status of the active member before the step, if it was up.
    pub before: Option<&'a Status>,
    /// The logs of all members.
    pub logs: &'a Logs,
    /// The change to the active member's log.
    pub delta: Delta,
    /// The index of the active member, which took the step.
    pub moved: usize,
    /// The output of the step.
    pub seen: &'a StepOutput,
}

impl<'a> Step<'a> {
    /// Returns the active member.
    #[must_use]
    pub fn member(&self) -> &'a Member {
        &self.members[self.moved]
    }

    /// Returns the active member's id.
    #[must_use]
    pub fn id(&self) -> MemberId {
        self.member().id
    }

    /// Returns the active member's status, if it is up.
    #[must_use]
    pub fn status(&self) -> Option<&'a Status> {
        self.statuses[self.moved].as_ref()
    }

    /// Returns the active member's status, if it is a leader.
    #[must_use]
    pub fn leader_status(&self) -> Option<&'a Status> {
        self.status().filter(|s| matches!(s.role, Role::Leader { .. }))
    }

    /// Returns the active member's previous status, if it was already leader in its current term.
    #[must_use]
    pub fn previous_leader_status(&self) -> Option<&'a Status> {
        let term = self.status()?.term;
        self.before.filter(|s| matches!(s.role, Role::Leader { .. }) && s.term == term)
    }
}

/// Returns whether the members for which `yes` holds form a majority of the voters and, in a joint
/// configuration, of the outgoing voters.
#[must_use]
pub fn has_quorum(configuration: &Configuration, yes: impl Fn(MemberId) -> bool) -> bool {
    let is_majority =
        |voters: &[MemberId]| voters.iter().filter(|m| yes(**m)).count() * 2 > voters.len();
    is_majority(&configuration.voters)
        && (configuration.outgoing.is_empty() || is_majority(&configuration.outgoing))
}

/// A property that must hold after every step.
pub trait Invariant {
    /// Returns the name used in reports.
    fn name(&self) -> &'static str;

    /// Checks one step. Returns whether the step had anything to check.
    ///
    /// # Errors
    /// A description of the violation.
    fn check(&mut self, step: &Step<'_>) -> Result<bool, String>;
}

/// Returns a new instance of every invariant.
#[must_use]
pub fn all() -> Vec<Box<dyn Invariant>> {
    vec![
        Box::new(ElectionSafety::default()),
        Box::new(LeaderAppendOnly),
        Box::new(LogMatching::default()),
        Box::new(LeaderCompleteness::default()),
        Box::new(StateMachineSafety::default()),
        Box::new(DurableCommitment),
        Box::new(DurablePromises::default()),
        Box::new(OwnTermCommitment),
        Box::new(Majorities::default()),
        Box::new(Acknowledged::default()),
        Box::new(AppliedOnce::default()),
        Box::new(LinearizableReads::default()),
        Box::new(ReadRounds::default()),
        Box::new(SoleLease),
    ]
}
