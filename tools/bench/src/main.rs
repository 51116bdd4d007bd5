//! All benchmarks: the mounted file system beside its peers, single components, features of a
//! cluster, and MapReduce jobs. Also generates input for the jobs.
#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a command-line tool prints its results"
)]
#![expect(clippy::disallowed_methods, reason = "a benchmark reads real clocks and real files")]

mod cluster;
mod compare;
mod data;
mod disk;
mod index;
mod locks;
mod measure;
mod model_disk;
mod network;
mod postgres;
mod raft_core;
mod replication;
mod scale;
mod script;
mod supervisor;
mod tree;
mod user;

use std::{path::PathBuf, process::ExitCode};

use anyhow::Result;
use clap::{Parser, Subcommand};

/// Benchmarks for Plumeria.
#[derive(Parser)]
#[command(name = "plumeria-bench", version)]
struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Subcommand)]
enum Command {
    /// Compare Plumeria with MooseFS, CephFS, JuiceFS, bindfs and the local disk (default).
    ///
    /// Plumeria runs as three coordinators and three block servers on TCP. MooseFS, CephFS, JuiceFS,
    /// `--round-trip` and the workloads with cold caches need root. The exit code is 1 if Plumeria
    /// returns stale or damaged data.
    #[command(args_override_self = true)]
    Compare(compare::CompareOptions),
    /// Compare TLS with plain TCP, on two clusters of separate processes on loopback.
    Tls(compare::Options),
    /// Compare this build with another in the same way, and measure an idle mount.
    Overhead(compare::paired::OverheadOptions),
    /// Measure the Raft state machine alone, in one thread.
    RaftCore(raft_core::Options),
    /// Measure replicated commands, follower catch-up and idle groups.
    Raft(replication::Options),
    /// Measure the lock service: acquires, lock transfers, renewals and memory.
    Locks(locks::Options),
    /// Measure the virtual disk: sequential and small I/O, read balance, rebuild and memory.
    Disk(disk::Options),
    /// Count the seeks and the disk time of block servers on models of hard disks.
    HardDisks(script::Options),
    /// Serve such a model.
    #[command(hide = true)]
    ModelDisk(model_disk::Options),
    /// Measure a block server whose index is as large as for 2 TB, without the data.
    Index(index::Options),
    /// Measure a coordinator with many simulated block servers and mounts.
    Scale(scale::Options),
    /// Measure a coordinator with many real block servers and mounts.
    Capacity(script::Options),
    /// Measure the longest fsync while block servers stop, die or freeze.
    Failover(script::Options),
    /// Measure the time of snapshots and clones, and what they cost writers and readers.
    Snapshots(script::Options),
    /// Measure what a read replica costs a writer, and how far it lags.
    Follow(script::Options),
    /// Compare MapReduce jobs with PySpark, Hadoop's local runner, mrjob and GNU tools.
    Jobs(script::Options),
    /// Measure backups and restores beside restic.
    Backups(script::Options),
    /// Measure the S3 gateway beside a mount and rclone.
    S3(script::Options),
    /// Measure `plumeria usage` beside `du`, and `plumeria versions`.
    Usage(script::Options),
    /// Pack a reproducible source tree from the Cargo cache into a tar file.
    Tree {
        /// The tar file to write.
        #[arg(long)]
        out: PathBuf,
        /// Minimum number of files.
        #[arg(long, default_value_t = 3_300)]
        files: usize,
    },
    /// Generate input for MapReduce jobs: text, or records to sort.
    #[command(subcommand)]
    Data(data::Generate),
    /// Check that a sort's output has all input records in key order.
    Sorted {
        /// The sort's input directory.
        input: PathBuf,
        /// The sort's output directory.
        output: PathBuf,
    },
}

fn main() -> ExitCode {
    match run(Arguments::parse().command) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(command: Option<Command>) -> Result<ExitCode> {
    let default = || Command::Compare(compare::CompareOptions::parse_from(["compare"]));
    let result = match command.unwrap_or_else(default) {
        Command::Compare(options) => return compare::run(&options),
        Command::Tls(options) => compare::paired::tls(&options),
        Command::Overhead(options) => compare::paired::overhead(&options),
        Command::RaftCore(options) => raft_core::run(&options),
        Command::Raft(options) => replication::run(&options),
        Command::Locks(options) => locks::run(&options),
        Command::Disk(options) => disk::run(&options),
        Command::HardDisks(options) => script::run("hard-disk-numbers", &options),
        Command::ModelDisk(options) => model_disk::run(&options),
        Command::Index(options) => index::run(&options),
        Command::Scale(options) => scale::run(&options),
        Command::Capacity(options) => script::run("capacity-numbers", &options),
        Command::Failover(options) => script::run("failover-numbers", &options),
        Command::Snapshots(options) => script::run_with_program("snapshot-numbers", &options),
        Command::Follow(options) => script::run("follow-numbers", &options),
        Command::Jobs(options) => script::run("job-numbers", &options),
        Command::Backups(options) => script::run("backup-numbers", &options),
        Command::S3(options) => script::run("s3-numbers", &options),
        Command::Usage(options) => script::run("usage-numbers", &options),
        Command::Data(kind) => data::make(&kind),
        Command::Sorted { input, output } => {
            println!("{}", data::validate_sorted(&input, &output)?);
            Ok(())
        }
        Command::Tree { out, files } => {
            let tree = tree::pack(&out, files)?;
            println!("{} files, {} bytes in {}", tree.files, tree.bytes, out.display());
            Ok(())
        }
    };
    result.map(|()| ExitCode::SUCCESS)
}
