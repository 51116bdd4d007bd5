//! The chains and fences of the volume map, as block servers and clients receive them.

use std::collections::BTreeSet;

use world::Address;

use crate::{
    disk::Fence,
    ids::{ChainVersion, Group, GroupBits, Incarnation, ServerId},
};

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
