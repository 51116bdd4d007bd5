//! The callers that the tables try: one node for each role, and those without a valid certificate.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use blockstore::map::{MapService as _, MapView, RemoteMap, ServerState};
use lockservice::{
    Remote, Service as _, SessionId,
    message::{Client, Kind, Seq},
};
use wire::{Identity, NodeId, Role, auth::Grant};
use world::{Address, Time, World};

use super::cluster::{BLOCK_SERVERS, CLUSTER, REVOKED_NODE, SecuredCluster};
use crate::timers::DEADLINE;

// Sets of callers, as the names that `Callers::connect` gives them. `block` has the number of a
// block server that is in every chain, and `other-block` that of none.
pub(super) const NOBODY: &str = "";
pub(super) const ANY_NODE: &str =
    "admin coordinator block other-block worker mount mount-ro jobs monitor";
pub(super) const ANY_NODE_OR_ANONYMOUS: &str =
    "admin coordinator block other-block worker mount mount-ro jobs monitor anonymous";
pub(super) const SESSION_HOLDERS: &str = "admin coordinator worker mount mount-ro jobs";
pub(super) const READERS: &str = "admin worker mount mount-ro jobs";
pub(super) const WRITERS: &str = "admin worker mount jobs";
pub(super) const OPERATORS: &str = "admin coordinator";
pub(super) const JOB_RUNNERS: &str = "admin worker jobs";

/// The worker number of the caller `worker`.
pub(super) const CALLING_WORKER: u64 = 22;

/// Whether `set` names `name`.
pub(super) fn contains(set: &str, name: &str) -> bool {
    set.split(' ').any(|member| member == name)
}

pub(super) fn identity(role: Role, id: u64) -> Identity {
    Identity::new(CLUSTER, NodeId(id), role)
}

pub(super) struct Caller {
    pub(super) name: &'static str,
    pub(super) world: World,
    /// The identities that the certificate covers. The first is a tool's.
    pub(super) identities: Vec<Identity>,
    pub(super) locks: Arc<Remote>,
    /// The caller's session. A caller that cannot open one uses [`Callers::foreign_session`].
    pub(super) session: SessionId,
    seq: AtomicU64,
}

impl Caller {
    /// A caller that presents itself as a tool, and has no session yet.
    pub(super) fn tool(name: &'static str, world: World, coordinator: &Address) -> Self {
        let identities = vec![identity(Role::Tool, 1)];
        let locks = Remote::new(&world, identities[0], coordinator);
        Self { name, world, identities, locks, session: SessionId(0), seq: AtomicU64::new(0) }
    }

    pub(super) fn has_valid_certificate(&self) -> bool {
        !contains("plain anonymous expired revoked foreign", self.name)
    }

    /// The `open` clients, or new ones if its handshakes fail, because those back off.
    pub(super) fn for_next_row<T: Clone>(
        &self,
        open: &[T],
        connect: impl Fn(&Identity) -> T,
    ) -> Vec<T> {
        if self.has_valid_certificate() {
            return open.to_vec();
        }
        self.identities.iter().map(connect).collect()
    }

    pub(super) fn deadline(&self) -> Time {
        self.world.clock.now() + DEADLINE
    }

    pub(super) fn next_seq(&self) -> Seq {
        Seq(self.seq.fetch_add(1, Ordering::Relaxed) + 1)
    }

    /// Opens a session that replaces the older ones of the owner name `owner`.
    pub(super) async fn open(&self, owner: &str, able: bool) -> SessionId {
        self.open_as(Kind::Tool, owner, able).await
    }

    async fn open_as(&self, kind: Kind, owner: &str, able: bool) -> SessionId {
        let (owner, host) = (owner.to_owned(), "test".to_owned());
        let client = Client { owner, host, kind, able, nonce: self.next_seq().0 };
        self.locks.open(client, true, self.deadline()).await.unwrap().session
    }
}

pub(super) struct Callers {
    pub(super) all: Vec<Caller>,
    /// A live read-write session of a mount that is not among the callers.
    pub(super) foreign_session: SessionId,
    pub(super) coordinator: Address,
    pub(super) worker: Address,
    pub(super) view: MapView,
}

impl Callers {
    pub(super) async fn connect(cluster: &SecuredCluster) -> Self {
        let (ca, coordinator) = (&cluster.ca, cluster.coordinator.clone());
        let caller = |name, world: World, role: Option<(Role, u64)>, session| {
            let mut caller = Caller { session, ..Caller::tool(name, world, &coordinator) };
            caller.identities.extend(role.map(|(role, id)| identity(role, id)));
            caller
        };
        let bystander = caller("bystander", ca.world(99, &[Grant::Mount]), None, SessionId(0));
        let foreign_session = bystander.open_as(Kind::Mount, "mount", false).await;
        let member = BLOCK_SERVERS[0];
        let roles = [
            ("admin", Grant::Admin, Some((Role::Mount, 1))),
            ("coordinator", Grant::Coordinator(NodeId(2)), Some((Role::Coordinator, 2))),
            ("block", Grant::Block(NodeId(member)), Some((Role::Block, member))),
            ("other-block", Grant::Block(NodeId(13)), Some((Role::Block, 13))),
            ("worker", Grant::Worker(NodeId(CALLING_WORKER)), Some((Role::Worker, CALLING_WORKER))),
            ("mount", Grant::Mount, Some((Role::Mount, 1))),
            ("mount-ro", Grant::MountReadOnly, Some((Role::Mount, 1))),
            ("jobs", Grant::Jobs(None), None),
            ("monitor", Grant::Monitor, None),
        ];
        let every_grant: Vec<Grant> = roles.iter().map(|(_, grant, _)| grant.clone()).collect();
        let mut all = Vec::new();
        for (node, (name, grant, role)) in (100..).zip(roles) {
            let mut caller = caller(name, ca.world(node, &[grant]), role, foreign_session);
            if contains(SESSION_HOLDERS, name) {
                // The owner name is the bystander's, whose session must not be replaced.
                caller.session = caller.open("mount", false).await;
            }
            all.push(caller);
        }
        let invalid = [
            ("plain", World::real()),
            ("anonymous", ca.anonymous_world()),
            ("expired", ca.expired_world(99, &every_grant)),
            ("revoked", ca.world(REVOKED_NODE, &every_grant)),
            ("foreign", ca.foreign_world(99, &every_grant)),
        ];
        all.extend(invalid.map(|(name, world)| caller(name, world, None, foreign_session)));
        let view = view_in_sync(&bystander, &coordinator).await;
        Self { all, foreign_session, coordinator, worker: cluster.worker.clone(), view }
    }

    pub(super) fn get(&self, name: &str) -> &Caller {
        self.all.iter().find(|caller| caller.name == name).unwrap()
    }

    pub(super) fn with_valid_certificates(&self) -> impl Iterator<Item = &Caller> {
        self.all.iter().filter(|caller| caller.has_valid_certificate())
    }
}

/// The volume map, once its chain versions no longer change.
async fn view_in_sync(caller: &Caller, coordinator: &Address) -> MapView {
    let map = RemoteMap::new(&caller.world, caller.identities[0], coordinator);
    let deadline = caller.deadline();
    while map.servers(deadline).await.unwrap().iter().any(|row| row.state != ServerState::Up) {
        caller.world.clock.sleep(DEADLINE / 1000).await;
    }
    map.chart(0, deadline).await.unwrap().unwrap()
}

/// Collects the cells of a table that differ from their expected values.
#[derive(Default)]
pub(super) struct Mismatches(Vec<String>);

impl Mismatches {
    /// Records one cell. `outcome` is an error if the server refused the caller.
    pub(super) fn record(&mut self, row: &str, allowed: &str, name: &str, outcome: Outcome) {
        match (contains(allowed, name), outcome) {
            (true, Err(reason)) => self.0.push(format!("{row}: {name} was refused: {reason}")),
            (false, Ok(())) => self.0.push(format!("{row}: {name} was served")),
            (true, Ok(())) | (false, Err(_)) => {}
        }
    }

    pub(super) fn assert_none(self) {
        assert!(self.0.is_empty(), "{}", self.0.join("\n"));
    }
}

/// Whether a request reached its service. The error is the reason for a refusal.
pub(super) type Outcome = Result<(), String>;

/// Classifies a transport error. Panics on one that is neither a refusal nor a service's reply.
pub(super) fn classify(caller: &Caller, error: &wire::Error) -> Outcome {
    match error {
        wire::Error::Refused { .. } => Err(error.to_string()),
        // A server may also just close the connection of a caller that it does not accept.
        _ if !caller.has_valid_certificate() && !matches!(error, wire::Error::Answered { .. }) => {
            Err(error.to_string())
        }
        wire::Error::Answered { .. } => Ok(()),
        _ => panic!("{}: {error}", caller.name),
    }
}
