//! The client side of a watch: a queue of changes, and the task that fills it.

use std::{collections::VecDeque, sync::Arc};

use futures_util::{StreamExt, future::Either};
use parking_lot::Mutex;
use tokio::sync::Notify;
use world::{Task, Time};

use super::client::{Core, RETRY_INTERVAL, Registry};
use crate::protocol::{
    error::Error,
    message::registry::{Change, ChangeKind, Revision, Scope, WatchBatch},
    path::NodePath,
    store::{Store, WatchBatches},
};

/// More unread changes than this collapse into one [`ChangeKind::Resumed`].
const MAX_UNREAD_CHANGES: usize = 1024;

/// A stream of registry changes. Dropping it ends the watch.
pub struct Watch {
    core: Arc<Core>,
    inbox: Arc<Inbox>,
    id: u64,
    task: Task,
}

struct Inbox {
    path: NodePath,
    changes: Mutex<VecDeque<Change>>,
    arrived: Notify,
}

impl Inbox {
    fn put(&self, batch: WatchBatch) {
        if batch.changes.is_empty() {
            return;
        }
        let mut changes = self.changes.lock();
        changes.extend(batch.changes);
        if changes.len() > MAX_UNREAD_CHANGES {
            changes.clear();
            let (revision, path) = (batch.tide, self.path.clone());
            changes.push_back(Change { revision, path, happened: ChangeKind::Resumed });
        }
        drop(changes);
        self.arrived.notify_one();
    }
}

impl Registry {
    /// Starts a watch, which lasts until dropped. The watch reports each later change before any
    /// call of this client can observe it.
    ///
    /// # Errors
    /// [`Error::Unreachable`] if no server accepts the watch.
    pub async fn watch(&self, path: &NodePath, scope: Scope) -> Result<Watch, Error> {
        Watch::open(Arc::clone(&self.core), path, scope).await
    }
}

impl Watch {
    async fn open(core: Arc<Core>, path: &NodePath, scope: Scope) -> Result<Self, Error> {
        let deadline = core.deadline();
        let call = || async {
            let store = core.reads.borrow().clone();
            let mut stream = listen(&core, &store, (path, scope, None), deadline).await?;
            let first = stream.next().await.ok_or(Error::Unreachable)?;
            Ok((stream, first))
        };
        let (stream, first) = core.retry(deadline, call).await?;
        let (changes, arrived) = (Mutex::default(), Notify::new());
        let inbox = Arc::new(Inbox { path: path.clone(), changes, arrived });
        let id = core.register_watch(first.tide);
        let follow =
            follow(Arc::clone(&core), Arc::clone(&inbox), (id, scope), (stream, first.tide));
        let task = core.world.spawn("registry-watch", follow);
        Ok(Self { core, inbox, id, task })
    }

    /// Waits for the next change.
    ///
    /// # Errors
    /// [`Error::Deadline`] if none arrives by `deadline`.
    pub async fn next(&self, deadline: Time) -> Result<Change, Error> {
        loop {
            let arrived = self.inbox.arrived.notified();
            if let Some(change) = self.try_next() {
                return Ok(change);
            }
            if self.core.world.until(deadline, arrived).await.is_err() {
                return Err(Error::Deadline);
            }
        }
    }

    /// Returns the next change if it has already arrived.
    #[must_use]
    pub fn try_next(&self) -> Option<Change> {
        self.inbox.changes.lock().pop_front()
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.task.abort();
        self.core.unregister_watch(self.id);
    }
}

async fn listen(
    core: &Core,
    store: &Arc<dyn Store>,
    (path, scope, since): (&NodePath, Scope, Option<Revision>),
    deadline: Time,
) -> Result<WatchBatches, Error> {
    let watching = Core::watching(path, scope, since);
    store.watch(watching, core.floor().max(since.unwrap_or_default()), deadline).await
}

/// Receives changes, and resumes the watch when the stream ends or the client switches servers.
async fn follow(
    core: Arc<Core>,
    inbox: Arc<Inbox>,
    (id, scope): (u64, Scope),
    (mut stream, mut revision): (WatchBatches, Revision),
) {
    let mut reads = core.reads.subscribe();
    loop {
        loop {
            let server_changed = std::pin::pin!(reads.changed());
            match futures_util::future::select(stream.next(), server_changed).await {
                Either::Left((Some(batch), _)) => {
                    revision = revision.max(batch.tide);
                    inbox.put(batch);
                    core.advance_watch(id, revision);
                }
                Either::Left((None, _)) | Either::Right(_) => break,
            }
        }
        stream = loop {
            let store = reads.borrow_and_update().clone();
            let deadline = core.deadline();
            let resume = listen(&core, &store, (&inbox.path, scope, Some(revision)), deadline);
            match core.world.until(deadline, resume).await {
                Ok(Ok(stream)) => break stream,
                Ok(Err(error)) => {
                    tracing::debug!(%error, "cannot resume a registry watch; retrying");
                }
                Err(_) => {}
            }
            core.world.clock.sleep(RETRY_INTERVAL).await;
        };
    }
}
