//! `cargo xtask soak`: the long simulations, seeded-bug checks and stress tests.

use std::process::Command;

use anyhow::Result;

use crate::{
    bugs,
    cargo::{Build, root, run},
};

/// Runs every long check at full size.
pub(crate) fn soak() -> Result<()> {
    for arguments in [
        &["raft", "--seeds", "0..100000"][..],
        &["raft-timing"],
        &["lockservice", "--seeds", "0..50000"],
        &["blockstore", "--seeds", "0..100000"],
        &["fs", "--seeds", "0..20000"],
        &["cluster", "--seeds", "0..20000"],
        &["shell", "--seeds", "0..2000"],
    ] {
        Build::Release.run("plumeria-sim", arguments)?;
    }
    bugs::search()?;
    bugs::check(&bugs::Options::default())?;
    soak_file_system()?;
    soak_mapreduce()
}

/// Runs third-party file system test suites, the model tests, and the POSIX and memory tests on
/// mounts.
fn soak_file_system() -> Result<()> {
    Build::Release.binary("plumeria")?;
    let mut oracles = Command::new(root().join("scripts/scenarios/oracles"));
    oracles.arg("1000000");
    run(oracles)?;
    let mut programs = Command::new(root().join("scripts/scenarios/programs"));
    programs.arg("400");
    run(programs)?;
    let test = |binary| Build::Release.cargo(&["test", "--quiet", "--test", binary]);
    // This many runs for each of the seven model tests.
    let mut model = test("model");
    model.env("PLUMERIA_MODEL_RUNS", "3400");
    run(model)?;
    for (filter, count) in [
        ("posix::", "200000"),
        ("memory::huge_directory", "1000000"),
        ("memory::long_stream", "96000"),
    ] {
        let mut mounted = test("mounted");
        mounted.arg(filter).env("PLUMERIA_OPERATIONS", count);
        run(mounted)?;
    }
    Ok(())
}

/// Runs the MapReduce checks at full size: input splitting, scheduling, coordinator failover, 100
/// rounds of the `lab` tests, the status page in a browser, and comparisons with third-party tools.
fn soak_mapreduce() -> Result<()> {
    let tests = |filter: &str| {
        let mut command = Build::Release.cargo(&["nextest", "run"]);
        command.arg("-E").arg(format!("package(plumeria-mapreduce) & {filter}"));
        command
    };
    let mut counts = tests("test(/record::tests|simulation|failover::/)");
    // The gate fixes the seed.
    counts.env("PROPTEST_RNG_SEED", std::process::id().to_string());
    counts.env("PLUMERIA_CASES", "100000");
    run(counts)?;
    let mut classic = tests("test(/(^|::)lab::/)");
    classic.args(["--stress-count", "100"]);
    run(classic)?;
    Build::Release.binary("plumeria")?;
    run(Command::new(root().join("scripts/scenarios/page-in-browser")))?;
    run(Command::new(root().join("scripts/testing/job-oracles")))?;
    let mut oracles = tests("test(/(^|::)oracle::/)");
    // With `CI` set, a missing tool fails the test instead of skipping it.
    oracles.env("CI", "true");
    run(oracles)
}
