//! Messages between shards about sessions and lock groups.
//!
//! Every command is idempotent, even when it arrives late or comes from a deposed leader. A move
//! transfers a group from its *source* shard to its *destination* shard.

use crate::protocol::{
    group::{LockGroup, MoveId, Shard},
    message::{Acquire, Owner},
    name::{Grant, Held, Name, SessionId, Span},
};

/// The groups that a shard serves, as reported in a snapshot event.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ShardView {
    /// The number of shards, or 0 if this shard does not know.
    pub shards: u32,
    /// The groups that are served here, each with the move that brought it.
    pub here: Vec<(LockGroup, MoveId)>,
}

/// One page of a group's state, transferred to the destination shard.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GroupPart {
    /// The first name covered.
    pub from: Name,
    /// The end of the covered range, exclusive. `u64::MAX` marks the last page.
    pub to: Name,
    /// The held spans in the range, with their holders.
    pub pieces: Vec<(Span, Vec<Owner>)>,
    /// The waiters whose `need` starts in the range: queue position, session and request.
    pub waiters: Vec<(u64, SessionId, Acquire)>,
    /// The highest grant number on the source shard.
    pub newest: Grant,
}

impl GroupPart {
    /// An empty page, used to query the destination shard's progress.
    #[must_use]
    pub const fn probe() -> Self {
        let (from, to) = (Name(0), Name(0));
        Self { from, to, pieces: Vec::new(), waiters: Vec::new(), newest: Grant(0) }
    }
}

/// The home shard's report to another shard of sessions that opened, died or ended.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SessionUpdate {
    /// The newest session that the receiver last acknowledged.
    pub after: SessionId,
    /// The newest session opened so far.
    pub until: SessionId,
    /// The sessions in `after + 1..=until` that have not ended, and whether each is live. Applied
    /// only if `after` matches the receiver's state, so a late message cannot revive an ended
    /// session.
    pub fresh: Vec<(SessionId, bool)>,
    /// Sessions that died.
    pub died: Vec<SessionId>,
    /// Sessions that closed or were recovered. Their locks are released.
    pub ended: Vec<SessionId>,
    /// An upper bound of the grant numbers given to the ended sessions.
    pub newest: Grant,
}

/// A log command about shards and lock groups. Each variant names the shard that applies it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum GroupCommand {
    /// Home: sets the shard count. A decrease is refused; an increase starts rebalancing the
    /// groups.
    Shards(u32),
    /// Home: starts moving a group.
    Move {
        /// The group.
        group: LockGroup,
        /// The destination shard.
        to: Shard,
    },
    /// Home: records that a move is complete.
    Placed {
        /// The group.
        group: LockGroup,
        /// The move.
        by: MoveId,
    },
    /// Home: drops these ended sessions, which every shard has acknowledged.
    Ended(Vec<SessionId>),
    /// Other shards: applies a session update.
    News(SessionUpdate),
    /// Source: stops serving the group.
    Freeze {
        /// The group.
        group: LockGroup,
        /// The move.
        by: MoveId,
    },
    /// Destination: installs one page of the group's state, and starts serving after the last.
    Adopt {
        /// The group.
        group: LockGroup,
        /// The move.
        by: MoveId,
        /// The page.
        part: GroupPart,
    },
    /// Source: discards the group's state.
    Forget {
        /// The group.
        group: LockGroup,
        /// The move.
        by: MoveId,
    },
}

/// The result of a [`GroupCommand`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum GroupReply {
    /// The command was applied, now or by an earlier attempt.
    Done,
    /// The command is not valid in this state. For a freeze: a lock crosses group boundaries.
    Refused,
    /// The destination shard needs the page that starts at this name.
    Needs(Name),
    /// The newest session that the shard knows. Later sessions must be announced first.
    Met(SessionId),
}

/// The placement of one group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct GroupRow {
    /// The group.
    pub group: LockGroup,
    /// The shard that has the group.
    pub shard: Shard,
    /// The move that brought the group there.
    pub by: MoveId,
    /// The destination and ID of a move in progress.
    pub moving: Option<(Shard, MoveId)>,
}

/// The placement of all groups, as recorded by the home shard.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Assignment {
    /// The number of shards.
    pub shards: u32,
    /// The most recently started move.
    pub newest: MoveId,
    /// Every group.
    pub groups: Vec<GroupRow>,
}

/// The load that one group puts on its shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LoadRow {
    /// The group.
    pub group: LockGroup,
    /// The number of held spans.
    pub spans: u64,
    /// The number of waiting acquires.
    pub waiters: u64,
    /// The number of requests during the current leader's term.
    pub asked: u64,
}

/// A dead session's locks on one shard.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LocksToRecover {
    /// The session's locks in the groups that the shard serves.
    pub held: Vec<Held>,
    /// The groups that the shard serves.
    pub here: Vec<LockGroup>,
    /// The highest grant number on the shard.
    pub newest: Grant,
}
