//! The table of workloads, with their result rows and goals.

use anyhow::Result;

pub(super) use super::goal::Row;
use super::{
    Input,
    goal::{
        Goal::{self, ThirdOfLocal, Times, TimesMedian, Value},
        Kind,
        System::{self, Baseline, Bindfs, Local, MooseFs, Plumeria},
    },
    large_file, multi_mount, shared_files, single_mount,
};
use crate::cluster::{Cluster, TestDir};

/// How a workload runs. The function returns one value per row.
pub(super) enum Run {
    /// In one directory, on any file system.
    Everywhere(fn(&Input, &TestDir<'_>) -> Result<Vec<f64>>),
    /// On several mounts of a distributed file system, in a directory with the given name.
    Mounts(fn(&Input, &Cluster, &str) -> Result<Vec<f64>>),
}

/// A workload.
pub(super) struct Workload {
    pub(super) name: &'static str,
    pub(super) rows: &'static [Row],
    pub(super) run: Run,
}

impl Workload {
    pub(super) fn runs_on(&self, system: System) -> bool {
        match system {
            Plumeria | Baseline => true,
            MooseFs => !PLUMERIA_ONLY.contains(&self.name),
            Bindfs | Local => matches!(self.run, Run::Everywhere(_)),
        }
    }
}

/// The workloads that measure Plumeria's own overhead, or that `listing` covers for MooseFS.
const PLUMERIA_ONLY: [&str; 4] = ["messages", "stat", "scale", "idle"];
/// The workloads that also run with a delay between the hosts.
pub(super) const METADATA: [&str; 8] =
    ["create", "unpack", "names", "handoff", "appends", "creates", "listing", "reopen"];
/// The workloads whose files take so much space that each run gets its own servers.
pub(super) const LARGE_FILES: [&str; 2] = ["stream", "random"];

const fn rate(name: &'static str, required: &'static [Goal], target: &'static [Goal]) -> Row {
    Row { name, kind: Kind::Rate, required, target }
}

const fn cost(name: &'static str, required: &'static [Goal], target: &'static [Goal]) -> Row {
    Row { name, kind: Kind::Cost, required, target }
}

const fn errors(name: &'static str) -> Row {
    Row { name, kind: Kind::Errors, required: &[Value(0.0)], target: &[] }
}

const AS_BINDFS: &[Goal] = &[Times(1.0, Bindfs)];
pub(super) const AS_MOOSEFS: &[Goal] = &[Times(1.0, MooseFs)];
const UNPACK_ROW: Row = cost("unpack the tree, s", AS_BINDFS, &[Times(2.2, Bindfs)]);

/// The first row of `tree` alone, which is short enough for many rounds.
pub(super) const UNPACK: Workload =
    Workload { name: "unpack", rows: &[UNPACK_ROW], run: Run::Everywhere(single_mount::unpack) };

/// [`WORKLOADS`] with [`UNPACK`] before `tree`.
pub(super) fn all() -> impl Iterator<Item = &'static Workload> {
    let tree = WORKLOADS.iter().take_while(|workload| workload.name != "tree").count();
    WORKLOADS[..tree].iter().chain([&UNPACK]).chain(&WORKLOADS[tree..])
}

/// The workloads in the order in which they run. A row lists its required goals, then its targets.
pub(super) const WORKLOADS: &[Workload] = &[
    Workload {
        name: "create",
        rows: &[rate("create and write 4 KiB, files/s", AS_BINDFS, &[Times(1.8, Bindfs)])],
        run: Run::Everywhere(single_mount::create),
    },
    Workload {
        name: "synced",
        rows: &[rate("create, fsync file and directory, files/s", &[], &[Times(0.6, Bindfs)])],
        run: Run::Everywhere(single_mount::create_synced),
    },
    Workload {
        name: "tree",
        rows: &[
            UNPACK_ROW,
            cost("git init, add, commit, s", &[], &[Times(1.5, Bindfs)]),
            cost("git status, warm, s", &[], AS_BINDFS),
            cost("grep -r, warm, s", &[], AS_BINDFS),
            cost("git status, cold, before write-back, s", &[], AS_BINDFS),
            cost("git status, cold, s", &[], AS_BINDFS),
            cost("grep -r, cold, s", &[], AS_BINDFS),
            cost("rm -rf, s", &[], AS_BINDFS),
        ],
        run: Run::Everywhere(single_mount::tree),
    },
    Workload {
        name: "names",
        rows: &[
            rate("rename, 1/s", &[], AS_BINDFS),
            rate("unlink, 1/s", &[], AS_BINDFS),
            rate("mkdir, 1/s", &[], AS_BINDFS),
        ],
        run: Run::Everywhere(single_mount::names),
    },
    Workload {
        name: "append",
        rows: &[
            cost("append 4 KiB and fsync, median, us", &[], &[]),
            cost("append 4 KiB and fsync, p99, us", &[TimesMedian(3.0)], &[TimesMedian(2.0)]),
        ],
        run: Run::Everywhere(single_mount::append),
    },
    Workload {
        name: "stream",
        rows: &[
            rate(
                "sequential write and fsync, MB/s",
                &[ThirdOfLocal(0.7), Times(1.5, MooseFs)],
                &[ThirdOfLocal(0.95)],
            ),
            rate("sequential read, cold, MB/s", &[Times(0.55, Bindfs)], AS_BINDFS),
            rate("sequential read, warm, MB/s", &[], AS_BINDFS),
        ],
        run: Run::Everywhere(large_file::stream),
    },
    Workload {
        name: "random",
        rows: &[rate(
            "random 4 KiB reads, cold, 1/s",
            &[Times(1.5, MooseFs)],
            &[Times(3.0, MooseFs)],
        )],
        run: Run::Everywhere(large_file::random),
    },
    Workload {
        name: "sqlite",
        rows: &[rate("SQLite commits, 1/s", &[], &[Times(0.25, Local)])],
        run: Run::Everywhere(single_mount::sqlite),
    },
    Workload {
        name: "handoff",
        rows: &[
            cost(
                "write a file on A and read it on B, median, ms",
                AS_MOOSEFS,
                &[Times(3.0, MooseFs)],
            ),
            cost("the read on B alone, median, ms", &[Times(3.0, Baseline)], AS_MOOSEFS),
            cost("the read on B alone, p99, ms", &[Times(3.0, Baseline)], AS_MOOSEFS),
            errors("stale reads of new files"),
        ],
        run: Run::Mounts(shared_files::handoff),
    },
    Workload {
        name: "appends",
        rows: &[
            rate(
                "alternating appends from two mounts, 1/s",
                &[Times(1.5, MooseFs)],
                &[Times(5.0, MooseFs)],
            ),
            errors("torn records in alternating appends"),
            errors("lost records in alternating appends"),
            errors("repeated or reordered records in alternating appends"),
        ],
        run: Run::Mounts(shared_files::appends),
    },
    Workload {
        name: "creates",
        rows: &[
            rate(
                "two mounts create in one directory, files/s",
                &[Times(3.0, MooseFs)],
                &[Times(10.0, MooseFs)],
            ),
            rate("two mounts create in strict turns, files/s", &[], AS_MOOSEFS),
            errors("lost files in a shared directory"),
        ],
        run: Run::Mounts(shared_files::creates),
    },
    Workload {
        name: "listing",
        rows: &[
            rate("ls -l of files another mount just made, 1/s", AS_MOOSEFS, &[Times(4.0, MooseFs)]),
            errors("stale or missing entries in ls -l"),
        ],
        run: Run::Mounts(shared_files::listing),
    },
    Workload {
        name: "reopen",
        rows: &[
            cost("open for writing on alternating mounts, median, ms", &[], AS_MOOSEFS),
            cost("open, append and close on alternating mounts, median, ms", &[], AS_MOOSEFS),
            errors("wrong records after alternating opens"),
        ],
        run: Run::Mounts(shared_files::reopen),
    },
    Workload {
        name: "messages",
        rows: &[
            cost("lock messages per unpack", &[], &[Value(0.0)]),
            cost("disk requests per unpack", &[], &[Value(500.0)]),
        ],
        run: Run::Mounts(multi_mount::messages),
    },
    Workload {
        name: "stat",
        rows: &[
            rate("stat of another mount's files, 1/s", &[], &[Value(40_000.0)]),
            // The pass that stats the files has caused their write-back.
            rate("ls -l of another mount's files, 1/s", &[], &[Value(40_000.0)]),
        ],
        run: Run::Mounts(multi_mount::stat),
    },
    Workload {
        name: "visible",
        rows: &[
            cost("create visible on another mount, median, ms", &[], &[Value(1.0)]),
            cost("overwrite visible on another mount, median, ms", &[], &[Value(1.0)]),
            cost("rename visible on another mount, median, ms", &[], &[Value(1.0)]),
            cost("change visible on another mount, p99, ms", &[], &[Value(5.0)]),
            errors("stale reads"),
        ],
        run: Run::Mounts(multi_mount::visible),
    },
    Workload {
        name: "tail",
        rows: &[
            cost("tail latency across mounts, median, ms", &[], &[Value(5.0)]),
            errors("corrupt lines"),
        ],
        run: Run::Mounts(multi_mount::tail),
    },
    Workload {
        name: "counter",
        rows: &[
            rate("counter under flock from two mounts, 1/s", &[], &[Value(2_000.0)]),
            errors("lost updates"),
        ],
        run: Run::Mounts(multi_mount::counter),
    },
    Workload {
        name: "scale",
        rows: &[
            cost("CPU time per create, 2 mounts / 1 mount", &[], &[Value(1.1)]),
            cost("CPU time per create, 4 mounts / 1 mount", &[], &[Value(1.1)]),
        ],
        run: Run::Mounts(multi_mount::scale),
    },
    Workload {
        name: "idle",
        rows: &[
            cost("idle mount, % of a core", &[], &[Value(0.5)]),
            cost("idle mount, MiB", &[], &[Value(40.0)]),
        ],
        run: Run::Mounts(multi_mount::idle),
    },
];
