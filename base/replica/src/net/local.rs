//! An in-process transport: messages are function calls, with no encoding or task switch. Tests can
//! isolate nodes.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use raft::Message;
use wire::NodeId;
use world::{Time, World};

use crate::{
    config::GroupId,
    net::transport::{Inbox, Transport},
    status::Status,
};

/// The maximum number of undelivered messages per thread.
const MAX_QUEUED: usize = 4096;

thread_local! {
    /// Messages sent while this thread delivers another one. One loop delivers them afterwards, so
    /// replies never recurse.
    static QUEUE: RefCell<VecDeque<(Arc<dyn Inbox>, Message)>> =
        const { RefCell::new(VecDeque::new()) };
    static DELIVERING: Cell<bool> = const { Cell::new(false) };
}

/// Connects the nodes of one process. Cheap to clone.
#[derive(Clone, Default)]
pub struct LocalMesh(Arc<Hub>);

#[derive(Default)]
struct Hub {
    inboxes: Mutex<BTreeMap<(GroupId, NodeId), Arc<dyn Inbox>>>,
    isolated: Mutex<BTreeSet<NodeId>>,
}

impl LocalMesh {
    /// Creates a mesh with no nodes.
    #[must_use]
    pub fn new(_: &World) -> Self {
        Self::default()
    }

    /// Returns the transport of node `me`, for all of its groups.
    #[must_use]
    pub fn transport(&self, me: NodeId) -> Arc<LocalTransport> {
        Arc::new(LocalTransport { hub: self.0.clone(), me })
    }

    /// Drops all further messages from and to `node`.
    pub fn isolate(&self, node: NodeId) {
        self.0.isolated.lock().insert(node);
    }

    /// Reverses [`LocalMesh::isolate`].
    pub fn heal(&self, node: NodeId) {
        self.0.isolated.lock().remove(&node);
    }
}

/// One node's end of a [`LocalMesh`].
pub struct LocalTransport {
    hub: Arc<Hub>,
    me: NodeId,
}

impl Transport for LocalTransport {
    fn send(&self, group: GroupId, to: NodeId, message: Message) {
        {
            let isolated = self.hub.isolated.lock();
            if isolated.contains(&self.me) || isolated.contains(&to) {
                return;
            }
        }
        let inbox = self.hub.inboxes.lock().get(&(group, to)).cloned();
        let Some(inbox) = inbox else { return };
        let full = QUEUE.with_borrow_mut(|waiting| {
            let full = waiting.len() >= MAX_QUEUED;
            if !full {
                waiting.push_back((inbox, message));
            }
            full
        });
        // Excess messages are dropped, which Raft tolerates.
        if !full {
            deliver();
        }
    }

    fn peek(&self, group: GroupId, node: NodeId, _: Time) -> BoxFuture<'static, Option<Status>> {
        let is_isolated = {
            let isolated = self.hub.isolated.lock();
            isolated.contains(&self.me) || isolated.contains(&node)
        };
        let inbox = self.hub.inboxes.lock().get(&(group, node)).cloned();
        let status = inbox.filter(|_| !is_isolated).and_then(|inbox| inbox.status());
        Box::pin(std::future::ready(status))
    }

    fn attach(&self, group: GroupId, inbox: Arc<dyn Inbox>) {
        self.hub.inboxes.lock().insert((group, self.me), inbox);
    }

    fn detach(&self, group: GroupId) {
        self.hub.inboxes.lock().remove(&(group, self.me));
    }

    fn learn(&self, _node: NodeId, _address: &str) {}

    fn addresses(&self) -> BTreeMap<NodeId, String> {
        BTreeMap::new()
    }
}

/// Delivers this thread's queued messages, unless a delivery loop is already running on it.
fn deliver() {
    if DELIVERING.replace(true) {
        return;
    }
    let next = || QUEUE.with_borrow_mut(VecDeque::pop_front);
    while let Some((inbox, message)) = next() {
        inbox.receive(message);
    }
    DELIVERING.set(false);
}
