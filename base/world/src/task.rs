//! Spawning of tasks, threads and child processes.

use std::{io, path::Path};

use futures_util::future::BoxFuture;

use crate::process::{Process, Spawn};

/// A handle to a running task. Dropping the handle detaches the task; [`Task::abort`] cancels it.
pub struct Task {
    abort: Box<dyn Fn() + Send + Sync>,
}

impl Task {
    /// Creates a handle whose [`Task::abort`] calls `abort`.
    #[must_use]
    pub fn new(abort: Box<dyn Fn() + Send + Sync>) -> Self {
        Self { abort }
    }

    /// Cancels the task at its next await point. Does nothing if the task has already ended.
    pub fn abort(&self) {
        (self.abort)();
    }
}

/// The work that [`Tasks::spawn_dedicated`] runs.
pub type DedicatedWork =
    Box<dyn FnOnce(Option<std::sync::Arc<dyn Tasks>>) -> BoxFuture<'static, ()> + Send>;

/// Runs tasks, threads and processes. [`crate::World`] has typed wrappers for most methods.
pub trait Tasks: Send + Sync {
    /// Starts a task.
    fn spawn(&self, name: &'static str, future: BoxFuture<'static, ()>) -> Task;
    /// Runs work that may block on disk I/O.
    fn blocking(&self, work: Box<dyn FnOnce() + Send>);
    /// Completes when work for [`Tasks::blocking`] is waiting for a thread that cannot be started,
    /// as at a limit on memory or on the number of threads. Such work may wait forever.
    fn wait_for_thread_shortage(&self) -> BoxFuture<'static, io::Error> {
        Box::pin(std::future::pending())
    }
    /// Runs blocking user code, which may crash with a segmentation fault, an abort or a stack
    /// overflow.
    ///
    /// The future completes, with the signal's name, only on a crash. The crashed thread is then
    /// parked forever, and the process should exit soon because its memory may be corrupt. If the
    /// future is dropped, the work continues at the lowest priority.
    fn run_user_code(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, &'static str> {
        self.blocking(work);
        Box::pin(std::future::pending())
    }
    /// Runs the future from `work` on a dedicated thread and scheduler, so that busy tasks
    /// elsewhere cannot delay it. `work` gets that scheduler's `Tasks`. In a simulation, or if no
    /// file descriptor is left, the future runs as an ordinary task and `work` gets `None`.
    fn spawn_dedicated(&self, name: &'static str, work: DedicatedWork) {
        // Dropping the handle does not abort the task.
        let _ = self.spawn(name, work(None));
    }
    /// Starts a thread for long-running blocking work, such as a log writer.
    fn thread(&self, name: &'static str, work: Box<dyn FnOnce() + Send>);
    /// Starts a child process.
    ///
    /// # Errors
    /// `NotFound` if the program does not exist, `Unsupported` in a simulation, `PermissionDenied` if
    /// this process may not change its user, or any other I/O error.
    fn spawn_process(&self, spawn: &Spawn) -> io::Result<Process> {
        let _ = spawn;
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Sums the resident set sizes of the process group of the child with this [`Process::id`], and
    /// of all descendants of that group. A shared page counts once for each process. Blocks.
    ///
    /// # Errors
    /// If the process list cannot be read, or `Unsupported` in a simulation.
    fn resident_bytes(&self, id: u32) -> io::Result<u64> {
        let _ = id;
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Kills the children that a dead daemon left behind: the process groups of all processes that
    /// run below `dir` and have `variable` in their environment.
    ///
    /// # Errors
    /// If the process list cannot be read.
    fn kill_orphans(&self, _dir: &Path, _variable: &str) -> io::Result<()> {
        Ok(())
    }
}
