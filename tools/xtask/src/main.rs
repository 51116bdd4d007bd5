//! `cargo xtask`: development tasks such as checks, formatting, simulations and benchmarks.
#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a command-line tool prints its results"
)]
#![expect(clippy::disallowed_methods, reason = "development tasks use the OS directly")]

mod bugs;
mod cargo;
mod quick_tests;
mod soak;
mod tidy;

use std::{process::ExitCode, time::Instant};

use anyhow::{Context as _, Result, bail};
use clap::{Parser, Subcommand};

use crate::cargo::{Build, cargo, root, run};

/// Development tasks for Plumeria.
#[derive(Parser)]
#[command(name = "cargo xtask", version)]
struct Arguments {
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Check formatting, lints, docs, tests and repository rules, without changing any file.
    Verify {
        /// Only the named steps: fmt, tidy, clippy, docs, tests, doctests, sim.
        #[arg(long, value_delimiter = ',')]
        only: Vec<String>,
    },
    /// Run the tests that need neither root nor other programs, except the simulator's.
    QuickTests,
    /// Apply rustfmt and clippy's automatic fixes.
    Fix,
    /// Run seeded simulations, for instance `cargo xtask sim raft --seeds 0..2000`.
    Sim {
        /// Arguments for the simulator; `--help` lists them.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Enable each seeded bug in turn and check that its test catches it.
    Bugs(bugs::Options),
    /// Check that a simulation catches each seeded bug that has no test.
    SimBugs,
    /// Run the long simulations, seeded-bug checks and stress tests.
    Soak,
    /// Run a benchmark; by default, compare with MooseFS, bindfs and the local disk.
    #[command(disable_help_flag = true)]
    Bench {
        /// Arguments for the benchmark; `--help` lists them.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
}

fn main() -> ExitCode {
    let result = match Arguments::parse().task {
        Task::Verify { only } => verify(&only),
        Task::QuickTests => quick_tests::run(),
        Task::Fix => fix(),
        Task::Sim { arguments } => Build::Test.run("plumeria-sim", &arguments),
        Task::Bugs(options) => bugs::check(&options),
        Task::SimBugs => bugs::search(),
        Task::Soak => soak::soak(),
        Task::Bench { arguments } => bench(&arguments),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn verify(only: &[String]) -> Result<()> {
    type Step = (&'static str, fn() -> Result<()>);
    let steps: [Step; 7] = [
        ("fmt", || run(cargo(&["fmt", "--all", "--check"]))),
        ("tidy", || tidy::check(&root())),
        ("clippy", clippy),
        ("docs", docs),
        ("tests", tests),
        ("doctests", || run(Build::Test.cargo(&["test", "--doc", "--quiet"]))),
        ("sim", simulate),
    ];
    for name in only {
        if !steps.iter().any(|(step, _)| step == name) {
            let names = steps.map(|(step, _)| step).join(", ");
            bail!("no step {name:?}; the steps are {names}");
        }
    }
    for (name, step) in steps {
        if !only.is_empty() && !only.iter().any(|wanted| wanted == name) {
            continue;
        }
        println!("== verify {name}");
        let started = Instant::now();
        step().with_context(|| format!("verify {name}"))?;
        println!("== verify {name}: ok in {:.1} s", started.elapsed().as_secs_f64());
    }
    Ok(())
}

fn clippy() -> Result<()> {
    let mut command = Build::Lint.cargo(&["clippy", "--all-targets", "--keep-going", "--quiet"]);
    command.args(["--", "-Dwarnings"]);
    run(command)
}

fn docs() -> Result<()> {
    let mut command = Build::Lint.cargo(&["doc", "--no-deps", "--keep-going", "--quiet"]);
    command.arg("--document-private-items");
    command.env("RUSTDOCFLAGS", "-D warnings");
    run(command)
}

/// Runs all tests except those that mount, which `make test` runs separately.
fn tests() -> Result<()> {
    if has_nextest() {
        let filter = "not binary(/mounted/)";
        run(Build::Test.cargo(&["nextest", "run", "-E", filter]))
    } else {
        // `cargo test` cannot exclude a test binary, so this includes the tests that mount.
        let mut command = Build::Test.cargo(&["test", "--all-targets"]);
        command.args(["--", "--test-threads=2"]);
        run(command)
    }
}

fn has_nextest() -> bool {
    cargo(&["nextest", "--version"]).output().is_ok_and(|output| output.status.success())
}

fn fix() -> Result<()> {
    run(cargo(&["fmt", "--all"]))?;
    run(Build::Lint.cargo(&[
        "clippy",
        "--all-targets",
        "--fix",
        "--allow-dirty",
        "--allow-staged",
    ]))?;
    run(cargo(&["fmt", "--all"]))
}

/// The seeds that `verify` runs for each simulator target. `soak` runs many more.
const SEEDS: [(&str, &str); 6] = [
    ("raft", "0..50"),
    ("lockservice", "0..25"),
    ("blockstore", "0..75"),
    ("fs", "0..12"),
    ("cluster", "50..58"),
    ("shell", "0..3"),
];

/// Runs the short simulations.
fn simulate() -> Result<()> {
    for (target, seeds) in SEEDS {
        let mut simulator = cargo::simulator()?;
        simulator.args([target, "--seeds", seeds]);
        run(simulator)?;
    }
    Ok(())
}

fn bench(arguments: &[String]) -> Result<()> {
    Build::Release.binary("plumeria")?;
    if arguments.first().is_some_and(|command| command == "jobs") {
        run(Build::Release.cargo(&["build", "--quiet", "--example", "scan"]))?;
    }
    Build::Release.run("plumeria-bench", arguments)
}
