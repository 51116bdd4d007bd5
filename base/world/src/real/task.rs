//! Tasks on the tokio runtime that was current when the world was created.

use std::{io, path::Path, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use tokio::runtime::Handle;

use super::crash::CrashMonitor;
use crate::{
    process::Process,
    task::{DedicatedWork, Task, Tasks},
};

/// How often the blocking threads are tested, and how long the test may wait for one.
const THREAD_PROBE_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) struct RealTasks(Handle);

impl RealTasks {
    pub(crate) fn current() -> Self {
        Self(Handle::current())
    }
}

#[deny(clippy::missing_trait_methods, reason = "the defaults suit only test doubles")]
impl Tasks for RealTasks {
    fn spawn(&self, name: &'static str, future: BoxFuture<'static, ()>) -> Task {
        tracing::trace!(name, "spawning a task");
        let abort = self.0.spawn(future).abort_handle();
        Task::new(Box::new(move || abort.abort()))
    }

    fn blocking(&self, work: Box<dyn FnOnce() + Send>) {
        self.0.spawn_blocking(work);
    }

    fn wait_for_thread_shortage(&self) -> BoxFuture<'static, io::Error> {
        let runtime = self.0.clone();
        Box::pin(async move {
            loop {
                tokio::time::sleep(THREAD_PROBE_INTERVAL).await;
                // The runtime silently queues work if it cannot start a thread.
                let probe = runtime.spawn_blocking(|| ());
                if tokio::time::timeout(THREAD_PROBE_INTERVAL, probe).await.is_err()
                    && let Err(error) = std::thread::Builder::new().spawn(|| ())
                {
                    return error;
                }
            }
        })
    }

    fn run_user_code(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, &'static str> {
        let monitor = CrashMonitor::new();
        // Not a runtime thread: shutdown would wait forever for a crashed one.
        self.thread("user code", Box::new(monitor.wrap(work)));
        Box::pin(monitor.crashed())
    }

    fn spawn_dedicated(&self, name: &'static str, work: DedicatedWork) {
        let shared = self.0.clone();
        let spawned = std::thread::Builder::new().name(name.to_owned()).spawn(move || {
            match tokio::runtime::Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => {
                    let tasks = Arc::new(Self(runtime.handle().clone()));
                    // Call `work` inside the runtime, so that resources it creates at once find the
                    // scheduler.
                    runtime.block_on(async move { work(Some(tasks)).await });
                    // Do not wait for blocking work such as name lookups.
                    runtime.shutdown_background();
                }
                Err(error) => {
                    tracing::warn!(name, %error, "cannot start a scheduler; using the shared one");
                    shared.spawn(async move { work(None).await });
                }
            }
        });
        if let Err(error) = spawned {
            panic!("cannot start thread {name}: {error}");
        }
    }

    fn thread(&self, name: &'static str, work: Box<dyn FnOnce() + Send>) {
        let handle = self.0.clone();
        let spawned = std::thread::Builder::new().name(name.to_owned()).spawn(move || {
            let _guard = handle.enter();
            work();
        });
        if let Err(error) = spawned {
            panic!("cannot start thread {name}: {error}");
        }
    }

    fn spawn_process(&self, spawn: &crate::Spawn) -> io::Result<Process> {
        let _guard = self.0.enter();
        super::process::spawn(spawn)
    }

    fn resident_bytes(&self, id: u32) -> io::Result<u64> {
        super::resident::tree_bytes(id)
    }

    fn kill_orphans(&self, dir: &Path, variable: &str) -> io::Result<()> {
        super::process::kill_orphans(dir, variable)
    }
}
