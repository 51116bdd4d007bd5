//! The registry client, which provides FIFO ordering of pipelined calls and monotonic reads.
//!
//! One task sends all calls, and batches consecutive ones of the same kind. A call returns only
//! after every watch of this client has caught up with the revision of its result.

use std::{collections::BTreeMap, future::Future, sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, oneshot};
use world::{Time, World, watch};

use crate::protocol::{
    error::Error,
    message::{
        Seq,
        registry::{
            CreateOptions, Node, NodeError, Op, OpOutput, Query, QueryKind, Revision, Scope, Stat,
            WatchSpec,
        },
    },
    name::SessionId,
    path::NodePath,
    store::{MAX_BATCH_LEN, Store},
};

/// The maximum number of calls waiting to be sent.
const MAX_QUEUED_CALLS: usize = 4096;
/// A batch stops growing at this many bytes of node data.
const MAX_BATCH_BYTES: usize = 4 << 20;
/// The pause before retrying a failed call.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// A registry client bound to one session. Clones share one queue and ordering.
#[derive(Clone)]
pub struct Registry {
    pub(super) core: Arc<Core>,
    jobs: mpsc::Sender<Job>,
}

pub(super) struct Core {
    pub(super) world: World,
    /// Serves writes and syncs. Must reach the leader.
    changes: Arc<dyn Store>,
    /// Serves reads and watches. May be any replica.
    pub(super) reads: watch::Sender<Arc<dyn Store>>,
    pub(super) session: SessionId,
    timeout: Duration,
    state: Mutex<State>,
    /// Notified when a watch advances or is dropped.
    watch_progress: Notify,
}

#[derive(Default)]
struct State {
    /// The highest revision observed.
    seen: Revision,
    /// The number of the last write batch.
    seq: Seq,
    /// For each watch ID, the revision up to which the watch has received all changes.
    watch_revisions: BTreeMap<u64, Revision>,
    /// The last watch ID issued.
    last_watch_id: u64,
}

type ReplySender<T> = oneshot::Sender<Result<T, Error>>;

enum Job {
    Change(Op, ReplySender<OpOutput>),
    Read(Query, ReplySender<Node>),
    Sync(ReplySender<()>),
}

impl Registry {
    /// Creates a client for `session`, which owns its ephemeral nodes. Reads go to `store` until
    /// [`Registry::read_from`] is called.
    ///
    /// Create only one client per session: write batches are numbered per session.
    #[must_use]
    pub fn new(world: World, store: Arc<dyn Store>, session: SessionId, timeout: Duration) -> Self {
        let (jobs, queue) = mpsc::channel(MAX_QUEUED_CALLS);
        let core = Arc::new(Core {
            world,
            changes: Arc::clone(&store),
            reads: watch::Sender::new(store),
            session,
            timeout,
            state: Mutex::default(),
            watch_progress: Notify::new(),
        });
        // The task ends when the last clone is dropped, which closes the queue.
        let _ = core.world.spawn("registry", run_queue(Arc::clone(&core), queue));
        Self { core, jobs }
    }

    /// Sends later reads and watches to `store`. Reads remain monotonic.
    pub fn read_from(&self, store: Arc<dyn Store>) {
        self.core.reads.send_replace(store);
    }

    /// The session.
    #[must_use]
    pub fn session(&self) -> SessionId {
        self.core.session
    }

    /// The client's clock, RNG and task spawner.
    #[must_use]
    pub fn world(&self) -> &World {
        &self.core.world
    }

    /// The timeout of one call.
    #[must_use]
    pub fn timeout(&self) -> Duration {
        self.core.timeout
    }

    /// The highest revision that this client has observed.
    #[must_use]
    pub fn seen(&self) -> Revision {
        self.core.state.lock().seen
    }

    /// Queues a write. Its order is fixed when this method returns, not when the future is polled.
    pub fn change(&self, op: Op) -> impl Future<Output = Result<OpOutput, Error>> + Send + 'static {
        self.enqueue(|sender| Job::Change(op, sender))
    }

    /// Queues a read, ordered like [`Registry::change`].
    pub fn read(&self, query: Query) -> impl Future<Output = Result<Node, Error>> + Send + 'static {
        self.enqueue(|sender| Job::Read(query, sender))
    }

    /// Ensures that later reads see every change, by any client, that completed before this call.
    pub fn sync(&self) -> impl Future<Output = Result<(), Error>> + Send + 'static {
        self.enqueue(Job::Sync)
    }

    /// Creates a node. Returns its path, including the suffix of a sequential node.
    pub fn create(
        &self,
        path: &NodePath,
        data: impl Into<Bytes>,
        make: CreateOptions,
    ) -> impl Future<Output = Result<NodePath, Error>> + Send + 'static {
        let op = Op::Create { path: path.clone(), data: data.into(), make, version: None };
        let done = self.change(op);
        async move { done.await.map(|done| done.path) }
    }

    /// Creates a node and any missing ancestors, like `mkdir -p`.
    ///
    /// # Errors
    /// If a registry call fails.
    pub async fn ensure(&self, path: &NodePath) -> Result<(), Error> {
        let mut missing = Vec::new();
        let mut at = Some(path.clone());
        while let Some(path) = at.filter(|path| path.parent().is_some()) {
            at = path.parent();
            missing.push(path);
        }
        while let Some(path) = missing.pop() {
            match self.create(&path, Bytes::new(), CreateOptions::default()).await {
                Ok(_) | Err(Error::Node { why: NodeError::Exists, .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Deletes a node. If `version` is set, it must match.
    pub fn delete(
        &self,
        path: &NodePath,
        version: Option<u64>,
    ) -> impl Future<Output = Result<(), Error>> + Send + 'static {
        let done = self.change(Op::Delete { path: path.clone(), version });
        async move { done.await.map(|_| ()) }
    }

    /// Replaces a node's data. If `version` is set, it must match.
    pub fn set(
        &self,
        path: &NodePath,
        data: impl Into<Bytes>,
        version: Option<u64>,
    ) -> impl Future<Output = Result<Stat, Error>> + Send + 'static {
        let done = self.change(Op::Set { path: path.clone(), data: data.into(), version });
        async move { done.await.map(|done| done.stat) }
    }

    /// Reads a node and its data. Returns `None` if the node does not exist.
    pub fn get(
        &self,
        path: &NodePath,
    ) -> impl Future<Output = Result<Option<Node>, Error>> + Send + 'static {
        let query = Query { path: path.clone(), what: QueryKind::Data, version: None };
        let node = self.read(query);
        async move { optional_node(node.await) }
    }

    /// Reads a node's metadata. Returns `None` if the node does not exist.
    pub fn exists(
        &self,
        path: &NodePath,
    ) -> impl Future<Output = Result<Option<Stat>, Error>> + Send + 'static {
        let query = Query { path: path.clone(), what: QueryKind::Stat, version: None };
        let node = self.read(query);
        async move { Ok(optional_node(node.await)?.map(|node| node.stat)) }
    }

    /// Lists a node's children in sorted order. Empty if the node does not exist.
    pub fn children(
        &self,
        path: &NodePath,
    ) -> impl Future<Output = Result<Vec<String>, Error>> + Send + 'static {
        let query = Query { path: path.clone(), what: QueryKind::Children, version: None };
        let node = self.read(query);
        async move { Ok(optional_node(node.await)?.map(|node| node.children).unwrap_or_default()) }
    }

    fn enqueue<T: Send + 'static>(
        &self,
        job: impl FnOnce(ReplySender<T>) -> Job,
    ) -> impl Future<Output = Result<T, Error>> + Send + 'static {
        let (sender, receiver) = oneshot::channel();
        let queued = self.jobs.try_send(job(sender)).is_ok();
        async move {
            if !queued {
                return Err(Error::Full);
            }
            receiver.await.unwrap_or(Err(Error::Closed))
        }
    }
}

fn optional_node(node: Result<Node, Error>) -> Result<Option<Node>, Error> {
    match node {
        Ok(node) => Ok(Some(node)),
        Err(Error::Node { why: NodeError::NoNode, .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Executes queued calls in order, in batches.
async fn run_queue(core: Arc<Core>, mut queue: mpsc::Receiver<Job>) {
    let mut next_job = queue.recv().await;
    while let Some(job) = next_job.take() {
        match job {
            Job::Change(op, sender) => {
                let (mut ops, mut senders) = (vec![op], vec![sender]);
                let mut bytes = data_len(&ops[0]);
                while ops.len() < MAX_BATCH_LEN && bytes < MAX_BATCH_BYTES && next_job.is_none() {
                    match queue.try_recv() {
                        Ok(Job::Change(op, sender)) => {
                            bytes += data_len(&op);
                            ops.push(op);
                            senders.push(sender);
                        }
                        Ok(other) => next_job = Some(other),
                        Err(_) => break,
                    }
                }
                let paths: Vec<NodePath> = ops.iter().map(|op| op_path(op).clone()).collect();
                send_results(core.change(&ops).await, paths, senders);
            }
            Job::Read(query, sender) => {
                let (mut queries, mut senders) = (vec![query], vec![sender]);
                while queries.len() < MAX_BATCH_LEN && next_job.is_none() {
                    match queue.try_recv() {
                        Ok(Job::Read(query, sender)) => {
                            queries.push(query);
                            senders.push(sender);
                        }
                        Ok(other) => next_job = Some(other),
                        Err(_) => break,
                    }
                }
                let paths = queries.iter().map(|query| query.path.clone()).collect();
                send_results(core.read(&queries).await, paths, senders);
            }
            Job::Sync(sender) => {
                // The caller may have gone.
                let _ = sender.send(core.sync().await);
            }
        }
        if next_job.is_none() {
            next_job = queue.recv().await;
        }
    }
}

fn op_path(op: &Op) -> &NodePath {
    match op {
        Op::Create { path, .. } | Op::Delete { path, .. } | Op::Set { path, .. } => path,
    }
}

fn data_len(op: &Op) -> usize {
    match op {
        Op::Create { data, .. } | Op::Set { data, .. } => data.len(),
        Op::Delete { .. } => 0,
    }
}

fn send_results<T>(
    results: Result<Vec<Result<T, NodeError>>, Error>,
    paths: Vec<NodePath>,
    senders: Vec<ReplySender<T>>,
) {
    let mut results = match results {
        Ok(results) => results.into_iter().map(Ok).collect::<Vec<_>>(),
        Err(error) => senders.iter().map(|_| Err(error.clone())).collect(),
    }
    .into_iter();
    for (sender, path) in senders.into_iter().zip(paths) {
        let result = match results.next() {
            Some(Ok(Ok(done))) => Ok(done),
            Some(Ok(Err(why))) => Err(Error::Node { path, why }),
            Some(Err(error)) => Err(error),
            None => Err(Error::Protocol("the registry returned too few results".to_owned())),
        };
        // The caller may have gone.
        let _ = sender.send(result);
    }
}

impl Core {
    pub(super) fn deadline(&self) -> Time {
        self.world.clock.now() + self.timeout
    }

    /// Retries `call` on transient errors until `deadline`.
    pub(super) async fn retry<T, F>(&self, deadline: Time, call: impl Fn() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        loop {
            match self.world.until(deadline, call()).await {
                Ok(Err(Error::Unreachable | Error::NotLeader { .. })) => {
                    if self.world.clock.now() >= deadline {
                        return Err(Error::Unreachable);
                    }
                    self.world.clock.sleep(RETRY_INTERVAL).await;
                }
                Ok(result) => return result,
                Err(_) => return Err(Error::Unreachable),
            }
        }
    }

    async fn change(&self, ops: &[Op]) -> Result<Vec<Result<OpOutput, NodeError>>, Error> {
        let deadline = self.deadline();
        let seq = {
            let mut state = self.state.lock();
            state.seq.0 += 1;
            state.seq
        };
        let call = || self.changes.change(self.session, seq, ops, deadline);
        let changed = self.retry(deadline, call).await?;
        self.wait_for_watches(changed.revision, deadline).await?;
        Ok(changed.results)
    }

    async fn read(&self, queries: &[Query]) -> Result<Vec<Result<Node, NodeError>>, Error> {
        let deadline = self.deadline();
        let seen = self.state.lock().seen;
        let call = || {
            let reads = self.reads.borrow().clone();
            async move { reads.read(queries, seen, deadline).await }
        };
        let answers = self.retry(deadline, call).await?;
        self.wait_for_watches(answers.revision, deadline).await?;
        Ok(answers.results)
    }

    async fn sync(&self) -> Result<(), Error> {
        let deadline = self.deadline();
        let revision = self.retry(deadline, || self.changes.sync(deadline)).await?;
        self.wait_for_watches(revision, deadline).await
    }

    /// Records that a result reflects `revision`, and waits until every watch has reached it.
    async fn wait_for_watches(&self, revision: Revision, deadline: Time) -> Result<(), Error> {
        loop {
            let watch_progress = self.watch_progress.notified();
            {
                let mut state = self.state.lock();
                state.seen = state.seen.max(revision);
                if state.watch_revisions.values().all(|received| *received >= revision) {
                    return Ok(());
                }
            }
            if self.world.until(deadline, watch_progress).await.is_err() {
                return Err(Error::Unreachable);
            }
        }
    }

    /// Registers a watch that starts at `revision`, and returns its ID.
    pub(super) fn register_watch(&self, revision: Revision) -> u64 {
        let mut state = self.state.lock();
        state.last_watch_id += 1;
        let watch_id = state.last_watch_id;
        state.watch_revisions.insert(watch_id, revision);
        state.seen = state.seen.max(revision);
        watch_id
    }

    /// Records that a watch has received all changes up to `revision`.
    pub(super) fn advance_watch(&self, watch_id: u64, revision: Revision) {
        {
            let mut state = self.state.lock();
            if let Some(known) = state.watch_revisions.get_mut(&watch_id) {
                *known = revision.max(*known);
            }
        }
        self.watch_progress.notify_waiters();
    }

    /// Unregisters a watch.
    pub(super) fn unregister_watch(&self, watch_id: u64) {
        self.state.lock().watch_revisions.remove(&watch_id);
        self.watch_progress.notify_waiters();
    }

    /// The lowest revision at which a new watch may start.
    pub(super) fn floor(&self) -> Revision {
        self.state.lock().seen
    }

    /// Builds the parameters of a watch.
    pub(super) fn watching(path: &NodePath, scope: Scope, since: Option<Revision>) -> WatchSpec {
        WatchSpec { path: path.clone(), scope, since }
    }
}
