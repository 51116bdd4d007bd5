//! Work that no caller waits for. Each task has a name, a state and its last error, which
//! `plumeria doctor` shows. [`Task::abort`] stops a task, and so does dropping an [`Owned`].
//!
//! A task reports each attempt with [`record`], [`failed`] or [`succeeded`], from any function that it
//! calls. The list belongs to the process. Nothing may decide by it, because a simulation runs many
//! machines in one process.

use std::{
    collections::BTreeMap,
    fmt::Display,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::{Clock, Task, Time, World};

/// The errors of a mount's tasks must fit into its lease renewal.
const MAX_ERROR_BYTES: usize = 240;

static TASKS: Mutex<BTreeMap<u64, Arc<Mutex<Status>>>> = Mutex::new(BTreeMap::new());

tokio::task_local! {
    static CURRENT: Entry;
}

/// The state of one task.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// What the task does.
    pub name: &'static str,
    /// The first failure since the last success.
    pub failing_since: Option<Time>,
    /// The time and the cause of the last failure.
    pub last_error: Option<(Time, String)>,
}

/// Keeps a task in the list.
struct Entry {
    id: u64,
    clock: Arc<dyn Clock>,
    status: Arc<Mutex<Status>>,
}

impl Drop for Entry {
    fn drop(&mut self) {
        TASKS.lock().remove(&self.id);
    }
}

/// Starts a task, which is listed until it ends.
pub fn spawn(
    world: &World,
    name: &'static str,
    work: impl Future<Output = ()> + Send + 'static,
) -> Task {
    world.tasks.spawn(name, listed(world, name, Box::pin(work)))
}

/// Lists `work` as a task of its own, whoever polls it.
pub fn listed<'a>(world: &World, name: &'static str, work: BoxFuture<'a, ()>) -> BoxFuture<'a, ()> {
    let status = Arc::new(Mutex::new(Status { name, ..Status::default() }));
    let mut tasks = TASKS.lock();
    let id = tasks.last_key_value().map_or(0, |(last, _)| last + 1);
    tasks.insert(id, Arc::clone(&status));
    Box::pin(CURRENT.scope(Entry { id, clock: Arc::clone(&world.clock), status }, work))
}

/// The tasks of this process.
#[must_use]
pub fn list() -> Vec<Status> {
    TASKS.lock().values().map(|status| status.lock().clone()).collect()
}

/// Records the outcome of an attempt of the current task. Does nothing outside a listed task.
pub fn record<T>(outcome: &Result<T, impl Display>) {
    match outcome {
        Ok(_) => succeeded(),
        Err(error) => failed(error),
    }
}

/// Marks the current task as failing.
pub fn failed(error: &dyn Display) {
    let mut text = format!("{error:#}").replace(char::is_control, " ");
    text.truncate(text.floor_char_boundary(MAX_ERROR_BYTES));
    let _ = CURRENT.try_with(|entry| {
        let (now, mut status) = (entry.clock.now(), entry.status.lock());
        status.failing_since.get_or_insert(now);
        status.last_error = Some((now, text));
    });
}

/// Marks the current task as working, or as having nothing to do.
pub fn succeeded() {
    let _ = CURRENT.try_with(|entry| entry.status.lock().failing_since = None);
}

/// A task that stops when this is dropped. Awaiting it gives its result, or `None` if it was stopped.
#[must_use = "dropping this stops the task"]
pub struct Owned<T = ()> {
    task: Task,
    result: oneshot::Receiver<T>,
}

impl<T: Send + 'static> Owned<T> {
    /// As [`spawn`].
    pub fn spawn(
        world: &World,
        name: &'static str,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Self {
        let ((sender, result), work) = (oneshot::channel(), Box::pin(work));
        Self { task: spawn(world, name, async move { drop(sender.send(work.await)) }), result }
    }

    /// Whether the result is ready.
    #[must_use]
    pub fn is_done(&self) -> bool {
        !self.result.is_empty()
    }

    /// Stops the task at its next await point.
    pub fn abort(&self) {
        self.task.abort();
    }
}

impl<T> Future for Owned<T> {
    type Output = Option<T>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<T>> {
        Pin::new(&mut self.result).poll(context).map(Result::ok)
    }
}

impl<T> Drop for Owned<T> {
    fn drop(&mut self) {
        self.task.abort();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn find(name: &str) -> Option<Status> {
        list().into_iter().find(|task| task.name == name)
    }

    #[tokio::test]
    async fn success_ends_the_failure_and_keeps_its_cause() {
        let task = Owned::spawn(&World::real(), "flaky", async {
            [Err("first"), Err("second\nline"), Ok(())].map(|outcome| {
                record(&outcome);
                find("flaky").unwrap()
            })
        });
        let [first, second, last] = task.await.unwrap();
        assert_eq!(second.failing_since, Some(first.last_error.unwrap().0));
        assert_eq!((last.failing_since, &*last.last_error.unwrap().1), (None, "second line"));
    }

    #[tokio::test]
    async fn dropped_task_leaves_the_list() {
        let (mut sender, receiver) = oneshot::channel::<()>();
        let task = Owned::spawn(&World::real(), "endless", receiver);
        assert!(find("endless").is_some() && !task.is_done());
        drop(task);
        sender.closed().await;
        assert_eq!(find("endless"), None);
    }
}
