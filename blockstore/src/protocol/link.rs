//! The protocol between a block server and the volume map: registration, leases, chains and fences.
//! [`MapLink`] hides the transport.
//!
//! The map guarantees the following:
//!
//! - A registration from the same data directory replaces the previous incarnation without waiting
//!   for its lease, because a running server locks its directory. The directory may be a copy, so
//!   the leader first checks that the previous incarnation no longer answers.
//! - A registration increments the version of every chain that the server is a member of.
//! - [`Chain::equal`] is set only if all members registered for the first time, or the head has
//!   reported a completed resync.
//! - A server whose lease expired is removed from each chain that has another up-to-date member.
//! - No member serves a new chain version before all members, including leaving ones, know it.
//! - Only a leader grants leases, after a read barrier. The server counts its lease from before it
//!   sent the request.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use world::{Address, Time};

pub use super::chains::{Chain, FenceWatermark, KnownVersions, MapUpdate, Member, ReplicaState};
use super::margins::Margins;
use crate::{
    disk::{Fence, Space},
    ids::{ChainVersion, Group, Incarnation, ServerId},
    protocol::{
        empty_disk::{DiskReport, DiskVerdict},
        identity::{Claim, Stamp},
        settings::Rates,
    },
    snapshot::Catalog,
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
    /// The bytes of the server's blocks. `None` before version 10.
    pub stored: Option<u64>,
    /// Whether this head has yet to free the space of a deletion.
    pub is_collecting: bool,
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
    /// The free space that backfills must leave on the server. `None` before version 10.
    pub(crate) margins: Option<Margins>,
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

/// A request of a block server that returns a lease, chains or an incarnation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Call {
    /// Starts a new incarnation of the server.
    Register(Registration),
    /// Renews the lease.
    Heartbeat(Heartbeat),
    /// Waits for chains or fences that are newer than these versions.
    News(ServerId, Incarnation, KnownVersions),
}

impl Call {
    /// The block server that calls.
    #[must_use]
    pub fn server(&self) -> ServerId {
        match self {
            Self::Register(registration) => registration.server,
            Self::Heartbeat(heartbeat) => heartbeat.server,
            Self::News(server, ..) => *server,
        }
    }

    /// The versions that the caller has applied.
    pub(crate) fn known(&self) -> KnownVersions {
        match self {
            Self::Register(_) => KnownVersions::default(),
            Self::Heartbeat(Heartbeat { known, .. }) | Self::News(.., known) => *known,
        }
    }
}

/// The result of a [`Call`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Answer {
    /// The result of [`Call::Register`].
    Registered(Incarnation),
    /// The result of [`Call::Heartbeat`].
    Granted(LeaseGrant),
    /// The result of [`Call::News`].
    News(Option<MapUpdate>),
    /// The call was not executed, because the map contradicts the claim of this server or of
    /// another one. The text gives the cause and the remedy.
    WrongMap(String),
    /// The call was not executed, because the map is being rebuilt and needs the server's
    /// [`crate::protocol::inventory::Inventory`].
    SendInventory,
}

/// An [`Answer`], and the map that gave it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Checked {
    /// The result.
    pub answer: Answer,
    /// At least as new as the answer. `None` until the map has its id.
    pub stamp: Option<Stamp>,
    /// The map is new and some of its servers have not registered. Those servers may hold the data
    /// of another map, so an empty server must not record the stamp yet.
    pub provisional: bool,
    /// The catalog as of the answer's update, if it has changed since the caller's version.
    pub catalog: Option<Arc<Catalog>>,
}

impl From<Answer> for Checked {
    fn from(answer: Answer) -> Self {
        Self { answer, stamp: None, provisional: false, catalog: None }
    }
}

/// An event that a block server reports to the map.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Notice {
    /// The server is about to stop, and still serves. [`Verdict::Accepted`] means that its chains
    /// can continue without the server.
    Stopping,
    /// The incarnation will never serve again, so its lease need not run out.
    /// [`Verdict::Accepted`] means that the map has removed the server from its chains.
    Stopped,
    /// This server has been much slower than the sender's other peers for a long time.
    SlowPeer(ServerId),
    /// Confirms the fence of this session, while an earlier one waits for an unavailable chain.
    Fenced(Fence),
    /// The server has a journal replica of this session, which the fence watermark covers.
    /// [`Verdict::Accepted`] means that no recovery needs the replica. The watermark alone does not
    /// prove that, because a disaster recovery raises it before it replays the journals.
    AbandonedJournal(Fence),
    /// The disk of this server has made no progress for several seconds, while others have.
    /// [`Verdict::Accepted`] means that it is out of its chains for as long as such notices continue.
    StalledPeer(ServerId),
    /// As [`Notice::StalledPeer`], for a server that answers no probe.
    UnreachablePeer(ServerId),
    /// Other programs have filled the sender's disk. [`Verdict::Accepted`] means that its chains
    /// continue without it.
    DiskFilled,
}

/// The map's answer to a [`Notice`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// The map takes no action. The server's lease runs out as after a crash.
    Declined,
    /// Send the notice again shortly.
    Pending,
    /// See the notice.
    Accepted,
}

/// The volume map, as a block server sees it.
#[async_trait]
pub trait MapLink: Send + Sync {
    /// Asks whether the server may start on the reported directory.
    async fn check_disk(
        &self,
        report: DiskReport,
        deadline: Time,
    ) -> Result<DiskVerdict, LinkError>;

    /// Confirms all fences up to and including list version `fences`: no chain that this server
    /// heads has a mutation of those sessions in flight or unflushed, or will admit one.
    async fn confirm_fences(
        &self,
        server: ServerId,
        incarnation: Incarnation,
        fences: u64,
        deadline: Time,
    ) -> Result<(), LinkError>;

    /// Reports an event of this incarnation. Idempotent.
    async fn notify(
        &self,
        sender: (ServerId, Incarnation),
        notice: Notice,
        deadline: Time,
    ) -> Result<Verdict, LinkError>;

    /// Reports the bytes that the server stores, and returns the cluster's limits.
    async fn report_usage(
        &self,
        sender: (ServerId, Incarnation),
        stored: u64,
        deadline: Time,
    ) -> Result<Rates, LinkError>;

    /// Executes a call if the map satisfies the claim.
    async fn checked(&self, claim: Claim, call: Call, deadline: Time)
    -> Result<Checked, LinkError>;
}
