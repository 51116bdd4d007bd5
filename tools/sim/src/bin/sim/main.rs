//! `plumeria-sim`: runs the schedules of a range of seeds and reports the results.
//!
//! `cargo xtask sim` and `cargo xtask soak` call this program.

mod bugs;
mod catalogue;
mod file_histories;
mod histories;
mod seeds;
mod subprocess;
mod syncs;
mod timing;

use std::{
    io::{Write, stdout},
    num::NonZeroUsize,
    ops::Range,
    path::PathBuf,
    process::ExitCode,
    time::{Duration, Instant},
};

use clap::{Args, Parser, Subcommand};
use sim::{Counters, Error, Options, Report, Simulation};

use bugs::Bugs;

/// With the C library's allocator, a schedule spends a fifth of its time on allocation.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Deterministic simulation of Plumeria with fault injection.
#[derive(Parser)]
#[command(name = "plumeria-sim", version)]
#[command(arg_required_else_help = true, args_conflicts_with_subcommands = true)]
struct Arguments {
    /// List all seeded bugs and exit.
    ///
    /// Prints one tab-separated line per bug: crate, name, the test that detects it (`-` if the
    /// simulator does) and description.
    #[arg(long)]
    list_bugs: bool,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Subcommand)]
enum Command {
    /// Simulate a Raft group.
    Raft(Run),
    /// Simulate lock servers and clerks on a Raft group.
    Lockservice(Run),
    /// Measure leader failover time, and check that a flapping follower causes no election.
    RaftTiming {
        /// Number of failover trials for each group size.
        #[arg(long, default_value_t = 1000)]
        trials: u64,
    },
    /// Check that the simulation detects Raft's seeded bugs (feature `seeded-bugs`).
    RaftBugs(BugSearch),
    /// Check that it detects the lock service's seeded bugs (feature `seeded-bugs`).
    LockserviceBugs(BugSearch),
    /// Simulate block servers with their disks, the volume map and disk clients.
    Blockstore(Run),
    /// Simulate a whole cluster: block servers, volume map, lock service and mounts.
    Cluster(Run),
    /// Simulate mounts and the lock service on a single block server.
    Fs(Run),
    /// Simulate clerks and a lock server over the real RPC stack, one process per seed.
    Shell(Run),
    /// Check that `cluster` detects the file system's seeded bugs (feature `seeded-bugs`).
    ClusterBugs(BugSearch),
    /// Check that `fs` detects the file system's seeded bugs (feature `seeded-bugs`).
    FsBugs(BugSearch),
    /// Check the virtual disk of a running cluster for linearizability.
    Histories(histories::Histories),
    /// Check reads, writes, appends and renames on real mounts for linearizability.
    FileHistories(file_histories::FileHistories),
    /// Check that `blockstore` detects the block store's seeded bugs (feature `seeded-bugs`).
    BlockstoreBugs(BugSearch),
    /// Inject a fault at each sync of a real block server and a real coordinator.
    Syncs {
        /// Mount point of `plumeria-faulty`.
        #[arg(long)]
        disk: PathBuf,
        /// Test only every Nth sync.
        #[arg(long, default_value = "1")]
        every: NonZeroUsize,
        /// Number of the first sync to test, starting at 1.
        #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
        from: u64,
    },
}

#[derive(Args)]
struct BugSearch {
    /// Test only the bug with this name.
    #[arg(long)]
    only: Option<String>,
    /// Maximum number of schedules per bug.
    #[arg(long, default_value_t = 2000)]
    within: u64,
    /// Fail unless every tested bug is detected.
    #[arg(long)]
    strict: bool,
    /// Number of seeds to run in parallel.
    #[arg(long, default_value_t = 2)]
    threads: usize,
}

#[derive(Args)]
struct Run {
    /// Seeds to run; B is excluded.
    #[arg(long, value_parser = parse_seeds, value_name = "A..B")]
    seeds: Range<u64>,
    /// Print one line of JSON instead of a table.
    #[arg(long)]
    json: bool,
    /// Number of trace lines to show before a failure.
    #[arg(long, default_value_t = 40)]
    lines: usize,
    /// Fault kinds to disable, for example `loss,crash`.
    #[arg(long, value_delimiter = ',')]
    without: Vec<String>,
    /// Inject at most this many faults per schedule.
    #[arg(long)]
    strikes: Option<u64>,
    /// Continue after a failure, and list all failing seeds.
    #[arg(long)]
    keep_going: bool,
    /// Enable a seeded bug by name (feature `seeded-bugs`).
    #[arg(long)]
    bug: Option<String>,
    /// Number of seeds to run in parallel.
    #[arg(long, default_value_t = 2)]
    threads: usize,
}

fn parse_seeds(text: &str) -> Result<Range<u64>, String> {
    let form = "expected a range such as 0..1000";
    let (from, to) = text.split_once("..").ok_or(form)?;
    let number = |text: &str| text.parse::<u64>().map_err(|_| form.to_owned());
    let seeds = number(from)?..number(to)?;
    if seeds.is_empty() { Err("the range is empty".to_owned()) } else { Ok(seeds) }
}

fn parse_fault<S: Simulation>(text: &str) -> anyhow::Result<S::Fault> {
    let all = S::faults();
    let known = all.iter().find(|(name, _)| *name == text).map(|(_, fault)| *fault);
    known.ok_or_else(|| {
        let names: Vec<&str> = all.iter().map(|(name, _)| *name).collect();
        anyhow::anyhow!("unknown fault; the faults are: {}", names.join(", "))
    })
}

fn main() -> anyhow::Result<ExitCode> {
    let mut out = stdout().lock();
    // Without `--list-bugs`, clap requires a subcommand.
    let Arguments { list_bugs: false, command: Some(command) } = Arguments::parse() else {
        catalogue::print(&mut out)?;
        return Ok(ExitCode::SUCCESS);
    };
    match command {
        Command::Raft(run) => run_schedules::<sim::targets::raft::Raft>(&mut out, &run),
        Command::Lockservice(run) => {
            run_schedules::<sim::targets::locks::Lockservice>(&mut out, &run)
        }
        Command::LockserviceBugs(search) => {
            bugs::run::<sim::targets::locks::Lockservice>(&mut out, &search)
        }
        Command::RaftTiming { trials } => timing::run(&mut out, trials),
        Command::RaftBugs(search) => bugs::run::<sim::targets::raft::Raft>(&mut out, &search),
        Command::Blockstore(run) => {
            run_schedules::<sim::targets::blocks::Blockstore>(&mut out, &run)
        }
        Command::Cluster(run) => run_schedules::<sim::targets::cluster::Cluster>(&mut out, &run),
        Command::ClusterBugs(search) => {
            bugs::run::<sim::targets::cluster::Cluster>(&mut out, &search)
        }
        Command::Shell(run) if run.seeds.end - run.seeds.start > 1 => {
            subprocess::run(&mut out, sim::targets::shell::Shell::NAME, &run)
        }
        Command::Shell(run) => run_schedules::<sim::targets::shell::Shell>(&mut out, &run),
        Command::Fs(run) => run_schedules::<sim::targets::cluster::Files>(&mut out, &run),
        Command::FsBugs(search) => bugs::run::<sim::targets::cluster::Files>(&mut out, &search),
        Command::Histories(arguments) => histories::run(&mut out, &arguments),
        Command::FileHistories(arguments) => file_histories::run(&mut out, &arguments),
        Command::Syncs { disk, every, from } => syncs::run(&mut out, &disk, every.get(), from),
        Command::BlockstoreBugs(search) => {
            bugs::run::<sim::targets::blocks::Blockstore>(&mut out, &search)
        }
    }
}

fn run_schedules<S: Bugs>(out: &mut impl Write, run: &Run) -> anyhow::Result<ExitCode> {
    let without =
        run.without.iter().map(|text| parse_fault::<S>(text)).collect::<Result<_, _>>()?;
    let options = Options { lines: None, without, strikes: run.strikes };
    let prepare = || bugs::choose::<S>(run.bug.as_deref());
    prepare()?;
    let start = now();
    // The name was validated above. The selection is per thread.
    let prepare = || drop(prepare());
    let (seeds, threads) = (run.seeds.clone(), run.threads.max(1));
    let (total, mut failed) = seeds::run::<S>(seeds, &options, threads, &prepare, run.keep_going);
    if !run.keep_going && !failed.is_empty() {
        explain_failure::<S>(out, run, &options, failed.swap_remove(0))?;
        return Ok(ExitCode::FAILURE);
    }
    for (_, error) in &failed {
        writeln!(out, "{}", error.to_string().lines().next().unwrap_or_default())?;
    }
    if run.json {
        writeln!(out, "{}", to_json(&run.seeds, &total))?;
    } else {
        print_table(out, &total)?;
        print_speed(out, &total, (start.elapsed(), threads))?;
    }
    Ok(if failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

#[expect(clippy::disallowed_methods, reason = "the elapsed real time is part of the output")]
fn now() -> Instant {
    Instant::now()
}

/// Prints the ratio of simulated to real time, if the target counts simulated time.
fn print_speed(
    out: &mut impl Write,
    report: &Report,
    (took, threads): (Duration, usize),
) -> std::io::Result<()> {
    let simulated = report.of("simulated milliseconds") as f64 / 1000.0;
    if simulated == 0.0 {
        return Ok(());
    }
    let took = took.as_secs_f64();
    writeln!(
        out,
        "{:.1} hours simulated in {took:.0} s: {:.0} times real time on {threads} threads",
        simulated / 3600.0,
        simulated / took
    )
}

/// Prints the trace before a failure and the commands that reproduce it.
fn explain_failure<S: Simulation>(
    out: &mut impl Write,
    run: &Run,
    options: &Options<S::Fault>,
    (seed, error): (u64, Error),
) -> anyhow::Result<()> {
    let traced = Options { lines: Some(run.lines), ..options.clone() };
    for line in S::traced(seed, &traced).1 {
        writeln!(out, "{line}")?;
    }
    writeln!(out, "{error}")?;
    let mut replay = format!("cargo xtask sim {} --seeds {seed}..{}", S::NAME, seed + 1);
    if let Some(bug) = &run.bug {
        replay += &format!(" --bug {bug}");
    }
    for fault in &run.without {
        replay += &format!(" --without \"{fault}\"");
    }
    writeln!(out, "replay: {replay}")?;
    if let Some(strikes) = S::shorten(seed, options, &error) {
        writeln!(out, "shortest with the same failure: {replay} --strikes {strikes}")?;
    }
    Ok(())
}

fn print_table(out: &mut impl Write, report: &Report) -> std::io::Result<()> {
    for (name, n) in &report.counts {
        writeln!(out, "{name:<40}{n:>14}")?;
    }
    for (title, counters) in
        [("faults injected", &report.faults), ("invariants checked", &report.judged)]
    {
        writeln!(out, "{title}")?;
        for (name, n) in counters {
            writeln!(out, "  {name:<38}{n:>14}")?;
        }
    }
    Ok(())
}

fn to_json(seeds: &Range<u64>, report: &Report) -> String {
    // No counter name contains a character that needs escaping.
    let join = |counters: &Counters| {
        counters.iter().map(|(name, n)| format!("\"{name}\":{n}")).collect::<Vec<_>>().join(",")
    };
    format!(
        "{{\"seeds\":\"{}..{}\",{},\"faults\":{{{}}},\"judged\":{{{}}}}}",
        seeds.start,
        seeds.end,
        join(&report.counts),
        join(&report.faults),
        join(&report.judged),
    )
}
