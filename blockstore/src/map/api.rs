//! The interface of the volume map. Block servers register and renew their leases; clients fetch
//! the map and request fences.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use world::{Address, Time};

use crate::{
    disk::{Fence, Space, SpaceRequest},
    ids::{Group, GroupBits, Incarnation, ServerId, Volume},
    pb,
    protocol::{
        empty_disk::{DiskReport, DiskVerdict},
        identity::{Claim, MapStatus},
        journal_loss::LossRequest,
        link::{Call, Chain, Checked, Notice, Verdict},
        machines::{MachineReport, MachineStatus},
        settings::{Rates, Setting},
    },
    snapshot::{self, Catalog},
};

/// What a read replica learns about its volume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Publication {
    /// The volume number of the newest published snapshot, if this leader has published one.
    pub snapshot: Option<Volume>,
    /// The snapshot has every change that was completed this long ago.
    pub age: Duration,
    /// Why the latest attempt to publish failed.
    pub problem: Option<String>,
}

/// A client's snapshot of the volume map: the chain of each group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MapView {
    /// Increases with every change.
    pub version: u64,
    /// The number of groups.
    pub bits: GroupBits,
    /// Copies of each group.
    pub replication: u8,
    /// The chains, sorted by group. Omits chains with a member that never registered.
    pub chains: Vec<Chain>,
    /// Servers that never registered.
    pub absent: Vec<ServerId>,
}

impl MapView {
    /// The group of the chunk that contains byte `offset` of `volume`.
    #[must_use]
    pub fn group_of(&self, volume: Volume, offset: u64) -> Group {
        self.bits.of(volume, offset)
    }

    /// The chain of a group.
    #[must_use]
    pub fn chain(&self, group: Group) -> Option<&Chain> {
        let index = self.chains.binary_search_by_key(&group, |chain| chain.group).ok()?;
        self.chains.get(index)
    }
}

/// What a client needs to bring its [`MapView`] up to date.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ViewUpdate {
    /// A complete view.
    Whole(MapView),
    /// A view with only the chains that changed after the client's version.
    Changes(MapView),
}

impl ViewUpdate {
    /// The new view, which may lack unchanged chains.
    #[must_use]
    pub const fn view(&self) -> &MapView {
        let (Self::Whole(view) | Self::Changes(view)) = self;
        view
    }

    /// Updates `view`, which is at least as new as the version in the request.
    pub fn apply_to(self, view: &mut MapView) {
        match self {
            Self::Changes(changes) if changes.bits == view.bits => {
                let mut chains = std::mem::take(&mut view.chains);
                for chain in changes.chains {
                    match chains.binary_search_by_key(&chain.group, |chain| chain.group) {
                        Ok(index) => chains[index] = chain,
                        Err(index) => chains.insert(index, chain),
                    }
                }
                *view = MapView { chains, ..changes };
            }
            // A split changes every chain.
            Self::Whole(new) | Self::Changes(new) => *view = new,
        }
    }
}

/// The state of a block server, for operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerInfo {
    /// The server's number.
    pub server: ServerId,
    /// The server's address; `None` until it first registers.
    pub address: Option<Address>,
    /// The latest incarnation.
    pub incarnation: Incarnation,
    /// The server's state.
    pub state: ServerState,
    /// The remaining lease time.
    pub lease_left: Duration,
    /// The space that the server offers.
    pub space: Space,
    /// Bytes acknowledged and not yet durable.
    pub dirty_bytes: u64,
    /// The number of chains that the server is a member of.
    pub groups: u32,
    /// How many of those chains the server heads.
    pub heads: u32,
    /// How many of those chains are resyncing.
    pub unequal: u32,
    /// The number of groups that the server still has to be backfilled with.
    pub missing: u32,
    /// The estimated backfill backlog in bytes.
    pub owed: u64,
    /// The recent backfill rate in bytes per second.
    pub pace: u64,
    /// The server's relative share of the replicas.
    pub weight: u32,
    /// The failure domain, such as a host or a rack.
    pub domain: String,
}

/// The state of a block server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerState {
    /// The server has never registered.
    Expected,
    /// The server is serving.
    Up,
    /// Some of the server's chains are resyncing.
    Equalizing,
    /// The lease has ended, and the map is about to expire the server.
    Suspect,
    /// The map has expired the server.
    Down,
    /// The server's replicas are moving to other servers.
    Draining,
}

/// A change by an operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Allows a server to join.
    Add {
        /// The server's number.
        server: ServerId,
        /// The relative share of the replicas; not zero. It does not follow the disk's size.
        weight: u32,
        /// The failure domain; if empty, the server fails independently.
        domain: String,
    },
    /// Changes the attributes of an existing server.
    Set {
        /// The server's number.
        server: ServerId,
        /// The new weight; `None` keeps the current one.
        weight: Option<u32>,
        /// The new failure domain; `None` keeps the current one.
        domain: Option<String>,
    },
    /// Moves all replicas of a server to other servers.
    Drain(ServerId),
    /// Removes a server permanently.
    Remove(ServerId),
    /// Sets the number of copies, from one to five.
    Replicate(u8),
    /// Cancels a drain.
    Undrain(ServerId),
}

/// A failed request to the volume map.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MapError {
    /// This coordinator is not the leader.
    #[error("not the leader of the volume map")]
    NotLeader {
        /// The leader's node number, if known.
        leader: Option<u64>,
    },
    /// The request timed out, and its outcome is unknown.
    #[error("the volume map did not answer before the deadline")]
    Deadline,
    /// The first leader has not created the map yet.
    #[error("the volume map is not formatted yet")]
    NotFormatted,
    /// A newer incarnation of the server has registered.
    #[error("a newer incarnation of block server {0} has registered")]
    Superseded(ServerId),
    /// The lease of this incarnation expired. The server must register again.
    #[error("the lease of block server {0} expired")]
    Expired(ServerId),
    /// A permanent refusal. The text gives the remedy.
    #[error("{0}")]
    Refused(String),
    /// A temporary refusal. Retry later.
    #[error("{0}")]
    NotYet(String),
    /// The coordinator is stopping or unreachable.
    #[error("no coordinator answers for the volume map: {0}")]
    Stopped(String),
}

/// A request in its form on the wire, which transports pass on unread. A new one needs its message in
/// `blockstore.proto`, a method of `MapClient`, and an arm in `service/requests.rs`. Only operators may
/// send it, unless `rpc/access.rs` says otherwise.
#[derive(Clone)]
pub struct MapRequest(pub(crate) pb::ask::What);

/// The reply to a [`MapRequest`].
#[derive(Clone)]
pub struct MapReply(pub(crate) Option<pb::answer::What>);

/// One coordinator's volume map. All but the leader answer [`MapError::NotLeader`].
#[async_trait]
pub trait MapService: Send + Sync {
    /// Confirms fences; see [`crate::protocol::link::MapLink::confirm_fences`].
    async fn confirm(
        &self,
        server: ServerId,
        incarnation: Incarnation,
        fences: u64,
        deadline: Time,
    ) -> Result<(), MapError>;

    /// Long-polls for a view newer than version `newer_than`; returns `None` at the deadline.
    async fn chart(&self, newer_than: u64, deadline: Time) -> Result<Option<MapView>, MapError>;

    /// Fences a session. Returns once no server can act for the session, and its writes are durable.
    async fn fence(&self, session: Fence, deadline: Time) -> Result<(), MapError>;

    /// As [`MapService::chart`], for a client that has version `known`.
    async fn view_update(&self, known: u64, deadline: Time)
    -> Result<Option<ViewUpdate>, MapError>;

    /// Handles an event of a block server; see [`crate::protocol::link::MapLink::notify`].
    async fn notify(
        &self,
        sender: (ServerId, Incarnation),
        notice: Notice,
        deadline: Time,
    ) -> Result<Verdict, MapError>;

    /// Changes the set of servers or the number of copies.
    async fn change(&self, change: Change, deadline: Time) -> Result<(), MapError>;

    /// Grants space to a session: see [`crate::VirtualDisk::reserve`].
    async fn reserve(
        &self,
        session: Fence,
        ask: SpaceRequest,
        deadline: Time,
    ) -> Result<u64, MapError>;

    /// Lists all servers.
    async fn servers(&self, deadline: Time) -> Result<Vec<ServerInfo>, MapError>;

    /// Executes a block server's call if the map satisfies the claim.
    async fn checked(&self, claim: Claim, call: Call, deadline: Time) -> Result<Checked, MapError>;

    /// The identity of the map, the state of its volume and the servers that refuse it.
    async fn status(&self, deadline: Time) -> Result<MapStatus, MapError>;

    /// Decides whether a block server may start on the reported directory.
    async fn check_disk(&self, report: DiskReport, deadline: Time)
    -> Result<DiskVerdict, MapError>;

    /// Lets the process that waits for the disk of `server` format its empty directory. Only the
    /// current leader knows of this consent, so repeat the call until the server has registered.
    /// Fails with [`MapError::NotYet`] while the old disk may hold the only copy of anything.
    async fn replace_disk(&self, server: ServerId, deadline: Time) -> Result<(), MapError>;

    /// Changes the settings of the cluster.
    async fn configure(&self, setting: Setting, deadline: Time) -> Result<(), MapError>;

    /// Records the bytes that a block server stores, and returns the cluster's limits.
    async fn report_usage(
        &self,
        sender: (ServerId, Incarnation),
        stored: u64,
        deadline: Time,
    ) -> Result<Rates, MapError>;

    /// Records the report of a machine's supervisor for a few seconds.
    async fn report_machine(
        &self,
        report: MachineReport,
        deadline: Time,
    ) -> Result<MachineStatus, MapError>;

    /// Checks that `directory` is the id of the registered directory of `server`, and that the
    /// server is not running.
    async fn check_adoption(
        &self,
        server: ServerId,
        directory: u128,
        deadline: Time,
    ) -> Result<(), MapError>;

    /// Reports, accepts or acknowledges the loss of a journal's last commits. Returns whether the
    /// loss is accepted now.
    async fn journal_loss(&self, request: LossRequest, deadline: Time) -> Result<bool, MapError>;

    /// Records that the volume has a file system.
    async fn mark_formatted(&self, deadline: Time) -> Result<(), MapError>;

    /// The current catalog of snapshots.
    async fn catalog(&self, deadline: Time) -> Result<Arc<Catalog>, MapError>;

    /// The catalog of this replica, which may lag behind the leader's. The handle of a remote
    /// replica has an empty one.
    fn local_catalog(&self) -> Arc<Catalog>;

    /// Returns the newest published snapshot of `volume`, and asks for one at each `interval`. The
    /// request lasts for a minute.
    async fn follow(
        &self,
        volume: Volume,
        interval: Duration,
        deadline: Time,
    ) -> Result<Publication, MapError>;

    /// Records the `report` of a read replica of `volume`, if any, and returns the latest one's age.
    async fn replicas(
        &self,
        volume: Volume,
        report: Option<super::replicas::ReplicaReport>,
        deadline: Time,
    ) -> Result<super::replicas::ReplicaActivity, MapError>;

    /// Changes the snapshots of `volume`, and returns a catalog that includes the change.
    async fn snapshot(
        &self,
        volume: Volume,
        command: snapshot::Command,
        deadline: Time,
    ) -> Result<Arc<Catalog>, MapError>;

    /// Answers any request that has no method above.
    async fn call(&self, request: MapRequest, deadline: Time) -> Result<MapReply, MapError>;
}
