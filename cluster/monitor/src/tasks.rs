//! The background tasks and the limitations of a process, as it reports them. Fields may only be added.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{BuildHasher as _, RandomState},
    sync::LazyLock,
};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use world::{World, background};

/// The tasks of one process.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Tasks {
    /// A random number. Roles that share a process report the same tasks.
    pub process: u64,
    /// For each name, the task that has been failing longest, or else the last to fail.
    pub by_name: BTreeMap<String, TaskState>,
    /// What the process lacks on its machine.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub limitations: BTreeSet<Limitation>,
}

/// Something that a process lacks on its machine, such as a fast path.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Limitation {
    /// What is lacking, and why.
    pub detail: String,
    /// `None` if that is normal, as on an older kernel.
    pub remedy: Option<String>,
}

static LIMITATIONS: Mutex<BTreeSet<Limitation>> = Mutex::new(BTreeSet::new());

impl Limitation {
    /// Adds this to the process's [`Tasks`], and logs it if it has a remedy.
    pub fn report(self) {
        if LIMITATIONS.lock().insert(self.clone())
            && let Some(remedy) = &self.remedy
        {
            tracing::warn!("{}: {remedy}", self.detail);
        }
    }
}

/// The state of a task.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TaskState {
    /// For how long its attempts have been failing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failing_seconds: Option<u64>,
    /// The seconds since the last failure, and its cause.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_error: Option<(u64, String)>,
}

impl Tasks {
    /// The key in a server's report and in a session's stats.
    pub const KEY: &str = "tasks";

    /// The tasks of this process.
    #[must_use]
    pub fn current() -> Self {
        static PROCESS: LazyLock<u64> = LazyLock::new(|| RandomState::new().hash_one(0));
        let now = World::real().clock.now();
        let mut tasks = background::list();
        tasks.sort_by_key(|it| (it.failing_since.map(|at| now.since(at)), it.last_error.clone()));
        let state = |task: background::Status| {
            let failing_seconds = task.failing_since.map(|at| now.since(at).as_secs());
            let last_error = task.last_error.map(|(at, cause)| (now.since(at).as_secs(), cause));
            (task.name.to_owned(), TaskState { failing_seconds, last_error })
        };
        let mut by_name = BTreeMap::new();
        by_name.extend(tasks.into_iter().map(state));
        Self { process: *PROCESS, by_name, limitations: LIMITATIONS.lock().clone() }
    }

    /// The tasks in a report or in stats.
    #[must_use]
    pub fn find_in(json: &serde_json::Value) -> Option<Self> {
        Self::deserialize(json.get(Self::KEY)?).ok()
    }
}
