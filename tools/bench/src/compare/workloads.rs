//! The table of workloads, with their result rows.

use anyhow::Result;

pub(super) use super::results::Row;
use super::{
    Input, arrays, data_set, databases, large_file, limits, multi_mount, pauses,
    results::{
        Kind,
        System::{self, Baseline, Bindfs, CephFs, JuiceFs, JuiceFsOnS3, Local, MooseFs, Plumeria},
    },
    shared_files, single_mount, teams,
};
use crate::cluster::{Cluster, Layout, TestDir};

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
        match (self.name, system) {
            // Earlier releases lack the option and the metric.
            ("disk-cache" | "mutex", _) => system == Plumeria,
            (_, Plumeria | Baseline) => true,
            (name, JuiceFsOnS3) => BULK_DATA.contains(&name),
            ("one-copy", _) => system == JuiceFs,
            (name, _) if PLUMERIA_ONLY.contains(&name) => false,
            (_, MooseFs | CephFs | JuiceFs) => true,
            (_, Bindfs | Local) => matches!(self.run, Run::Everywhere(_)),
        }
    }

    /// The servers that each run gets, if it needs others than the usual ones, or leaves work in the
    /// background that would slow the next run.
    pub(super) fn own_servers(&self) -> Option<Layout> {
        match self.name {
            "one-copy" => Some(Layout { copies: 1, ..Layout::USUAL }),
            "six-servers" => Some(limits::SIX_SERVERS),
            "stream" | "random" | "misses" | "mapped" | "neighbour" | "loader" | "disk-cache"
            | "many-files" | "mutex" | "pgbench" | "frozen" | "arrays" => Some(Layout::USUAL),
            _ => None,
        }
    }
}

/// The workloads that measure Plumeria's own servers or daemon, or that others cover for peers.
const PLUMERIA_ONLY: [&str; 8] =
    ["messages", "stat", "scale", "idle", "frozen", "many-files", "long-pause", "six-servers"];
/// The workloads whose cost is mostly that of moving data.
const BULK_DATA: [&str; 7] =
    ["stream", "one-copy", "random", "misses", "mapped", "neighbour", "loader"];
/// The workloads that run PostgreSQL.
pub(super) const POSTGRES: [&str; 2] = ["pgbench", "frozen"];

const fn rate(name: &'static str) -> Row {
    Row { name, kind: Kind::Rate }
}

const fn cost(name: &'static str) -> Row {
    Row { name, kind: Kind::Cost }
}

const fn errors(name: &'static str) -> Row {
    Row { name, kind: Kind::Errors }
}

const UNPACK_ROW: Row = cost("unpack the tree, s");

/// The workload with this name.
pub(super) fn find(name: &str) -> Option<&'static Workload> {
    WORKLOADS.iter().find(|workload| workload.name == name)
}

pub(super) const WORKLOADS: &[Workload] = &[
    Workload {
        name: "create",
        rows: &[rate("create and write 4 KiB, files/s")],
        run: Run::Everywhere(single_mount::create),
    },
    Workload {
        name: "synced",
        rows: &[rate("create, fsync file and directory, files/s")],
        run: Run::Everywhere(single_mount::create_synced),
    },
    // The first row of `tree` alone, which is short enough for many rounds.
    Workload { name: "unpack", rows: &[UNPACK_ROW], run: Run::Everywhere(single_mount::unpack) },
    Workload {
        name: "tree",
        rows: &[
            UNPACK_ROW,
            cost("git init, add, commit, s"),
            cost("git status, warm, s"),
            cost("grep -r, warm, s"),
            cost("git status, cold, before write-back, s"),
            cost("git status, cold, s"),
            cost("grep -r, cold, s"),
            cost("rm -rf, s"),
        ],
        run: Run::Everywhere(single_mount::tree),
    },
    Workload {
        name: "names",
        rows: &[rate("rename, 1/s"), rate("unlink, 1/s"), rate("mkdir, 1/s")],
        run: Run::Everywhere(single_mount::names),
    },
    Workload {
        name: "synced-names",
        rows: &[
            rate("rename of synced files, relative paths, 1/s"),
            rate("unlink of synced files, relative paths, 1/s"),
        ],
        run: Run::Everywhere(single_mount::synced_names),
    },
    Workload {
        name: "append",
        rows: &[
            cost("append 4 KiB and fsync, median, us"),
            cost("append 4 KiB and fsync, p99, us"),
        ],
        run: Run::Everywhere(single_mount::append),
    },
    Workload {
        name: "pause",
        rows: &[
            cost("stat of every file, at once, s"),
            cost("stat of every file, after 5 s, s"),
            cost("ls -lR, after 5 s, s"),
        ],
        run: Run::Everywhere(pauses::short),
    },
    Workload {
        name: "long-pause",
        rows: &[cost("stat of every file, after 40 s, s")],
        run: Run::Everywhere(pauses::long),
    },
    Workload {
        name: "stream",
        rows: &[
            rate("sequential write and fsync, MB/s"),
            rate("sequential read, cold, MB/s"),
            cost("CPU time of a cold sequential read, ms/MiB"),
            rate("sequential read, warm, MB/s"),
        ],
        run: Run::Everywhere(large_file::stream),
    },
    Workload {
        name: "one-copy",
        rows: &[
            rate("sequential write and fsync, one copy, MB/s"),
            rate("sequential read, cold, one copy, MB/s"),
        ],
        run: Run::Everywhere(large_file::write_and_cold_read),
    },
    Workload {
        name: "mapped",
        rows: &[rate("mapped, in shuffled parts of 8 MiB, cold, MB/s"), rate("cp and fsync, MB/s")],
        run: Run::Everywhere(large_file::mapped),
    },
    Workload {
        name: "neighbour",
        rows: &[
            cost("save 20 KB beside a large write, median, ms"),
            cost("save 20 KB beside a large write, longest, ms"),
        ],
        run: Run::Everywhere(large_file::neighbour),
    },
    Workload {
        name: "six-servers",
        rows: &[
            rate("write one file to six servers, % of their sum"),
            rate("read one file from six servers, % of their sum"),
        ],
        run: Run::Everywhere(limits::six_servers),
    },
    Workload {
        name: "mutex",
        rows: &[
            cost("state mutex held for a MiB written, us"),
            cost("state mutex held for a MiB read, cold, us"),
            cost("state mutex held for a call, creating files, us"),
            cost("state mutex held for a call, reading files, us"),
        ],
        run: Run::Mounts(limits::mutex),
    },
    Workload {
        name: "random",
        rows: &[
            rate("random 4 KiB reads, cold, 1/s"),
            rate("random 4 KiB reads, cold, the first 5%, 1/s"),
            cost("CPU time of a cold random read, us"),
        ],
        run: Run::Everywhere(large_file::random),
    },
    Workload {
        name: "misses",
        rows: &[rate("random 4 KiB reads, beyond the cache, 1/s")],
        run: Run::Everywhere(large_file::misses),
    },
    Workload {
        name: "sqlite",
        rows: &[rate("SQLite commits, 1/s")],
        run: Run::Everywhere(databases::sqlite),
    },
    Workload {
        name: "pgbench",
        rows: &[rate("pgbench, transactions/s"), cost("pgbench latency, p99, ms")],
        run: Run::Everywhere(databases::pgbench),
    },
    Workload {
        name: "frozen",
        rows: &[
            cost("longest append and fsync of 128 KiB, s"),
            cost("longest SQLite WAL commit, s"),
            cost("longest pgbench transaction, s"),
        ],
        run: Run::Mounts(databases::frozen),
    },
    Workload {
        name: "loader",
        rows: &[
            rate("data loader, first epoch, cold, files/s"),
            rate("data loader, second epoch, files/s"),
            rate("data loader, from a snapshot, cold, files/s"),
        ],
        run: Run::Everywhere(data_set::loader),
    },
    Workload {
        name: "disk-cache",
        rows: &[rate("data loader, from a disk cache, cold, files/s")],
        run: Run::Mounts(data_set::disk_cache),
    },
    Workload {
        name: "many-files",
        rows: &[
            cost("peak resident memory of the daemon, MiB"),
            rate("second walk of a tenth of the files, files/s"),
            rate("second walk of all files, files/s"),
            cost("rm -rf and freeing of a tenth of the files, us/file"),
            cost("rm -rf and freeing of all files, us/file"),
        ],
        run: Run::Mounts(data_set::many_files),
    },
    Workload {
        name: "handoff",
        rows: &[
            cost("write a file on A and read it on B, median, ms"),
            cost("the read on B alone, median, ms"),
            cost("the read on B alone, p99, ms"),
            errors("stale reads of new files"),
        ],
        run: Run::Mounts(shared_files::handoff),
    },
    Workload {
        name: "appends",
        rows: &[
            rate("alternating appends from two mounts, 1/s"),
            errors("torn records in alternating appends"),
            errors("lost records in alternating appends"),
            errors("repeated or reordered records in alternating appends"),
        ],
        run: Run::Mounts(shared_files::appends),
    },
    Workload {
        name: "creates",
        rows: &[
            rate("two mounts create in one directory, files/s"),
            rate("two mounts create in strict turns, files/s"),
            errors("lost files in a shared directory"),
        ],
        run: Run::Mounts(shared_files::creates),
    },
    Workload {
        name: "listing",
        rows: &[
            rate("ls -l of files another mount just made, 1/s"),
            errors("stale or missing entries in ls -l"),
        ],
        run: Run::Mounts(shared_files::listing),
    },
    Workload {
        name: "changed-name",
        rows: &[cost("list a directory after a removal on another mount, longest, ms")],
        run: Run::Mounts(pauses::changed_name),
    },
    Workload {
        name: "large-directory",
        rows: &[
            rate("ls of another mount's large directory, 1/s"),
            cost("stat in it after each create on another mount, median, ms"),
        ],
        run: Run::Mounts(shared_files::large_directory),
    },
    Workload {
        name: "reopen",
        rows: &[
            cost("open for writing on alternating mounts, median, ms"),
            cost("open, append and close on alternating mounts, median, ms"),
            errors("wrong records after alternating opens"),
        ],
        run: Run::Mounts(shared_files::reopen),
    },
    Workload {
        name: "array-job",
        rows: &[
            rate("eight mounts create in one directory, files/s"),
            errors("lost results of eight mounts"),
        ],
        run: Run::Mounts(teams::array_job),
    },
    Workload {
        name: "changing-walks",
        rows: &[
            rate("cp -al of another mount's files, 1/s"),
            rate("chmod -R of another mount's files, 1/s"),
        ],
        run: Run::Mounts(teams::changing_walks),
    },
    Workload {
        name: "arrays",
        rows: &[
            cost("six passes over a mapped array and msync, s"),
            cost("eight mappings of another mount's new file, s"),
        ],
        run: Run::Mounts(arrays::arrays),
    },
    Workload {
        name: "messages",
        rows: &[cost("lock messages per unpack"), cost("disk requests per unpack")],
        run: Run::Mounts(multi_mount::messages),
    },
    Workload {
        name: "stat",
        rows: &[
            rate("stat of another mount's files, 1/s"),
            // The pass that stats the files has caused their write-back.
            rate("ls -l of another mount's files, 1/s"),
        ],
        run: Run::Mounts(multi_mount::stat),
    },
    Workload {
        name: "visible",
        rows: &[
            cost("create visible on another mount, median, ms"),
            cost("overwrite visible on another mount, O_RDWR, median, ms"),
            cost("overwrite visible on another mount, O_WRONLY, median, ms"),
            cost("rename visible on another mount, median, ms"),
            cost("change visible on another mount, p99, ms"),
            errors("stale reads"),
        ],
        run: Run::Mounts(multi_mount::visible),
    },
    Workload {
        name: "tail",
        rows: &[
            cost("tail latency across mounts, O_RDWR, median, ms"),
            cost("tail latency across mounts, O_WRONLY, median, ms"),
            errors("corrupt lines"),
        ],
        run: Run::Mounts(multi_mount::tail),
    },
    Workload {
        name: "lock-file",
        rows: &[
            cost("open, flock and close on alternating mounts, median, ms"),
            cost("open, flock and close on alternating mounts, p99, ms"),
        ],
        run: Run::Mounts(shared_files::lock_file),
    },
    Workload {
        name: "counter",
        rows: &[
            rate("counter under flock from two mounts, 1/s"),
            rate("counter under fcntl from two mounts, 1/s"),
            rate("counter that is opened each time, under a lock file, 1/s"),
            errors("lost updates"),
        ],
        run: Run::Mounts(multi_mount::counter),
    },
    Workload {
        name: "scale",
        rows: &[
            cost("CPU time per create, 2 mounts / 1 mount"),
            cost("CPU time per create, 4 mounts / 1 mount"),
        ],
        run: Run::Mounts(multi_mount::scale),
    },
    Workload {
        name: "idle",
        rows: &[cost("idle mount, % of a core"), cost("idle mount, MiB")],
        run: Run::Mounts(multi_mount::idle),
    },
];
