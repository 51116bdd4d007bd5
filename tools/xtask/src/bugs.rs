//! `cargo xtask bugs`: enables each seeded bug in turn and checks that its test fails.
//!
//! The list comes from `plumeria-sim --list-bugs`. For the bugs that have no test, `cargo xtask
//! sim-bugs` searches for a schedule that fails.

use std::{collections::BTreeSet, path::PathBuf, process::Command};

use anyhow::{Context as _, Result, bail};

use crate::cargo::{Build, cargo, root, run, simulator};

/// The exit code of nextest when a test fails, as opposed to a build error or an empty selection.
const TEST_FAILED: i32 = 100;

/// A seeded bug and the test that catches it.
#[derive(Debug, PartialEq, Eq)]
struct Case {
    bug: String,
    test: String,
}

/// Parses the output of `--list-bugs`, omitting the bugs that have no test.
fn parse_cases(listing: &str) -> Result<Vec<Case>> {
    let mut cases = Vec::new();
    for line in listing.lines() {
        match line.splitn(4, '\t').collect::<Vec<_>>()[..] {
            [_crate, _bug, "-", _description] => {}
            [_crate, bug, test, _description] => {
                cases.push(Case { bug: bug.to_owned(), test: test.to_owned() });
            }
            _ => bail!("`plumeria-sim --list-bugs` printed a line without four fields: {line:?}"),
        }
    }
    if cases.is_empty() {
        bail!("`plumeria-sim --list-bugs` lists no bug that a test catches");
    }
    Ok(cases)
}

/// The arguments of `cargo xtask bugs`.
#[derive(clap::Args, Default)]
pub(crate) struct Options {
    /// The bugs to check. Default: every bug that a test catches.
    names: Vec<String>,
    /// Check only this many bugs. Each commit selects the next ones in the catalogue.
    #[arg(long, value_name = "COUNT", conflicts_with = "names")]
    rotate: Option<usize>,
    /// Use the programs that `make test` has built, given nextest's two metadata files.
    #[arg(long, num_args = 2, value_names = ["BINARIES", "CARGO"])]
    built: Option<Vec<PathBuf>>,
}

impl Options {
    /// A nextest command for the test targets that catch bugs.
    fn tests(&self) -> Command {
        if let Some([binaries, metadata]) = self.built.as_deref() {
            let mut command = cargo(&["nextest", "run"]);
            command.arg("--binaries-metadata").arg(binaries).arg("--cargo-metadata").arg(metadata);
            return command;
        }
        let mut command = Build::Test.cargo(&["nextest", "run", "--lib"]);
        command.args(["--test", "integration", "--test", "model"]);
        command
    }

    /// The selected bugs.
    fn cases(&self) -> Result<Vec<Case>> {
        let mut cases = parse_cases(&stdout_of(simulator()?.arg("--list-bugs"))?)?;
        if let Some(count) = self.rotate {
            return Ok(rotate(cases, count, commit_number()));
        }
        let is_unknown = |name: &&String| cases.iter().all(|case| case.bug != **name);
        if let Some(unknown) = self.names.iter().find(is_unknown) {
            bail!("no test catches a bug named {unknown:?}; see `plumeria-sim --list-bugs`");
        }
        cases.retain(|case| self.names.is_empty() || self.names.contains(&case.bug));
        Ok(cases)
    }

    /// Runs one test, with `bug` enabled if given, and returns whether the test passed.
    fn passes(&self, test: &str, bug: Option<&str>) -> Result<bool> {
        let mut command = self.tests();
        command.args(["--status-level", "none", "-E"]).arg(format!("test(/(^|::){test}$/)"));
        command.envs(bug.map(|bug| ("PLUMERIA_BUG", bug)));
        let output = command.output().with_context(|| format!("start {command:?}"))?;
        match output.status.code() {
            Some(0) => Ok(true),
            Some(TEST_FAILED) => Ok(false),
            _ => bail!("{test} was not run: {}", String::from_utf8_lossy(&output.stderr)),
        }
    }
}

fn stdout_of(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("start {command:?}"))?;
    if !output.status.success() {
        bail!("{command:?} failed: {}", String::from_utf8_lossy(&output.stderr));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// The number of commits up to the current one, or 0 outside a git checkout.
fn commit_number() -> usize {
    let mut git = Command::new("git");
    git.args(["rev-list", "--count", "HEAD"]).current_dir(root());
    stdout_of(&mut git).ok().and_then(|count| count.trim().parse().ok()).unwrap_or(0)
}

/// The `count` cases of `turn`. Consecutive turns go through all cases.
fn rotate<T>(mut cases: Vec<T>, count: usize, turn: usize) -> Vec<T> {
    let count = count.min(cases.len());
    let first = (turn * count).checked_rem(cases.len()).unwrap_or(0);
    cases.rotate_left(first);
    cases.truncate(count);
    cases
}

/// Checks that the test of each selected bug passes without the bug and fails with it.
pub(crate) fn check(options: &Options) -> Result<()> {
    let cases = options.cases()?;
    if options.built.is_none() {
        let mut build = options.tests();
        build.arg("--no-run");
        run(build)?;
    }
    let (mut missed, mut tried) = (Vec::new(), BTreeSet::new());
    for Case { bug, test } in cases {
        if tried.insert(test.clone()) && !options.passes(&test, None)? {
            bail!("{test} fails without any bug");
        }
        let caught = !options.passes(&test, Some(&bug))?;
        println!("{bug:24} {} {test}", if caught { "caught by" } else { "NOT CAUGHT by" });
        if !caught {
            missed.push(bug);
        }
    }
    if missed.is_empty() { Ok(()) } else { bail!("not caught: {}", missed.join(", ")) }
}

/// The simulation and the name of each bug that has no test, from the output of `--list-bugs`.
fn simulated_bugs(listing: &str) -> Vec<(&str, &str)> {
    let lines = listing.lines().map(|line| line.split('\t').collect::<Vec<_>>());
    let bugs = lines.filter_map(|fields| match fields[..] {
        // Only `cluster` has replicas of journals.
        [_, bug @ ("recover-unsealed" | "unlist-before-copy" | "delete-before-copy"), ..] => {
            Some(("cluster", bug))
        }
        [owner, bug, "-", ..] => Some((owner, bug)),
        _ => None,
    });
    bugs.collect()
}

/// Checks that a simulation catches each bug that has no test.
pub(crate) fn search() -> Result<()> {
    let listing = stdout_of(simulator()?.arg("--list-bugs"))?;
    let bugs = simulated_bugs(&listing);
    if bugs.is_empty() {
        bail!("`plumeria-sim --list-bugs` lists no bug that a simulation catches");
    }
    let mut missed = Vec::new();
    for (target, bug) in bugs {
        let mut search = simulator()?;
        search.args([&format!("{target}-bugs"), "--strict", "--within=10000", "--only", bug]);
        if run(search).is_err() {
            missed.push(bug);
        }
    }
    if missed.is_empty() { Ok(()) } else { bail!("not caught: {}", missed.join(", ")) }
}

#[cfg(test)]
mod tests {
    use super::{Case, parse_cases, rotate, simulated_bugs};

    #[test]
    fn rotation_reaches_every_bug() {
        let turns: Vec<_> = (0..3).map(|turn| rotate(vec![1, 2, 3, 4, 5], 2, turn)).collect();
        assert_eq!(turns, [[1, 2], [3, 4], [5, 1]]);
        assert_eq!(rotate(vec![1, 2], 9, 7), [1, 2]);
    }

    #[test]
    fn each_bug_goes_to_a_test_or_a_simulation() {
        let listing = "fs\tone\tcatches_one\ta description\nraft\ttwo\t-\tanother\n";
        let case = Case { bug: "one".to_owned(), test: "catches_one".to_owned() };
        assert_eq!(parse_cases(listing).unwrap(), [case]);
        assert_eq!(simulated_bugs(listing), [("raft", "two")]);
    }

    #[test]
    fn malformed_or_empty_listing_is_an_error() {
        assert!(parse_cases("fs one catches_one\n").is_err());
        assert!(parse_cases("").is_err());
    }
}
