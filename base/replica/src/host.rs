//! [`Host`], the public handle of a replicated state machine on one node.
//!
//! `driver` feeds the Raft node, `apply` runs the state machine, and `runtime` owns the log writer
//! and the timer that all groups share. `recovery`, `bootstrap` and `upgrade` bring a group into
//! service, and `rollback` notices files that are older than they should be. `stalled_log` moves
//! leadership away from a disk that hangs.

mod apply;
mod bootstrap;
pub(crate) mod command;
mod driver;
pub(crate) mod generation;
mod node;
pub(crate) mod offline;
mod recovery;
mod request;
mod rollback;
pub(crate) mod runtime;
mod stalled_log;
mod state;
mod upgrade;

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering},
    },
};

use bytes::{Buf, Bytes};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use raft::{Configuration, Event, Index, Node, ReadMode};
use tokio::sync::{oneshot, watch};
use wire::{Identity, NodeId, Version};
use world::{Time, World, background};

use self::{
    driver::Shared,
    node::Core,
    recovery::recover_group,
    request::{Reply, Request},
    runtime::{GroupCallbacks, Runtime},
    state::ReplicatedState,
};
use crate::{
    bug::Bug,
    config::{GroupConfig, member},
    error::Error,
    machine::StateMachine,
    membership::{Change, check_addresses},
    net::transport::{AdminCommand, Inbox, Transport},
    session::{Caller, ClientId},
    status::{Role, Status},
    storage::checkpoint::CheckpointStore,
};

/// One node's replica of a state machine. Cheap to clone. Dropping the last clone stops the replica
/// as a crash would, which loses no acknowledged command.
pub struct Host<M: StateMachine>(Arc<Handle<M>>);

struct Handle<M: StateMachine> {
    shared: Arc<Shared<M>>,
    /// Whether the runtime belongs to this group only, and stops with it.
    owns_runtime: bool,
}

impl<M: StateMachine> Clone for Host<M> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<M: StateMachine> Drop for Handle<M> {
    fn drop(&mut self) {
        self.shared.stop("the host was dropped");
    }
}

impl<M: StateMachine> Host<M> {
    /// Starts the replica from `config.dir`, with its own log and writer thread.
    ///
    /// # Errors
    /// As [`Host::open_on`].
    pub async fn open(
        world: &World,
        config: GroupConfig,
        machine: M,
        transport: Arc<dyn Transport>,
    ) -> Result<Self, Error> {
        let me = Identity {
            cluster: config.cluster,
            node: config.me,
            role: wire::Role::Coordinator,
            versions: config.versions,
        };
        let runtime = Runtime::open(world, me, &config.dir, config.has_peers()).await?;
        Self::start(world, &runtime, config, machine, transport, true).await
    }

    /// Starts the replica on a shared runtime. The state machine is restored from the checkpoint,
    /// and later commands are applied once they are known to be committed. A group can be opened
    /// only once per runtime.
    ///
    /// A node with a corrupt log or checkpoint starts empty and counts towards no quorum until its
    /// peers have rebuilt it. A node without peers fails instead.
    ///
    /// # Errors
    /// [`Error::Damaged`] and [`Error::File`] name the file, and [`Error::Refused`] names the
    /// setting.
    pub async fn open_on(
        world: &World,
        runtime: &Runtime,
        config: GroupConfig,
        machine: M,
        transport: Arc<dyn Transport>,
    ) -> Result<Self, Error> {
        Self::start(world, runtime, config, machine, transport, false).await
    }

    async fn start(
        world: &World,
        runtime: &Runtime,
        config: GroupConfig,
        machine: M,
        transport: Arc<dyn Transport>,
        owns_runtime: bool,
    ) -> Result<Self, Error> {
        rollback::check_not_halted(&*world.disk, runtime.dir())?;
        let checkpoints =
            CheckpointStore::new(&world.disk, runtime.dir(), runtime.owner(), config.group);
        let recovered = recover_group(world, runtime, &config, &checkpoints).await?;
        let configuration =
            Configuration::of(recovered.voters.iter().copied().map(member).collect());
        let mut machine = ReplicatedState::new(machine, configuration, runtime.owner().versions);
        if let Some(checkpoint) = &recovered.stored.checkpoint {
            machine.restore(checkpoint, &checkpoints).map_err(|damaged| {
                Error::damaged(&checkpoints.path("checkpoint"), damaged.to_string())
            })?;
        }
        let refused =
            |error: raft::Error| Error::Refused(format!("{}: {error}", config.dir.display()));
        let settings = config.raft(&recovered.voters);
        let rebuilding = recovered.stored.hard.rebuilding;
        let mut node =
            Node::new(settings, world.rng().next_u64(), recovered.stored).map_err(refused)?;
        node.guard_votes(!Bug::VotesUnguarded.is_enabled());
        let shared = Arc::new_cyclic(|weak_self: &Weak<Shared<M>>| {
            let group: Weak<dyn GroupCallbacks> = weak_self.clone();
            Shared {
                world: world.clone(),
                runtime: runtime.clone(),
                transport: transport.clone(),
                core: Mutex::new(Core::new(node)),
                requests: Mutex::default(),
                outgoing: Mutex::default(),
                sending: Mutex::default(),
                changing_addresses: tokio::sync::Mutex::default(),
                steps: Mutex::new(VecDeque::new()),
                role: watch::Sender::new(Role::Follower { leader: None }),
                applied: watch::Sender::new(machine.applied.index),
                log_time: AtomicU64::new(machine.sessions.now().0),
                version: AtomicU16::new(machine.version.0),
                machine: Mutex::new(machine),
                checkpoint_requested: AtomicBool::new(false),
                due: runtime.attach(config.group, group, checkpoints.clone()),
                checkpoints,
                weak_self: weak_self.clone(),
                config,
            }
        });
        shared.publish_addresses(&shared.machine.lock());
        transport.attach(shared.config.group, Arc::new(HostInbox(Arc::downgrade(&shared))));
        if rebuilding {
            let task = bootstrap::run(world.clone(), Arc::downgrade(&shared), recovered.voters);
            background::spawn(world, "raft bootstrap", task);
        }
        background::spawn(
            world,
            "raft upgrade",
            upgrade::run(world.clone(), Arc::downgrade(&shared)),
        );
        background::spawn(
            world,
            "raft stalled log",
            stalled_log::run(world.clone(), Arc::downgrade(&shared)),
        );
        shared.event(Event::Wake);
        Ok(Self(Arc::new(Handle { shared, owns_runtime })))
    }

    /// Replicates and applies `command`, and returns the state machine's reply. A retry may apply
    /// the command twice.
    ///
    /// # Errors
    /// After [`Error::NotLeader`] and [`Error::Busy`] the command will never be applied. After
    /// other errors its outcome is unknown.
    pub async fn propose(&self, command: Bytes, deadline: Time) -> Result<Bytes, Error> {
        self.shared().request(deadline, |reply| Request::Plain(command, reply)).await
    }

    /// Like [`Host::propose`], but applies each call at most once, even if it is retried at another
    /// node. Every attempt gets the first reply.
    ///
    /// # Errors
    /// After [`Error::NotLeader`], [`Error::Busy`], [`Error::Expired`] and [`Error::Spent`] this
    /// attempt will never be applied. After other errors, retry with the same call number.
    pub async fn propose_once(
        &self,
        caller: Caller,
        command: Bytes,
        deadline: Time,
    ) -> Result<Bytes, Error> {
        self.shared().request(deadline, |reply| Request::Once(caller, command, reply)).await
    }

    /// Opens a client session for [`Host::propose_once`]. A retry after an unknown outcome may
    /// leave an unused session, which expires.
    ///
    /// # Errors
    /// As [`Host::propose`].
    pub async fn enrol(&self, deadline: Time) -> Result<ClientId, Error> {
        let mut reply = self.shared().request(deadline, Request::Enrol).await?;
        Ok(ClientId(reply.get_u64_le()))
    }

    /// A linearizable read barrier on the leader. Completes once this node has applied every
    /// command acknowledged before the call, so that [`Host::with`] sees no stale state. Concurrent
    /// barriers share one heartbeat round.
    ///
    /// # Errors
    /// [`Error::NotLeader`] names the leader, if known.
    pub async fn barrier(&self, deadline: Time) -> Result<(), Error> {
        let read = |reply| Request::Read { mode: ReadMode::Quorum, leader: true, reply };
        self.shared().request(deadline, read).await
    }

    /// Like [`Host::barrier`], but works on any node. [`ReadMode::Lease`] saves the heartbeat round
    /// while the leader has a lease, and relies on bounded clock drift.
    ///
    /// # Errors
    /// [`Error::NotLeader`] if no leader is known or the leader could not confirm the read.
    pub async fn read(&self, mode: ReadMode, deadline: Time) -> Result<(), Error> {
        let read = |reply| Request::Read { mode, leader: false, reply };
        self.shared().request(deadline, read).await
    }

    /// Adds or removes one node. Completes when the change is committed, by which time a new node
    /// has caught up. Idempotent.
    ///
    /// # Errors
    /// [`Error::NotLeader`] names the leader, and [`Error::Unchanged`] says why the change failed.
    pub async fn change(&self, change: Change, deadline: Time) -> Result<(), Error> {
        self.shared().change(change, deadline).await
    }

    /// Transfers leadership to the voter `to`. Completes once this node has stepped down for it.
    ///
    /// # Errors
    /// As [`Host::change`].
    pub async fn transfer(&self, to: NodeId, deadline: Time) -> Result<(), Error> {
        self.shared().request(deadline, |reply| Request::Transfer(to, reply)).await
    }

    /// Transfers leadership to another voter, if this node is the leader. Doing so before a
    /// shutdown saves the group an election timeout.
    ///
    /// # Errors
    /// [`Error::Deadline`] if no voter took over. This node may then still be the leader.
    pub async fn step_down(&self, deadline: Time) -> Result<(), Error> {
        let world = &self.shared().world;
        let mut role = self.role();
        let mut candidates = self.status().followers;
        candidates.retain(|follower| follower.voter && !follower.rebuilding);
        candidates.sort_by_key(|follower| std::cmp::Reverse(follower.matched));
        let is_leader = |role: &Role| matches!(role, Role::Leader { .. });
        for candidate in candidates {
            let now = world.clock.now();
            // Use half of the remaining time, so that an unreachable voter does not use it all.
            let limit = now + deadline.since(now) / 2;
            if self.transfer(candidate.node, limit).await.is_ok() {
                let stepped_down = role.wait_for(|role| !is_leader(role));
                let _ = world.until(limit, stepped_down).await;
            }
            if !is_leader(&role.borrow()) {
                return Ok(());
            }
        }
        if is_leader(&role.borrow()) { Err(Error::Deadline) } else { Ok(()) }
    }

    /// Runs `f` on this node's state machine. `f` must be short and must not call `with` again. It
    /// may change only state that is not replicated, such as a queue of notifications.
    pub fn with<R>(&self, f: impl FnOnce(&mut M) -> R) -> R {
        let result = f(&mut self.shared().machine.lock().machine);
        // Run the steps that were queued while the lock was held.
        self.shared().drain();
        result
    }

    /// Subscribes to this node's role.
    #[must_use]
    pub fn role(&self) -> watch::Receiver<Role> {
        self.shared().role.subscribe()
    }

    /// Returns the group's active version, which all members support. Commands may use its
    /// features.
    #[must_use]
    pub fn version(&self) -> Version {
        Version(self.shared().version.load(Ordering::Relaxed))
    }

    /// Subscribes to the applied index, which advances after each batch.
    #[must_use]
    pub fn applied(&self) -> watch::Receiver<Index> {
        self.shared().applied.subscribe()
    }

    /// Returns this node's status.
    #[must_use]
    pub fn status(&self) -> Status {
        self.shared().status()
    }

    /// Stops the replica. If it has its own runtime, waits until the files are closed.
    pub async fn stop(&self) {
        self.shared().stop("the host was stopped");
        if self.0.owns_runtime {
            self.shared().runtime.stop().await;
        }
    }

    pub(crate) fn shared(&self) -> &Shared<M> {
        &self.0.shared
    }
}

impl<M: StateMachine> Shared<M> {
    /// Submits a request and waits for its reply.
    pub(crate) async fn request<T>(
        &self,
        deadline: Time,
        request: impl FnOnce(Reply<T>) -> Request,
    ) -> Result<T, Error> {
        let (reply, receiver) = oneshot::channel();
        self.submit(request(reply));
        match self.world.until(deadline, receiver).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => Err(self.stopped()),
            Err(_) => Err(Error::Deadline),
        }
    }

    async fn change(&self, change: Change, deadline: Time) -> Result<(), Error> {
        let changing = self.world.until(deadline, self.changing_addresses.lock()).await;
        let changing = changing.map_err(|_| Error::Deadline)?;
        // Replicate the addresses first: a node that learns of a member must be able to reach it.
        let mut addresses = self.transport.addresses();
        addresses.append(&mut self.machine.lock().addresses.clone());
        self.drain();
        // The transport also remembers former members.
        let Status { voters, outgoing, learners, .. } = self.status();
        addresses
            .retain(|node, _| [&voters, &outgoing, &learners].iter().any(|set| set.contains(node)));
        match &change {
            Change::Add { node, address } => addresses.insert(*node, address.clone()),
            Change::Remove(node) => addresses.remove(node),
        };
        check_addresses(&addresses)?;
        if let Change::Add { node, address } = &change {
            self.request(deadline, |reply| Request::SetAddresses(addresses, reply)).await?;
            drop(changing);
            self.transport.learn(*node, address);
            return self.request(deadline, |reply| Request::Change(change, reply)).await;
        }
        self.request(deadline, |reply| Request::Change(change, reply)).await?;
        // Drop the removed node's address. A leader that removed itself leaves that to the next
        // one.
        match self.request(deadline, |reply| Request::SetAddresses(addresses, reply)).await {
            Ok(_) | Err(Error::NotLeader { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

/// Receives a group's messages without keeping its host alive.
struct HostInbox<M>(Weak<Shared<M>>);

impl<M: StateMachine> Inbox for HostInbox<M> {
    fn receive(&self, message: raft::Message) {
        if let Some(shared) = self.0.upgrade() {
            shared.receive(message);
        }
    }

    fn status(&self) -> Option<Status> {
        self.0.upgrade().map(|shared| shared.status())
    }

    fn book(&self) -> BTreeMap<NodeId, String> {
        let Some(shared) = self.0.upgrade() else { return BTreeMap::new() };
        let addresses = shared.machine.lock().addresses.clone();
        shared.drain();
        addresses
    }

    fn order(&self, order: AdminCommand, deadline: Time) -> BoxFuture<'static, Result<(), Error>> {
        let shared = self.0.upgrade();
        Box::pin(async move {
            let shared = shared.ok_or_else(|| Error::Stopped("the host was dropped".to_owned()))?;
            match order {
                AdminCommand::Change(change) => shared.change(change, deadline).await,
                AdminCommand::Transfer(to) => {
                    shared.request(deadline, |reply| Request::Transfer(to, reply)).await
                }
            }
        })
    }
}
