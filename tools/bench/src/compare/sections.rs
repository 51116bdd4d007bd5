//! The sections of the benchmarks page. A section is the unit that a run measures and replaces.

use super::{
    Input,
    arrays::array_mib,
    data_set::{LOADER_FILES, MANY_FILES},
    large_file::MAX_RANDOM_FILE_MIB,
    pauses::TREES,
    results::group_digits,
};

/// Workloads that share a table.
pub(super) struct Section {
    /// The name on the command line, and in the markers of the page.
    pub(super) name: &'static str,
    pub(super) title: &'static str,
    /// In the order in which they run.
    pub(super) workloads: &'static [&'static str],
    /// Describes the size of the input, if an option changes it.
    pub(super) sizes: fn(&Input) -> String,
}

/// The section that repeats workloads of the others with a delay between the hosts.
pub(super) const ROUND_TRIP: &str = "round-trip";

pub(super) const SECTIONS: &[Section] = &[
    Section {
        name: "one-mount",
        title: "Small files on one mount",
        workloads: &["create", "synced", "unpack", "tree", "names", "synced-names", "append"],
        sizes: files_and_tree,
    },
    Section {
        name: "pauses",
        title: "After a pause",
        workloads: &["pause", "long-pause"],
        sizes: |input| format!("There are {} files.", number(TREES * input.tree.files as u64)),
    },
    Section {
        name: "large-file",
        title: "A large file",
        workloads: &["stream", "one-copy", "random", "misses", "mapped", "neighbour"],
        sizes: |input| {
            let [stream, random] = [input.mib, input.mib.min(MAX_RANDOM_FILE_MIB)].map(number);
            format!("The file has {stream} MiB, and {random} MiB for cold random reads.")
        },
    },
    Section {
        name: "data-loader",
        title: "A data loader",
        workloads: &["loader", "disk-cache"],
        sizes: |input| {
            format!(
                "The data set has {} files of 32 KiB.",
                number(input.percent_of_files(LOADER_FILES))
            )
        },
    },
    Section {
        name: "many-files",
        title: "Many files",
        workloads: &["many-files"],
        sizes: |input| {
            let [files, mib] = [input.percent_of_files(MANY_FILES), 2 * input.mib].map(number);
            format!("There are {files} files, and the large file has {mib} MiB.")
        },
    },
    Section {
        name: "limits",
        title: "The limits of one mount",
        workloads: &["six-servers", "mutex"],
        sizes: |input| format!("{} The large file has {} MiB.", files(input), number(input.mib)),
    },
    Section {
        name: "databases",
        title: "Databases",
        workloads: &["sqlite", "pgbench"],
        sizes: |_| String::new(),
    },
    Section {
        name: "frozen-server",
        title: "A frozen block server",
        workloads: &["frozen"],
        sizes: |_| String::new(),
    },
    Section {
        name: "open-files",
        title: "Open files on two mounts",
        workloads: &["visible", "tail", "lock-file"],
        sizes: files,
    },
    Section {
        name: "listing",
        title: "Listing another mount's files",
        workloads: &["listing", "stat", "changed-name", "large-directory"],
        sizes: files,
    },
    Section {
        name: "two-writers",
        title: "Two mounts in turns",
        workloads: &["handoff", "appends", "creates", "reopen", "counter"],
        sizes: files,
    },
    Section {
        name: "one-tree",
        title: "Many machines in one tree",
        workloads: &["array-job", "changing-walks", "arrays"],
        sizes: |input| format!("{} The array has {} MiB.", files(input), array_mib(input)),
    },
    Section {
        name: "overhead",
        title: "Overhead",
        workloads: &["messages", "scale", "idle"],
        sizes: files_and_tree,
    },
    Section {
        name: ROUND_TRIP,
        title: "With network delay",
        workloads: &[
            "create", "unpack", "names", "handoff", "appends", "creates", "listing", "reopen",
        ],
        sizes: files_and_tree,
    },
];

fn number(value: u64) -> String {
    group_digits(&value.to_string())
}

fn files(input: &Input) -> String {
    format!("The workloads are sized for {} small files.", number(input.files as u64))
}

fn files_and_tree(input: &Input) -> String {
    let (count, megabytes) =
        (number(input.tree.files as u64), input.tree.bytes.div_ceil(1_000_000));
    format!("{} The source tree has {count} files and {megabytes} MB.", files(input))
}

#[cfg(test)]
mod tests {
    use super::{ROUND_TRIP, SECTIONS};
    use crate::compare::workloads;

    #[test]
    fn each_workload_is_in_one_section_on_loopback() {
        let on_loopback = SECTIONS.iter().filter(|section| section.name != ROUND_TRIP);
        let mut listed: Vec<_> =
            on_loopback.flat_map(|section| section.workloads.to_vec()).collect();
        let mut all: Vec<_> = workloads::WORKLOADS.iter().map(|workload| workload.name).collect();
        listed.sort_unstable();
        all.sort_unstable();
        assert_eq!(listed, all);
    }
}
