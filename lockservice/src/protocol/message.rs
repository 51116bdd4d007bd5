//! Clerk requests, service events, and the commands of the replicated log.
//!
//! `convert` defines their encoding, and `table` their effect.

use std::{fmt, time::Duration};

use wire::rights::SessionOwner;

use crate::protocol::{
    advisory::{AdvisoryLockRow, LockOutcome, LockRequest, WaitMode},
    group::{LockGroup, MoveId},
    message::registry::{Op, OpResults},
    name::{Grant, Held, Mode, Name, SessionId, Span},
};
use crate::protocol::{
    forfeiture::{Forfeited, Resume},
    transfer::Transfer,
};

mod groups;
pub(crate) mod registry;

pub use groups::{
    Assignment, GroupCommand, GroupPart, GroupReply, GroupRow, LoadRow, LocksToRecover,
    SessionUpdate, ShardView,
};

/// Identifies a request within a session, so that the reply can be matched to it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Ticket(pub u64);

/// The sequence number of a session's batch. Batches are applied once each, in order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Seq(pub u64);

/// A request for a lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Acquire {
    /// Identifies the request.
    pub ticket: Ticket,
    /// The required range, granted entirely or not at all.
    pub need: Span,
    /// An optional larger range that covers `need`. Its free part around `need` is granted too.
    pub wish: Span,
    /// The requested mode.
    pub mode: Mode,
    /// Whether to wait for other holders.
    pub wait: bool,
}

/// One operation in a clerk's batch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LockOp {
    /// Acquires a lock.
    Acquire(Acquire),
    /// Acquires those of `names` that are free, without waiting or revoking.
    Hint {
        /// Identifies the request.
        ticket: Ticket,
        /// The names to try.
        names: Vec<Name>,
        /// The requested mode.
        mode: Mode,
    },
    /// Cancels a waiting request. A lock that was already granted stays held.
    Cancel(Ticket),
    /// Releases the span, but only the parts still held with this mode and grant number. A newer
    /// grant of the same names may be in flight to the clerk, and must survive.
    Release(Held),
    /// Downgrades to shared the parts of the span that are held exclusively under this grant
    /// number.
    Downgrade(Held),
    /// Declares that the session can now recover dead sessions.
    Able,
    /// The highest grant number that the session has seen on any shard. Later grants exceed it.
    Seen(Grant),
    /// The latest move of this group that the clerk knows. Operations on a moved group are accepted
    /// only with its current move ID, which proves that the clerk has received the group's state.
    At(LockGroup, MoveId),
    /// Sets or releases an advisory lock. Idempotent, so an unanswered ticket may be resent.
    Claim {
        /// Identifies the request.
        ticket: Ticket,
        /// The lock to set or release.
        claim: LockRequest,
        /// What to do on conflict.
        patience: WaitMode,
    },
}

/// A notification from the service to a session. Events arrive in log order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// The first event of each stream.
    Snapshot {
        /// The session's last applied batch.
        seq: Seq,
        /// The highest exclusive grant number given to the session.
        newest: Grant,
        /// The groups that the snapshot covers. `None` means all: there is only one shard.
        view: Option<ShardView>,
        /// The session's locks in those groups.
        held: Vec<Held>,
        /// The session's waiting requests.
        waiting: Vec<Ticket>,
    },
    /// This shard now serves a group.
    Adopted {
        /// The group.
        group: LockGroup,
        /// The move that brought the group here.
        by: MoveId,
        /// The session's locks in the group.
        held: Vec<Held>,
        /// The session's waiting requests in the group.
        waiting: Vec<Ticket>,
    },
    /// The number of shards has grown to this value.
    Shards(u32),
    /// Replies to an acquire, whose `need` is now fully held, or to a hint.
    Granted {
        /// The request.
        ticket: Ticket,
        /// The newly granted ranges. May be empty.
        held: Vec<Held>,
    },
    /// A non-waiting acquire met a conflict, or a waiting acquire was cancelled.
    Refused(Ticket),
    /// An acquire failed because the session has reached its limit of held or awaited locks.
    Full(Ticket),
    /// Another session is waiting for the span: release or downgrade it.
    Revoke {
        /// The names to give up.
        span: Span,
        /// The strongest mode that the session may keep.
        keep: Option<Mode>,
    },
    /// Asks this session to recover a dead session.
    Recover {
        /// The dead session.
        dead: SessionId,
        /// The dead session's locks on this shard.
        held: Vec<Held>,
    },
    /// Replies to an advisory lock request.
    Claimed(Ticket, LockOutcome),
    /// Asks the clerk to renew now, so that a status query gets fresh stats.
    Report,
    /// The session has ended.
    Ended,
}

/// What kind of client a session belongs to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// A mounted file system.
    Mount,
    /// A MapReduce worker.
    Worker,
    /// A short-lived command.
    Tool,
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Mount => "mount",
            Self::Worker => "worker",
            Self::Tool => "tool",
        })
    }
}

/// Describes the client that opens a session. `owner` and `nonce` also encode the session's
/// properties, which [`Client::profile`] returns.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Client {
    /// An identity that survives restarts of the client, such as a mount point or data directory.
    pub owner: String,
    /// The host name.
    pub host: String,
    /// The kind of client.
    pub kind: Kind,
    /// Whether the client can recover dead sessions. A clerk sets this with [`LockOp::Able`] only
    /// after a recoverer is attached: choosing a client that is not ready would stall the waiters.
    pub able: bool,
    /// A random number that makes retries of the open request idempotent.
    pub nonce: u64,
}

impl Client {
    /// The maximum length of `owner` and of `host`, in bytes.
    pub(crate) const MAX_TEXT: usize = 4096;
}

/// An entry of the replicated log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Command {
    /// Opens a session.
    Open {
        /// The client.
        client: Client,
        /// Expires the owner's older sessions at once. The client must know that they are dead.
        replace: bool,
    },
    /// Lock operations of one session, applied in order.
    Batch {
        /// The sender.
        session: SessionId,
        /// Deduplicates retries.
        seq: Seq,
        /// The operations.
        asks: Vec<LockOp>,
    },
    /// The session's lease expired.
    Expire(SessionId),
    /// Recovery of a dead session is complete, so its locks are released.
    Recovered {
        /// The dead session.
        dead: SessionId,
        /// The recoverer.
        by: SessionId,
        /// The highest grant number on any shard after that shard learned of the death.
        seen: Grant,
    },
    /// Closes a session that has flushed its state. Refused while the session is recovering
    /// another, because no other session may take over that recovery; the session is then assigned
    /// no more.
    Close(SessionId),
    /// Registry operations, applied in order.
    Tree {
        /// The sender.
        session: SessionId,
        /// Deduplicates retries.
        seq: Seq,
        /// The operations.
        ops: Vec<Op>,
    },
    /// A command about shards and lock groups.
    Group(GroupCommand),
    /// Like [`Command::Open`], for a node of a secured cluster. The session ID names the node, and
    /// only sessions of that node are replaced.
    OpenOwned {
        /// The client.
        client: Client,
        /// Expires the client's older sessions at once.
        replace: bool,
        /// The node and its access.
        owner: SessionOwner,
    },
    /// Like [`Command::Expire`], for sessions that fail together.
    ExpireMany {
        /// The sessions whose leases expired.
        sessions: Vec<SessionId>,
        /// Sessions that have missed a renewal. They are assigned a recovery only if no other can be.
        overdue: Vec<SessionId>,
    },
    /// Sets how long a session is kept after the end of its lease.
    Retain {
        /// The session.
        session: SessionId,
        /// Zero restores the default.
        retention: Duration,
    },
    /// Records the changes in the silence of retained sessions.
    Silence {
        /// Those that have fallen silent.
        silent: Vec<SessionId>,
        /// Those that have renewed since.
        resumed: Vec<SessionId>,
    },
    /// See [`crate::Service::resume`].
    Resume(Resume),
    /// Takes shared locks from a silent session.
    Forfeit {
        /// The session.
        session: SessionId,
        /// The locks, with the revision that the session must still have.
        locks: Forfeited,
    },
    /// See [`crate::Service::transfer`].
    Transfer(Transfer),
}

/// The result of a [`Command`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Reply {
    /// The new session.
    Opened(SessionId),
    /// The command was applied, now or by an earlier attempt.
    Done,
    /// There is no such live session.
    Expired,
    /// The sender may not issue this command.
    Refused,
    /// The command could not be decoded.
    Malformed,
    /// The results of registry operations.
    Tree(OpResults),
    /// The whole batch was rejected because this shard does not serve one of its groups.
    Moved {
        /// The group.
        group: LockGroup,
        /// The move that is taking, or took, the group away.
        by: MoveId,
    },
    /// The home shard has not yet announced the session to this shard. Retry.
    Unmet,
    /// The result of a [`GroupCommand`].
    Group(GroupReply),
}

/// The payload of a lease renewal.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Renewal {
    /// Stats for `plumeria status`: a JSON object, or empty.
    pub report: String,
    /// The number of revocations in progress. If a holder blocks a waiter but reports none, the
    /// service resends the revocation, and later fences the holder.
    pub flushing: u32,
}

/// A session that was opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Opened {
    /// The session ID.
    pub session: SessionId,
    /// The lease duration that each renewal gives.
    pub lease: Duration,
}

/// A session as `plumeria sessions` and `status` show it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SessionRow {
    /// The session ID.
    pub session: SessionId,
    /// The client that opened the session.
    pub client: Client,
    /// False if the session is dead and awaits recovery.
    pub live: bool,
    /// The session assigned to recover this one.
    pub recoverer: Option<SessionId>,
    /// The remaining lease time, by the leader's clock.
    pub lease_left: Duration,
    /// The stats from the last renewal: a JSON object, or empty.
    pub report: String,
    /// Changes with each renewal, also if the list omits the report. Zero before the first.
    pub report_version: u64,
    /// The number of spans held.
    pub spans: u64,
    /// The number of names held.
    pub names: u64,
    /// The number of waiting acquires.
    pub waiting: u64,
    /// The number of revocations in progress at the last renewal.
    pub flushing: u32,
}

impl SessionRow {
    /// Whether the session's lease has ended although the session has not. The service may keep such
    /// a session until another one needs its locks; see [`Service::retain`](crate::Service::retain).
    #[must_use]
    pub const fn is_silent(&self) -> bool {
        self.live && self.lease_left.is_zero()
    }
}

/// A holder of a span.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Owner {
    /// The session.
    pub session: SessionId,
    /// The mode held.
    pub mode: Mode,
    /// The grant number.
    pub grant: Grant,
}

/// A held span as `plumeria locks` shows it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LockRow {
    /// The locked names.
    pub span: Span,
    /// The holders.
    pub owners: Vec<Owner>,
    /// The age of an exclusive grant, counted from the start of the leader's term at the earliest.
    pub held: Option<Duration>,
}

/// A waiting acquire as `plumeria locks` shows it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WaiterRow {
    /// The waiting session.
    pub session: SessionId,
    /// The required range.
    pub need: Span,
    /// The requested mode.
    pub mode: Mode,
    /// The holders that block the request.
    pub on: Vec<SessionId>,
    /// The time spent waiting, counted from the start of the leader's term at the earliest.
    pub waited: Duration,
}

/// The locks as `plumeria locks` shows them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LockRows {
    /// The held spans.
    pub locks: Vec<LockRow>,
    /// The waiting acquires, in arrival order.
    pub waiters: Vec<WaiterRow>,
    /// Advisory locks.
    pub claims: Vec<AdvisoryLockRow>,
    /// Whether a list was truncated.
    pub cut: bool,
}
