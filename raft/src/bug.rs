//! Seeded bugs: deliberate faults that show that the simulator's checks can fail.
//!
//! Each faulty branch is guarded by `Bug::Name.is_enabled()`. Without the feature `seeded-bugs`
//! that call is the constant `false`, and the compiler removes the branch. This crate has no
//! dependencies in the workspace, so it declares its bugs with its own macro.

use std::cell::Cell;

/// Declares the enum `Bug` from entries of the form `Variant("name", "description")`.
macro_rules! seeded_bugs {
    ($($variant:ident($name:literal, $description:literal),)*) => {
        /// A seeded bug of this crate. The simulator detects every one.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Bug {
            $(#[doc = concat!("Faulty behaviour: ", $description, ".")] $variant,)*
        }

        impl Bug {
            /// The bugs that the simulator can select.
            pub const ALL: [Self; <[Bug]>::len(&[$(Bug::$variant),*])] = [$(Self::$variant),*];

            /// Returns the name that selects this bug.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)* }
            }

            /// Returns a description of the faulty behaviour.
            #[must_use]
            pub const fn description(self) -> &'static str {
                match self { $(Self::$variant => $description,)* }
            }
        }
    };
}

seeded_bugs! {
    CommitOldTerm("commit-old-term", "the leader commits an old term's entry by counting replicas"),
    CountUnsynced("count-unsynced", "the leader counts its own entries before syncing them"),
    AckUnsynced("ack-unsynced", "a follower acknowledges entries before syncing them"),
    VoteUnsynced("vote-unsynced", "a vote is sent before it is durable"),
    OwnVoteUnsynced("own-vote-unsynced", "a candidate campaigns before its own vote is durable"),
    VoteTwice("vote-twice", "a member votes for two candidates in one term"),
    ForgetVote("forget-vote", "a restarted member loses its vote"),
    ShortLogElected("short-log-elected", "a vote skips the check that the log is up to date"),
    LongestLogElected("longest-log-elected", "logs are compared by length, not by last term"),
    TruncateAlways("truncate-always", "an append truncates the log even where it matches"),
    MatchByIndex("match-by-index", "the consistency check ignores the previous entry's term"),
    CommitUnmatched("commit-unmatched", "a follower commits beyond the entries that it matched"),
    StaleAnswers("stale-answers", "append replies from an older term are counted"),
    HalfIsMost("half-is-most", "half of an even number of voters counts as a majority"),
    ReadUnproven("read-unproven", "a quorum read completes without a confirmed heartbeat round"),
    ReadJoinsRound("read-joins-round", "a read joins a heartbeat round that is already in flight"),
    ReadBeforeNoop("read-before-no-op", "a new leader serves reads before its no-op commits"),
    OlderCheckpoint("older-checkpoint", "a follower installs a checkpoint below its commit index"),
    WrongOffset("wrong-offset", "a checkpoint chunk is accepted at any offset"),
    ForgetTail("forget-tail", "installing a checkpoint drops matching entries after it"),
    NewMajorityOnly("new-majority-only", "a joint quorum counts only the incoming voters"),
    RestoreEarly("restore-early", "a checkpoint is restored before it is durable"),
    ReadBeforeRestore("read-before-restore", "a follower serves a read before a pending restore"),
    LeaseWithoutEnd("lease-without-end", "lease reads are served after the lease has expired"),
    LongLease("long-lease", "a lease lasts as long as the maximum election timeout"),
    DisregardLeader("disregard-leader", "a member votes although its leader is active"),
    NoJoint("no-joint", "a membership change skips the joint configuration"),
    LeaveJointEarly("leave-joint-early", "the joint configuration is left before it commits"),
    LearnerCounted("learner-counted", "learners count towards a quorum"),
    EmptiedVotes("emptied-votes", "a member that lost its disk votes before it is rebuilt"),
    IgnoreRollback("ignore-rollback", "a member that lacks entries it had acknowledged is not rebuilt"),
    IgnorePeerLogs("ignore-peer-logs", "a restarted member votes for a log behind another voter's"),
}

thread_local! {
    static SELECTED: Cell<Option<Bug>> = const { Cell::new(None) };
}

impl Bug {
    /// Enables one bug, or none, on the calling thread.
    ///
    /// Has no effect without the feature `seeded-bugs`.
    pub fn choose(bug: Option<Self>) {
        SELECTED.set(bug);
    }

    /// Returns the bug with this name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|bug| bug.name() == name)
    }

    /// Returns whether this bug is enabled on this thread.
    #[inline]
    pub(crate) fn is_enabled(self) -> bool {
        cfg!(feature = "seeded-bugs") && SELECTED.get() == Some(self)
    }
}
