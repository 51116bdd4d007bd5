//! Bugs that are made on purpose, each of which a test must catch. The table of docs/reliability.md says which test; it is
//! the only place that does. The bugs that schedules of the simulator find are hunted by the simulator itself.

use std::{path::Path, process::Command};

use anyhow::{Context as _, Result, bail};

use crate::{run, seeded};

/// How nextest ends when a test has failed, and not when there is none or it cannot be built.
const TEST_FAILED: i32 = 100;

/// A bug, and the test that catches it.
#[derive(Debug, PartialEq, Eq)]
struct Row {
    bug: String,
    test: String,
}

/// The rows whose bug is caught by a test: its name is in backticks in the column `caught by`.
fn rows(text: &str) -> Vec<Row> {
    let cells = |line: &str| -> Vec<String> {
        line.trim().trim_matches('|').split('|').map(|cell| cell.trim().to_owned()).collect()
    };
    let mut columns = None;
    let mut rows = Vec::new();
    for line in text.lines() {
        if !line.starts_with('|') {
            columns = None;
            continue;
        }
        let cells = cells(line);
        let find = |name: &str| cells.iter().position(|cell| cell == name);
        if let (Some(bug), Some(test)) = (find("seeded bug"), find("caught by")) {
            columns = Some((bug, test));
        } else if let Some((bug, test)) = columns
            && let (Some(bug), Some(test)) = (cells.get(bug), cells.get(test))
            && let Some(test) = test.strip_prefix('`').and_then(|test| test.strip_suffix('`'))
        {
            rows.push(Row { bug: bug.clone(), test: test.to_owned() });
        }
    }
    rows
}

/// The tests that may catch a bug. Always of the whole workspace, or the crates of others would be compiled once more.
fn seeded_tests() -> Result<Command> {
    let mut command = seeded::Build::locate()?.cargo(&["nextest", "run", "--lib"]);
    command.args(["--test", "integration", "--test", "jobs", "--test", "model"]);
    Ok(command)
}

/// Runs one test, with a bug or without any; tells whether it passed.
fn passes(test: &str, bug: Option<&str>) -> Result<bool> {
    let mut command = seeded_tests()?;
    command.args(["--cargo-quiet", "--status-level", "none"]);
    command.arg("-E").arg(format!("test(/(^|::){test}$/)"));
    command.envs(bug.map(|bug| ("PLUMERIA_BUG", bug)));
    let ended = command.output().with_context(|| format!("start {command:?}"))?;
    match ended.status.code() {
        Some(0) => Ok(true),
        Some(TEST_FAILED) => Ok(false),
        _ => bail!("{test} was not run: {}", String::from_utf8_lossy(&ended.stderr)),
    }
}

/// Each bug that a test catches, or those named in `only`, must make its test fail, which passes without it.
pub(crate) fn check(root: &Path, only: &[String]) -> Result<()> {
    let path = root.join("docs/reliability.md");
    let text =
        std::fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
    let mut rows = rows(&text);
    if let Some(odd) = only.iter().find(|only| rows.iter().all(|row| row.bug != **only)) {
        bail!("docs/reliability.md names no test that catches {odd:?}");
    }
    rows.retain(|row| only.is_empty() || only.contains(&row.bug));
    let mut build = seeded_tests()?;
    build.arg("--no-run");
    run(build)?;
    let mut missed = Vec::new();
    for Row { bug, test } in rows {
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
    use super::{Row, rows};

    #[test]
    fn rows_with_a_test_are_read_and_those_of_schedules_are_not() {
        let text = "| other | caught by |\n|---|---|\n| no | `x` |\n\n| room | seeded bug | caught by |\n|---|---|---|\n\
                    | `a` | one | `catches_one` |\n| `a` | two | an invariant |\n";
        let row = Row { bug: "one".to_owned(), test: "catches_one".to_owned() };
        assert_eq!(rows(text), [row]);
    }
}
