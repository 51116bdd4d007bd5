//! Keeps a member whose state was rolled back unnoticed from electing a leader that lacks committed
//! entries. `rollback` needs a leader; this module covers the time without one.
//!
//! Raft relies on each voter to refuse a candidate whose log is behind its own. A rolled-back voter
//! compares with too short a log, and no member knows at its start whether it is one. So the
//! candidate, which may be the member itself, is also compared with what others report:
//! - *The commit index of any leader.* A candidate that lacks it could never win in an intact group.
//!   This rule has no time limit, and also applies to a member that merely lags.
//! - *The logs of the other voters*, from the start until the member has caught up with a leader.
//!   Without a leader, each voter sends its last position in a pre-vote request once per election
//!   timeout. The member waits for those, and then supports only a candidate that covers them all.
//!   It also requires the highest term that they propose, because it may have forgotten a vote in an
//!   earlier one.
//!
//! The second rule has time limits, so that any connected majority still elects a leader: a voter
//! may be down, and the one with the best log may be unable to win. Both rules only withhold votes,
//! and need no new message.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::bug::Bug;
use crate::config::Config;
use crate::ids::{MemberId, Term};
use crate::message::{Body, Message, Position};
use crate::quorum::Voters;

/// How long a member waits for the report of a silent voter, in maximum election timeouts.
const REPORT_TIMEOUTS: u32 = 2;
/// How long it waits for a candidate that covers the reports, in maximum election timeouts.
const CANDIDATE_TIMEOUTS: u32 = 10;

/// The default is disabled, and allows every candidate.
#[derive(Default)]
pub(crate) struct VoteGuard {
    is_enabled: bool,
    /// Lower bounds of the index and the term of the newest committed entry.
    committed: Position,
    /// Set until this member is known to have every committed entry.
    reports: Option<Reports>,
}

/// What the other members have sent since this one started.
#[derive(Default)]
struct Reports {
    /// The voters that have sent any message.
    reachable: BTreeSet<MemberId>,
    /// The voters that have sent their last position.
    reported: BTreeSet<MemberId>,
    /// The most up-to-date position reported.
    last: Position,
    /// The highest term proposed.
    term: Term,
    /// When `reachable` or `last` last changed. Both time limits count from here.
    changed: Duration,
}

impl VoteGuard {
    pub(crate) fn new(may_be_rolled_back: bool) -> Self {
        let reports = may_be_rolled_back.then(Reports::default);
        Self { is_enabled: true, committed: Position::default(), reports }
    }

    /// Records what `message` shows of the group's log. A message of an old term is as valid.
    pub(crate) fn record(&mut self, message: &Message, voters: &Voters, now: Duration) {
        let known = match &message.body {
            Body::Append(append) => {
                let is_prev_committed = append.prev.index <= append.commit;
                let term = if is_prev_committed { append.prev.term } else { Term::ZERO };
                Position { index: append.commit, term }
            }
            Body::Install(install) => install.chunk.checkpoint.last,
            _ => Position::default(),
        };
        self.committed.index = self.committed.index.max(known.index);
        self.committed.term = self.committed.term.max(known.term);

        let Some(reports) = &mut self.reports else { return };
        let is_voter = voters.contains(message.from);
        if is_voter && reports.reachable.insert(message.from) {
            reports.changed = now;
        }
        if let Body::PreVote { last } | Body::Vote { last, .. } = message.body {
            reports.reported.extend(is_voter.then_some(message.from));
            reports.term = reports.term.max(message.term);
            if !reports.last.covers(last) {
                (reports.last, reports.changed) = (last, now);
            }
        }
    }

    /// Records that this member is the leader, or has everything that its leader has committed.
    pub(crate) fn set_caught_up(&mut self) {
        self.reports = None;
    }

    /// Returns whether this member may help to elect, in `term`, a candidate whose log ends at
    /// `last`.
    pub(crate) fn allows(
        &self,
        (term, last): (Term, Position),
        voters: &Voters,
        config: &Config,
        now: Duration,
    ) -> bool {
        if self.is_enabled && (last.index < self.committed.index || last.term < self.committed.term)
        {
            return false;
        }
        let Some(reports) = &self.reports else { return true };
        let has_waited = |timeouts: u32| now >= reports.changed + config.election_max * timeouts;
        let is_complete = voters.others(config.id).all(|voter| reports.reported.contains(&voter));
        let covers_reports =
            (term >= reports.term && last.covers(reports.last)) || Bug::IgnorePeerLogs.is_enabled();
        (is_complete || has_waited(REPORT_TIMEOUTS))
            && (covers_reports || has_waited(CANDIDATE_TIMEOUTS))
    }
}
