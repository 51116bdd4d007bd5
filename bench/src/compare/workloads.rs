//! What is measured and what is to be reached: one row a number. How, is in `alone` (one mount) and `shared` (several).

use anyhow::Result;

use super::{Input, alone, shared};
use crate::cluster::{Cluster, Place};

/// What a number is to be measured by.
pub(super) enum Goal {
    /// At least so many times as fast as bindfs over the local disk.
    Bindfs(f64),
    /// At least this part of the local disk's speed.
    Local(f64),
    /// This itself, or better.
    Value(f64),
}

/// A number.
pub(super) struct Row {
    pub(super) name: &'static str,
    /// Less of it is better.
    pub(super) less: bool,
    pub(super) goal: Goal,
}

impl Row {
    /// How many times as fast `ours` is as `theirs`.
    pub(super) fn speed(&self, ours: f64, theirs: f64) -> f64 {
        if self.less { theirs / ours } else { ours / theirs }
    }
}

/// How a workload is run. It tells a number for each of its rows.
pub(super) enum Run {
    /// On each file system by itself.
    Everywhere(fn(&Input, &Place<'_>) -> Result<Vec<f64>>),
    /// On several mounts of the cluster, in directories of this name.
    Mounts(fn(&Input, &Cluster, &str) -> Result<Vec<f64>>),
}

/// A workload.
pub(super) struct Test {
    pub(super) name: &'static str,
    pub(super) rows: &'static [Row],
    pub(super) run: Run,
}

const fn more(name: &'static str, goal: Goal) -> Row {
    Row { name, less: false, goal }
}

const fn less(name: &'static str, goal: Goal) -> Row {
    Row { name, less: true, goal }
}

/// All of them.
pub(super) const TESTS: &[Test] = &[
    Test {
        name: "create",
        rows: &[more("create and write 4 KiB, files/s", Goal::Bindfs(1.5))],
        run: Run::Everywhere(alone::create),
    },
    Test {
        name: "synced",
        rows: &[more("create, fsync file and directory, files/s", Goal::Bindfs(0.6))],
        run: Run::Everywhere(alone::create_synced),
    },
    Test {
        name: "tree",
        rows: &[
            less("unpack the tree, s", Goal::Bindfs(4.0)),
            less("git init, add, commit, s", Goal::Bindfs(1.5)),
            less("git status, warm, s", Goal::Bindfs(1.0)),
            less("grep -r, warm, s", Goal::Bindfs(1.0)),
            less("git status, cold and not written back, s", Goal::Bindfs(1.0)),
            less("git status, cold, s", Goal::Bindfs(1.0)),
            less("grep -r, cold, s", Goal::Bindfs(1.0)),
            less("rm -rf, s", Goal::Bindfs(1.0)),
        ],
        run: Run::Everywhere(alone::tree),
    },
    Test {
        name: "names",
        rows: &[
            more("rename, 1/s", Goal::Bindfs(1.0)),
            more("unlink, 1/s", Goal::Bindfs(1.0)),
            more("mkdir, 1/s", Goal::Bindfs(1.0)),
        ],
        run: Run::Everywhere(alone::names),
    },
    Test {
        name: "append",
        rows: &[less("append 4 KiB and fsync, median, us", Goal::Local(1.0 / 3.5))],
        run: Run::Everywhere(alone::append),
    },
    Test {
        name: "stream",
        rows: &[
            more("write in order, fsync, MB/s", Goal::Local(0.2)),
            more("read in order, cold, MB/s", Goal::Local(0.5)),
            more("read in order, warm, MB/s", Goal::Bindfs(1.0)),
        ],
        run: Run::Everywhere(alone::stream),
    },
    Test {
        name: "sqlite",
        rows: &[more("commits of sqlite, 1/s", Goal::Local(0.25))],
        run: Run::Everywhere(alone::sqlite),
    },
    Test {
        name: "messages",
        rows: &[
            less("lock messages of one unpacking", Goal::Value(0.0)),
            less("disk requests of one unpacking", Goal::Value(500.0)),
        ],
        run: Run::Mounts(shared::messages),
    },
    Test {
        name: "stat",
        rows: &[
            more("stat of another mount's files, 1/s", Goal::Value(40_000.0)),
            more("ls -l of another mount's files, 1/s", Goal::Value(40_000.0)),
        ],
        run: Run::Mounts(shared::stat),
    },
    Test {
        name: "visible",
        rows: &[
            less("new file seen on another mount, median, ms", Goal::Value(1.0)),
            less("overwritten, likewise", Goal::Value(1.0)),
            less("replaced, likewise", Goal::Value(1.0)),
            less("the slowest of 99 % of them, ms", Goal::Value(5.0)),
            less("stale reads among them", Goal::Value(0.0)),
        ],
        run: Run::Mounts(shared::visible),
    },
    Test {
        name: "appends",
        rows: &[more("appends by two mounts in turn, 1/s", Goal::Value(1_000.0))],
        run: Run::Mounts(shared::appends),
    },
    Test {
        name: "tail",
        rows: &[
            less("a line read while another mount writes, median, ms", Goal::Value(5.0)),
            less("garbled lines among them", Goal::Value(0.0)),
        ],
        run: Run::Mounts(shared::tail),
    },
    Test {
        name: "counter",
        rows: &[
            more("counter under flock from two mounts, 1/s", Goal::Value(2_000.0)),
            less("lost counts", Goal::Value(0.0)),
        ],
        run: Run::Mounts(shared::counter),
    },
    Test {
        name: "scale",
        rows: &[
            less("processor time of a create: two mounts / one", Goal::Value(1.1)),
            less("four mounts / one", Goal::Value(1.1)),
        ],
        run: Run::Mounts(shared::scale),
    },
    Test {
        name: "idle",
        rows: &[
            less("idle mount, % of a processor", Goal::Value(0.5)),
            less("idle mount, MiB", Goal::Value(40.0)),
        ],
        run: Run::Mounts(shared::idle),
    },
];
