//! The optional settings of a worker: its security, and how programs reach the volume.

use std::{path::PathBuf, sync::Arc};

use world::{Spawn, UserIds};

use crate::data::files::User;

/// As whom the programs of a job run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskUser {
    /// The user and the primary group.
    pub ids: UserIds,
    /// The supplementary groups.
    pub groups: Vec<u32>,
    /// The value of `USER`. The user database need not know it.
    pub name: String,
}

impl TaskUser {
    pub(crate) fn apply_to(&self, spawn: &mut Spawn) {
        spawn.user = Some(self.ids);
        spawn.groups.clone_from(&self.groups);
        for variable in ["USER", "LOGNAME"] {
            spawn.environment.entry(variable.into()).or_insert_with(|| self.name.clone().into());
        }
    }
}

/// Gives the task user for a submitter, or the reason that there is none. May block.
type TaskUserChooser = dyn Fn(&User) -> Result<TaskUser, String> + Send + Sync;

/// Lists the mount points of the worker's volume on the worker's machine. May block.
type MountLister = dyn Fn() -> Vec<PathBuf> + Send + Sync;

/// Settings for [`crate::Worker::open`]. The default suits a cluster without authentication.
#[derive(Clone, Default)]
pub struct WorkerOptions {
    pub(crate) is_secured: bool,
    /// The worker runs in the process of the job's submitter, so it cannot be restarted.
    pub(crate) is_in_process: bool,
    pub(crate) task_user: Option<Arc<TaskUserChooser>>,
    pub(crate) task_dir: Option<PathBuf>,
    pub(crate) mounts: Option<Arc<MountLister>>,
    volume: Option<String>,
}

impl WorkerOptions {
    /// Says that the worker's file system is the volume `name`, and not the main one. The worker
    /// refuses the jobs of other volumes, and callers that may not change this one.
    #[must_use]
    pub fn with_volume(self, name: &str) -> Self {
        Self { volume: Some(name.to_owned()), ..self }
    }

    pub(crate) fn volume(&self) -> &str {
        self.volume.as_deref().unwrap_or(wire::rights::MAIN_VOLUME)
    }

    /// Distrusts what the submitter of a job can influence. The worker resolves each input path
    /// itself, binds each job to one user, and resumes only journals that match the submission.
    #[must_use]
    pub fn secured(self) -> Self {
        Self { is_secured: true, ..self }
    }

    /// Runs streaming programs as the user that `choose` gives, in directories below `dir`. That
    /// directory must belong to the worker, and all users need search permission on it and above.
    #[must_use]
    pub fn with_task_users(
        self,
        choose: impl Fn(&User) -> Result<TaskUser, String> + Send + Sync + 'static,
        dir: PathBuf,
    ) -> Self {
        Self { task_user: Some(Arc::new(choose)), task_dir: Some(dir), ..self }
    }

    /// Sets the function that lists the local mount points of the volume. The paths in a program's
    /// environment start with one of them.
    #[must_use]
    pub fn with_mounts(self, list: impl Fn() -> Vec<PathBuf> + Send + Sync + 'static) -> Self {
        Self { mounts: Some(Arc::new(list)), ..self }
    }
}
