//! `cargo xtask bugs`: enables each seeded bug in turn and checks that its test fails.
//!
//! The list comes from `plumeria-sim --list-bugs`. Bugs that only the simulator catches are covered
//! by `cargo xtask soak` instead.

use std::process::Command;

use anyhow::{Context as _, Result, bail};

use crate::{cargo::run, seeded};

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

fn list_cases() -> Result<Vec<Case>> {
    let mut command = seeded::Build::locate()?.simulator()?;
    command.arg("--list-bugs");
    let output = command.output().with_context(|| format!("start {command:?}"))?;
    if !output.status.success() {
        bail!("{command:?} failed: {}", String::from_utf8_lossy(&output.stderr));
    }
    parse_cases(&String::from_utf8_lossy(&output.stdout))
}

/// A nextest command for the test targets that catch bugs. It selects the whole workspace, because
/// selecting one package would change the features of third-party crates and rebuild them.
fn seeded_tests() -> Result<Command> {
    let mut command = seeded::Build::locate()?.cargo(&["nextest", "run", "--lib"]);
    command.args(["--test", "integration", "--test", "jobs", "--test", "model"]);
    Ok(command)
}

/// Runs one test, with `bug` enabled if given, and returns whether the test passed.
fn passes(test: &str, bug: Option<&str>) -> Result<bool> {
    let mut command = seeded_tests()?;
    command.args(["--cargo-quiet", "--status-level", "none"]);
    command.arg("-E").arg(format!("test(/(^|::){test}$/)"));
    command.envs(bug.map(|bug| ("PLUMERIA_BUG", bug)));
    let output = command.output().with_context(|| format!("start {command:?}"))?;
    match output.status.code() {
        Some(0) => Ok(true),
        Some(TEST_FAILED) => Ok(false),
        _ => bail!("{test} was not run: {}", String::from_utf8_lossy(&output.stderr)),
    }
}

/// Checks that each bug's test passes without the bug and fails with it. A non-empty `only` selects
/// bugs by name.
pub(crate) fn check(only: &[String]) -> Result<()> {
    let mut cases = list_cases()?;
    if let Some(unknown) = only.iter().find(|name| cases.iter().all(|case| case.bug != **name)) {
        bail!("no test catches a bug named {unknown:?}; see `plumeria-sim --list-bugs`");
    }
    cases.retain(|case| only.is_empty() || only.contains(&case.bug));
    let mut build = seeded_tests()?;
    build.arg("--no-run");
    run(build)?;
    let mut missed = Vec::new();
    for Case { bug, test } in cases {
        if !passes(&test, None)? {
            bail!("{test} fails without any bug");
        }
        let caught = !passes(&test, Some(&bug))?;
        println!("{bug:24} {} {test}", if caught { "caught by" } else { "NOT CAUGHT by" });
        if !caught {
            missed.push(bug);
        }
    }
    if missed.is_empty() { Ok(()) } else { bail!("not caught: {}", missed.join(", ")) }
}

#[cfg(test)]
mod tests {
    use super::{Case, parse_cases};

    #[test]
    fn simulator_only_bugs_are_skipped() {
        let listing = "fs\tone\tcatches_one\ta description\nraft\ttwo\t-\tanother\n";
        let case = Case { bug: "one".to_owned(), test: "catches_one".to_owned() };
        assert_eq!(parse_cases(listing).unwrap(), [case]);
    }

    #[test]
    fn malformed_or_empty_listing_is_an_error() {
        assert!(parse_cases("fs one catches_one\n").is_err());
        assert!(parse_cases("").is_err());
    }
}
