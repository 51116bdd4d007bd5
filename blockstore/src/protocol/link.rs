//! The protocol between a block server and the volume map: registration, leases, chains and fences.
//! [`MapLink`] hides the transport.
//!
//! The map guarantees the following:
//!
//! - A registration from the same data directory proves that the previous incarnation is dead,
//!   because a running server locks its directory. The map does not wait for the old lease.
//! - A registration increments the version of every chain that the server is a member of.
//! - [`Chain::equal`] is set only if all members registered for the first time, or the head has
//!   reported a completed resync.
//! - A server whose lease expired is removed from each chain that has another up-to-date member.
//! - No member serves a new chain version before all members, including leaving ones, know it.
//! - Only a leader grants leases, after a read barrier. The server counts its lease from before it
//!   sent the request.

use std::{collections::BTreeSet, time::Duration};

use async_trait::async_trait;
use world::{Address, Time};

use crate::{
    disk::{Fence, Space},
    ids::{ChainVersion, Group, GroupBits, Incarnation, ServerId},
    protocol::identity::{Answer, Call, Checked, Claim},
};

/// How much of its acknowledged data a registering server still has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RestartState {
    /// All of it, on disk: the server stopped cleanly with nothing in flight.
    Clean,
    /// All of it: the process kept running, but its lease expired.
    Unbroken,
    /// Only the data on disk: unflushed writes may be lost.
    Lost,
    /// No blocks. On its registered directory the server has lost only unflushed writes. On a new
    /// directory, which replaces a failed disk, the server has lost everything.
    Nothing,
}

/// The registration of a server that has started, or whose lease has expired.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Registration {
    /// The server's number.
    pub server: ServerId,
    /// The random id that the data directory received when it was created.
    pub directory: u128,
    /// A random id of this registration, so that a retry gets the same incarnation.
    pub start: u128,
    /// The address that the server listens on.
    pub address: Address,
    /// How much acknowledged data the server still has.
    pub past: RestartState,
    /// The space that the server offers.
    pub space: Space,
}

/// A server's periodic report, sent at least three times per lease.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Heartbeat {
    /// The sender.
    pub server: ServerId,
    /// The sender's incarnation.
    pub incarnation: Incarnation,
    /// The versions that the server has applied.
    pub known: KnownVersions,
    /// The highest version of the fence list that the server has confirmed. Every heartbeat repeats
    /// it, because a new leader starts without confirmations.
    pub confirmed: u64,
    /// The space that the server offers.
    pub space: Space,
    /// Bytes acknowledged and not yet on stable storage.
    pub dirty_bytes: u64,
    /// Chains that this head has resynced, repeated until an update sets [`Chain::equal`] for the
    /// same version. Also lists groups that the server has left and whose blocks it has dropped.
    pub equal: Vec<(Group, ChainVersion)>,
    /// Chains of this head whose joiner is backfilled except for the latest changes. Repeated until
    /// the joiner is a member.
    pub ready: Vec<(Group, ChainVersion, ServerId)>,
    /// The estimated backfill backlog in bytes for each joiner of this head's chains.
    pub owed: Vec<(ServerId, u64)>,
}

/// The versions of the map and the fence list that a server has applied.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct KnownVersions {
    /// The version of the map, incremented by every change of a chain or server.
    pub map: u64,
    /// The version of the fence list, incremented by every fence and by pruning.
    pub fences: u64,
}

/// The configuration of a chain: the servers that store one group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Chain {
    /// The group.
    pub group: Group,
    /// The chain version.
    pub version: ChainVersion,
    /// The members, head first. Members that leave with this version come last.
    pub members: Vec<Member>,
    /// The members are in sync and may serve without a resync.
    pub equal: bool,
    /// Writes acknowledged under this version or a later one are still present. Unflushed writes
    /// acknowledged earlier may be lost.
    pub intact: ChainVersion,
    /// The server that is being backfilled to become a member.
    pub joiner: Option<Member>,
    /// Servers with a replica outside the chain, including the joiner.
    pub spare: Vec<ServerId>,
}

impl Chain {
    /// The members that hold the chain's data from this version on, head first.
    pub fn serving(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.standing != ReplicaState::Leaving)
    }
}

/// How current a member's replica is. The order matters: earlier variants are more trustworthy.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ReplicaState {
    /// Up to date: the member has every acknowledged write.
    Serving,
    /// The member restarted and may have lost unflushed writes.
    Stale,
    /// The member is new. Any block may be missing, so its versions never decide a resync.
    Syncing,
    /// The member leaves as soon as it learns of this chain version.
    Leaving,
}

/// A member of a chain.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Member {
    /// The block server.
    pub server: ServerId,
    /// The server's incarnation.
    pub incarnation: Incarnation,
    /// The server's address.
    pub address: Address,
    /// The state according to the map. After a resync, all members are [`ReplicaState::Serving`].
    pub standing: ReplicaState,
}

/// Describes the sessions that have ended permanently, so that the fence list stays bounded.
///
/// Session numbers increase and are never reused. An issued number that the lock service no longer
/// lists therefore belongs to a session that was closed, or was fenced and recovered. That fact
/// never changes, so a late or lagging source is harmless.
///
/// A session leaves the fence list only in the version that adds a watermark covering it, and a
/// lease always comes with the newest version. A server therefore always rejects the session, by
/// the list or by the watermark. No caller waits for the confirmation of a pruned fence: recovery
/// begins only after all servers have confirmed the fence or lost their leases.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct FenceWatermark {
    /// Sessions with lower numbers have ended, except those in `but`.
    pub below: u64,
    /// Sessions below `below` that may be alive or await recovery.
    pub but: BTreeSet<Fence>,
}

impl FenceWatermark {
    /// Covers all sessions up to and including `newest`, except those in `known`.
    pub fn up_to_except(newest: u64, known: impl Iterator<Item = u64>) -> Self {
        Self { below: newest + 1, but: known.map(Fence).collect() }
    }

    /// Whether the session has ended permanently.
    #[must_use]
    pub fn covers(&self, session: Fence) -> bool {
        session.0 < self.below && !self.but.contains(&session)
    }

    /// Merges another watermark, and returns whether that changed anything. A covered session stays
    /// covered.
    pub(crate) fn merge(&mut self, mut other: Self) -> bool {
        if other.below < self.below {
            return false;
        }
        other.but.retain(|session| session.0 < other.below && !self.covers(*session));
        let new = *self != other;
        *self = other;
        new
    }
}

/// The changes since a server's [`KnownVersions`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MapUpdate {
    /// The versions that the server has after applying this update.
    pub known: KnownVersions,
    /// The number of groups.
    pub bits: GroupBits,
    /// The changed chains that the server belongs or belonged to; all of them if the server's
    /// `known.map` was zero.
    pub chains: Vec<Chain>,
    /// Sessions fenced since `known.fences`; the whole list if that was zero.
    pub fenced: Vec<Fence>,
    /// The fence watermark, or `None` if unchanged.
    pub bygone: Option<FenceWatermark>,
}

/// The reply to a heartbeat: a renewed lease.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LeaseGrant {
    /// The duration, counted from when the heartbeat was sent.
    pub lease: Duration,
    /// The fences and chains that the server must apply before it uses the lease.
    pub news: MapUpdate,
    /// The server's backfill rate limit in bytes per second. Zero means unlimited.
    pub rate: u64,
}

/// A failed request to the volume map.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LinkError {
    /// No leader answered before the deadline. The server should retry.
    #[error("no coordinator answered: {0}")]
    Unreachable(String),
    /// A newer incarnation of this server has registered. The server must stop.
    #[error("another process has started as block server {0}")]
    Superseded(ServerId),
    /// The lease of this incarnation expired. The server must register again.
    #[error("the lease of block server {0} expired")]
    Expired(ServerId),
    /// The map permanently refuses this server, which must stop. The text gives the remedy.
    #[error("{0}")]
    Refused(String),
}

/// The volume map, as a block server sees it.
#[async_trait]
pub trait MapLink: Send + Sync {
    /// Registers the server and returns its incarnation. Idempotent.
    async fn register(
        &self,
        registration: Registration,
        deadline: Time,
    ) -> Result<Incarnation, LinkError>;

    /// Reports the server's state and renews its lease.
    async fn heartbeat(
        &self,
        heartbeat: Heartbeat,
        deadline: Time,
    ) -> Result<LeaseGrant, LinkError>;

    /// Long-polls for an update newer than `known`; returns `None` at `deadline`. A new fence must
    /// end the poll immediately.
    async fn news(
        &self,
        server: ServerId,
        incarnation: Incarnation,
        known: KnownVersions,
        deadline: Time,
    ) -> Result<Option<MapUpdate>, LinkError>;

    /// Confirms all fences up to and including list version `fences`: no chain that this server
    /// heads has a mutation of those sessions in flight, or will admit one.
    async fn confirm_fences(
        &self,
        server: ServerId,
        incarnation: Incarnation,
        fences: u64,
        deadline: Time,
    ) -> Result<(), LinkError>;

    /// Executes a call if the map satisfies the claim. The default suits a link that never returns
    /// a stamp: it checks nothing.
    async fn checked(
        &self,
        _claim: Claim,
        call: Call,
        deadline: Time,
    ) -> Result<Checked, LinkError> {
        Ok(Checked::from(match call {
            Call::Register(new) => Answer::Registered(self.register(new, deadline).await?),
            Call::Heartbeat(heartbeat) => {
                Answer::Granted(self.heartbeat(heartbeat, deadline).await?)
            }
            Call::News(server, incarnation, known) => {
                Answer::News(self.news(server, incarnation, known, deadline).await?)
            }
        }))
    }
}
