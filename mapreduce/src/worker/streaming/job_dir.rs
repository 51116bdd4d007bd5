//! The local directory of a streaming job: its layout, and who may access which part.
//!
//! With a task user, the worker owns the job's directory and its direct children, and tasks may
//! only pass through them. The worker never creates a file in a directory that it has given to the
//! task user, because a task could redirect the write with a symbolic link.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use world::{Disk, UserIds};

use crate::worker::task::TaskContext;

/// The mode of a directory that the task user may pass through, but neither list nor change.
const SEARCH_ONLY: u32 = 0o711;

/// See the module documentation. Methods that return a result block.
#[derive(Clone)]
pub(super) struct JobDir {
    pub(super) disk: Arc<dyn Disk>,
    /// The user of the programs, if not the worker's own.
    pub(super) task_user: Option<UserIds>,
    root: PathBuf,
}

impl JobDir {
    pub(super) fn of(ctx: &TaskContext) -> Self {
        let root = ctx.store.job_dir(ctx.job_id);
        let task_user = ctx.task_user.as_ref().map(|user| user.ids);
        Self { disk: ctx.world.disk.clone(), task_user, root }
    }

    /// The shipped files and unpacked archives.
    pub(super) fn files(&self) -> PathBuf {
        self.root.join("files")
    }

    /// The shipped archives.
    pub(super) fn archives(&self) -> PathBuf {
        self.root.join("archives")
    }

    /// Scratch space that the job's tasks on this worker share.
    pub(super) fn shared(&self) -> PathBuf {
        self.root.join("shared")
    }

    /// The working directory of an attempt.
    pub(super) fn work(&self, label: &str) -> PathBuf {
        self.root.join("work").join(label)
    }

    /// The directory for the side files of an attempt.
    pub(super) fn side_files(&self, label: &str) -> PathBuf {
        self.work(&format!("{label}.output"))
    }

    /// The `TMPDIR` of an attempt.
    pub(super) fn temporary(&self, label: &str) -> PathBuf {
        self.work(&format!("{label}.tmp"))
    }

    /// The directory for the arguments of an attempt's debug script.
    pub(super) fn debug(&self, label: &str) -> PathBuf {
        self.work(&format!("{label}.debug"))
    }

    /// The standard error log of an attempt.
    pub(super) fn log(&self, label: &str) -> PathBuf {
        self.root.join("logs").join(label)
    }

    /// Creates the directories that all attempts need, and discards what a failed try has left.
    pub(super) fn create(&self) -> io::Result<()> {
        for dir in [self.files(), self.archives(), self.shared()] {
            self.remove(&dir)?;
        }
        for dir in [self.root.clone(), self.files(), self.archives(), self.root.join("work")] {
            self.disk.create_dir_all(&dir)?;
            if self.task_user.is_some() {
                self.disk.set_permissions(&dir, SEARCH_ONLY)?;
            }
        }
        self.disk.create_dir_all(&self.root.join("logs"))?;
        self.create_for_tasks(&self.shared(), || Ok(()))
    }

    /// Creates the directory `dir` anew, calls `fill`, and gives the result to the task user.
    pub(super) fn create_for_tasks(
        &self,
        dir: &Path,
        fill: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        self.remove(dir)?;
        self.disk.create_dir_all(dir)?;
        fill()?;
        self.give_to_tasks(dir)
    }

    pub(super) fn give_to_tasks(&self, path: &Path) -> io::Result<()> {
        self.task_user.map_or(Ok(()), |user| self.disk.change_owner(path, user))
    }

    /// Removes a directory tree, if it exists.
    pub(super) fn remove(&self, dir: &Path) -> io::Result<()> {
        match self.disk.remove_all(dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }
}
