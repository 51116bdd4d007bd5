//! The table of workloads, with their result rows and goals. `single_mount` and `multi_mount`
//! implement them.

use anyhow::Result;

use super::{Input, multi_mount, single_mount};
use crate::cluster::{Cluster, TestDir};

/// The target for a result.
pub(super) enum Goal {
    /// At least this many times the speed of bindfs over the local disk.
    Bindfs(f64),
    /// At least this fraction of the local disk's speed.
    Local(f64),
    /// This absolute value or better.
    Value(f64),
}

/// One result of a workload.
pub(super) struct Row {
    pub(super) name: &'static str,
    pub(super) lower_is_better: bool,
    pub(super) goal: Goal,
}

impl Row {
    /// The speed of `plumeria` relative to `baseline`.
    pub(super) fn speed(&self, plumeria: f64, baseline: f64) -> f64 {
        if self.lower_is_better { baseline / plumeria } else { plumeria / baseline }
    }
}

/// How a workload runs. The function returns one value per row.
pub(super) enum Run {
    /// On each file system in turn.
    Everywhere(fn(&Input, &TestDir<'_>) -> Result<Vec<f64>>),
    /// On several Plumeria mounts, in a directory with the given name.
    Mounts(fn(&Input, &Cluster, &str) -> Result<Vec<f64>>),
}

/// A workload.
pub(super) struct Workload {
    pub(super) name: &'static str,
    pub(super) rows: &'static [Row],
    pub(super) run: Run,
}

const fn higher_is_better(name: &'static str, goal: Goal) -> Row {
    Row { name, lower_is_better: false, goal }
}

const fn lower_is_better(name: &'static str, goal: Goal) -> Row {
    Row { name, lower_is_better: true, goal }
}

/// The first row of `tree` alone, which is short enough for many rounds.
pub(super) const UNPACK: Workload = Workload {
    name: "unpack",
    rows: &[lower_is_better("unpack the tree, s", Goal::Bindfs(4.0))],
    run: Run::Everywhere(single_mount::unpack),
};

/// All workloads, in the order in which they run.
pub(super) const WORKLOADS: &[Workload] = &[
    Workload {
        name: "create",
        rows: &[higher_is_better("create and write 4 KiB, files/s", Goal::Bindfs(1.5))],
        run: Run::Everywhere(single_mount::create),
    },
    Workload {
        name: "synced",
        rows: &[higher_is_better("create, fsync file and directory, files/s", Goal::Bindfs(0.6))],
        run: Run::Everywhere(single_mount::create_synced),
    },
    Workload {
        name: "tree",
        rows: &[
            lower_is_better("unpack the tree, s", Goal::Bindfs(4.0)),
            lower_is_better("git init, add, commit, s", Goal::Bindfs(1.5)),
            lower_is_better("git status, warm, s", Goal::Bindfs(1.0)),
            lower_is_better("grep -r, warm, s", Goal::Bindfs(1.0)),
            lower_is_better("git status, cold, before write-back, s", Goal::Bindfs(1.0)),
            lower_is_better("git status, cold, s", Goal::Bindfs(1.0)),
            lower_is_better("grep -r, cold, s", Goal::Bindfs(1.0)),
            lower_is_better("rm -rf, s", Goal::Bindfs(1.0)),
        ],
        run: Run::Everywhere(single_mount::tree),
    },
    Workload {
        name: "names",
        rows: &[
            higher_is_better("rename, 1/s", Goal::Bindfs(1.0)),
            higher_is_better("unlink, 1/s", Goal::Bindfs(1.0)),
            higher_is_better("mkdir, 1/s", Goal::Bindfs(1.0)),
        ],
        run: Run::Everywhere(single_mount::names),
    },
    Workload {
        name: "append",
        rows: &[lower_is_better("append 4 KiB and fsync, median, us", Goal::Local(1.0 / 3.5))],
        run: Run::Everywhere(single_mount::append),
    },
    Workload {
        name: "stream",
        rows: &[
            higher_is_better("sequential write and fsync, MB/s", Goal::Local(0.2)),
            higher_is_better("sequential read, cold, MB/s", Goal::Local(0.5)),
            higher_is_better("sequential read, warm, MB/s", Goal::Bindfs(1.0)),
        ],
        run: Run::Everywhere(single_mount::stream),
    },
    Workload {
        name: "sqlite",
        rows: &[higher_is_better("SQLite commits, 1/s", Goal::Local(0.25))],
        run: Run::Everywhere(single_mount::sqlite),
    },
    Workload {
        name: "messages",
        rows: &[
            lower_is_better("lock messages per unpack", Goal::Value(0.0)),
            lower_is_better("disk requests per unpack", Goal::Value(500.0)),
        ],
        run: Run::Mounts(multi_mount::messages),
    },
    Workload {
        name: "stat",
        rows: &[
            higher_is_better("stat of another mount's files, 1/s", Goal::Value(40_000.0)),
            higher_is_better("ls -l of another mount's files, 1/s", Goal::Value(40_000.0)),
        ],
        run: Run::Mounts(multi_mount::stat),
    },
    Workload {
        name: "visible",
        rows: &[
            lower_is_better("create visible on another mount, median, ms", Goal::Value(1.0)),
            lower_is_better("overwrite visible on another mount, median, ms", Goal::Value(1.0)),
            lower_is_better("rename visible on another mount, median, ms", Goal::Value(1.0)),
            lower_is_better("change visible on another mount, p99, ms", Goal::Value(5.0)),
            lower_is_better("stale reads", Goal::Value(0.0)),
        ],
        run: Run::Mounts(multi_mount::visible),
    },
    Workload {
        name: "appends",
        rows: &[higher_is_better("alternating appends from two mounts, 1/s", Goal::Value(1_000.0))],
        run: Run::Mounts(multi_mount::appends),
    },
    Workload {
        name: "tail",
        rows: &[
            lower_is_better("tail latency across mounts, median, ms", Goal::Value(5.0)),
            lower_is_better("corrupt lines", Goal::Value(0.0)),
        ],
        run: Run::Mounts(multi_mount::tail),
    },
    Workload {
        name: "counter",
        rows: &[
            higher_is_better("counter under flock from two mounts, 1/s", Goal::Value(2_000.0)),
            lower_is_better("lost updates", Goal::Value(0.0)),
        ],
        run: Run::Mounts(multi_mount::counter),
    },
    Workload {
        name: "scale",
        rows: &[
            lower_is_better("CPU time per create, 2 mounts / 1 mount", Goal::Value(1.1)),
            lower_is_better("CPU time per create, 4 mounts / 1 mount", Goal::Value(1.1)),
        ],
        run: Run::Mounts(multi_mount::scale),
    },
    Workload {
        name: "idle",
        rows: &[
            lower_is_better("idle mount, % of a core", Goal::Value(0.5)),
            lower_is_better("idle mount, MiB", Goal::Value(40.0)),
        ],
        run: Run::Mounts(multi_mount::idle),
    },
];
