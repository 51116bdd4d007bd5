//! Tasks and threads: who runs the work of a daemon. What the work is, is not known here.

use std::{io, path::Path};

use futures_util::future::BoxFuture;

use crate::process::{Command, Process};

#[doc(hidden)]
pub use crate::compat::task_aliases::*;

/// A running task. It goes on when this handle is dropped; [`Task::abort`] ends it.
pub struct Task {
    abort: Box<dyn Fn() + Send + Sync>,
}

impl Task {
    /// A handle whose [`Task::abort`] calls `abort`.
    #[must_use]
    pub fn new(abort: Box<dyn Fn() + Send + Sync>) -> Self {
        Self { abort }
    }

    /// Ends the task at its next await point. Ending it twice, or after it is done, does nothing.
    pub fn abort(&self) {
        (self.abort)();
    }
}

/// What [`Tasks::spawn_dedicated`] runs.
pub type DedicatedWork =
    Box<dyn FnOnce(Option<std::sync::Arc<dyn Tasks>>) -> BoxFuture<'static, ()> + Send>;

/// Who runs the work. [`crate::World::spawn`] and [`crate::World::blocking`] are the convenient form.
pub trait Tasks: Send + Sync {
    /// Starts a task.
    fn spawn(&self, name: &'static str, future: BoxFuture<'static, ()>) -> Task;
    /// Runs work that may block for as long as a disk does.
    fn blocking(&self, work: Box<dyn FnOnce() + Send>);
    /// The same for work of others, which may do what ends a process: follow a wild pointer, abort, call itself without end.
    /// Ready, with the name of the signal, when it did so: its thread then stands still forever, and the process should end
    /// soon, because nobody knows what became of its memory. A thread that nobody waits for any more, because this future was
    /// dropped, goes on until its work returns, but only in time that nobody else wants.
    #[expect(deprecated, reason = "an implementation may override the old name")]
    fn run_user_code(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, &'static str> {
        self.foreign(work)
    }
    /// Starts a thread with a scheduler of its own and runs there the future that `work` makes,
    /// given the tasks of that scheduler: busy tasks elsewhere cannot delay it. Where there is no
    /// such thing (a simulated world) it runs among the others and is given `None`.
    #[expect(deprecated, reason = "an implementation may override the old name")]
    fn spawn_dedicated(&self, name: &'static str, work: DedicatedWork) {
        self.apart(name, work);
    }
    /// Starts a thread of its own for work that blocks for long (a disk committer, a notifier).
    fn thread(&self, name: &'static str, work: Box<dyn FnOnce() + Send>);
    /// Runs a program.
    ///
    /// # Errors
    /// `NotFound` if there is no such program; else as the operating system reports them. A world that
    /// has no programs says `Unsupported`.
    fn process(&self, command: &Command) -> io::Result<Process> {
        let _ = command;
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Ends the programs that another process, which is no more, has left: those that work below `dir` and have
    /// `variable` in their environment, with all of their process groups.
    ///
    /// # Errors
    /// If it cannot be seen what runs.
    #[expect(deprecated, reason = "an implementation may override the old name")]
    fn kill_orphans(&self, dir: &Path, variable: &str) -> io::Result<()> {
        self.end_left(dir, variable)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `run_user_code`")]
    fn foreign(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, &'static str> {
        self.blocking(work);
        Box::pin(std::future::pending())
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `spawn_dedicated`")]
    fn apart(&self, name: &'static str, work: DedicatedWork) {
        // Dropping the handle does not abort the task.
        let _ = self.spawn(name, work(None));
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `kill_orphans`")]
    fn end_left(&self, _dir: &Path, _variable: &str) -> io::Result<()> {
        Ok(())
    }
}
