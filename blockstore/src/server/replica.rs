//! A block server's state for one group.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64},
    },
};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::{
    chain::Machine,
    ids::{ChainVersion, Group, GroupBits, Order, ServerId},
    protocol::{link::Member, message::Refusal},
    snapshot::Catalog,
    store::HashRange,
};

/// The number of wait queues per group.
const WAIT_QUEUES: usize = 32;

/// This server's replica of one group.
pub(super) struct ChainReplica {
    pub(super) group: Group,
    /// The chunks of the group.
    pub(super) hashes: HashRange,
    pub(super) machine: Mutex<Machine>,
    /// At the head: held from the preparation of a mutation until it is ordered.
    pub(super) ordering: tokio::sync::Mutex<()>,
    /// At the head: the hashes of the chunks in which mutations may have left garbage.
    pub(super) garbage: Mutex<BTreeSet<u64>>,
    /// At the head: the catalog under which all other chunks were last known to have none.
    pub(super) collected: Mutex<Option<(ChainVersion, Arc<Catalog>)>>,
    /// On a full server: the chunks that the running search for garbage has not found clean.
    pub(super) unsearched: Mutex<Option<HashRange>>,
    /// A mutation or a new catalog may have made garbage since that search began.
    pub(super) has_changed: AtomicBool,
    /// Tasks that wait for a mutation, sharded by its order to avoid spurious wake-ups. Notified
    /// when the machine reaches that mutation or changes its configuration.
    waiters: [Notify; WAIT_QUEUES],
    /// The server that last blocked the chain.
    pub(super) blocked_by: Mutex<Option<ServerId>>,
    /// At the head: the other members that have reported a full disk.
    pub(super) full_members: Mutex<BTreeSet<ServerId>>,
    /// The chain version and joiner of the running backfill.
    pub(super) backfill_target: Mutex<Option<(ChainVersion, Member)>>,
    /// The joiner's estimated backlog in bytes.
    pub(super) backlog: AtomicU64,
}

impl ChainReplica {
    pub(super) fn new(group: Group, bits: GroupBits, machine: Machine) -> Self {
        let (first, last) = bits.hashes(group);
        Self {
            group,
            hashes: HashRange { first, last },
            machine: Mutex::new(machine),
            ordering: tokio::sync::Mutex::new(()),
            garbage: Mutex::default(),
            collected: Mutex::default(),
            unsearched: Mutex::default(),
            has_changed: AtomicBool::new(true),
            waiters: std::array::from_fn(|_| Notify::new()),
            blocked_by: Mutex::new(None),
            full_members: Mutex::default(),
            backfill_target: Mutex::new(None),
            backlog: AtomicU64::new(0),
        }
    }

    /// Refuses a chunk of another group. A sender with a different number of groups has another
    /// chain version, and gets [`Refusal::Stale`].
    pub(super) fn check(&self, chain: ChainVersion, hash: u64) -> Result<(), Refusal> {
        if self.hashes.contains(hash) {
            return Ok(());
        }
        self.machine.lock().check_version(chain)?;
        Err(Refusal::Invalid("the chunk belongs to another group".to_owned()))
    }

    pub(super) fn waiters_for(&self, order: Order) -> &Notify {
        &self.waiters
            [usize::try_from(order.0 % WAIT_QUEUES as u64).expect("less than the number of queues")]
    }

    /// Wakes all tasks that wait for mutations.
    pub(super) fn wake_all(&self) {
        self.waiters.iter().for_each(Notify::notify_waiters);
    }

    /// Replaces [`Refusal::NotReady`] with the server that blocks the chain, if known.
    pub(super) fn explain(&self, refusal: Refusal) -> Refusal {
        match (&refusal, *self.blocked_by.lock()) {
            (Refusal::NotReady, Some(server)) => Refusal::Waiting(server),
            _ => refusal,
        }
    }
}
