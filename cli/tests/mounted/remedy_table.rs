//! Runs a table of faults. Each row causes one, waits until `health` names it, follows the printed
//! remedy, and waits until the cluster is healthy again.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::{
    harness::{describe, eventually, plumeria, program},
    timers,
};

/// A running cluster.
pub(crate) trait Site {
    /// The CLUSTER argument of `health`.
    fn cluster(&self) -> String;

    /// Runs `command` on `machine`, or else where `health` ran. Returns the exit code and the output.
    fn execute(&mut self, command: &str, machine: Option<&str>) -> (Option<i32>, String) {
        assert_eq!(machine, None, "{command}");
        shell(command, &self.cluster())
    }
}

/// What an operator does after reading a remedy.
pub(crate) enum Step<S> {
    /// Runs the next printed command that contains this text, and expects this exit code.
    Run(&'static str, i32),
    /// Does what the remedy asks for with these words.
    Do(&'static str, fn(&mut S)),
}

/// A fault, and the problems that `health` must report in turn, each with the steps of its remedy.
pub(crate) struct Row<S: 'static> {
    pub(crate) cause: fn(&mut S),
    pub(crate) problems: &'static [(&'static str, &'static [Step<S>])],
}

/// Runs a shell command on a machine whose default cluster is `cluster`.
pub(crate) fn shell(command: &str, cluster: &str) -> (Option<i32>, String) {
    let script = format!("plumeria() {{ \"$PROGRAM\" \"$@\"; }}; {command}");
    let mut shell = timers::command("bash");
    shell
        .args(["-o", "pipefail", "-c", &script])
        .env("PROGRAM", program())
        .env("PLUMERIA_CLUSTER", cluster);
    shell.env("PLUMERIA_BACKUP_KEY_FILE", format!("{cluster}.backup-key"));
    let output = shell.output().unwrap();
    (output.status.code(), describe(&output))
}

/// The first problem with `code`, or else what `health` has printed.
pub(crate) fn problem(cluster: &str, code: &str) -> Result<Value, String> {
    let output = plumeria(&["health", cluster, "--json"]);
    let health: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    let found = health["problems"].as_array().into_iter().flatten().find(|it| it["code"] == code);
    assert!(found.is_none() || !output.status.success(), "{}", describe(&output));
    found.cloned().ok_or_else(|| format!("no {code}: {}", describe(&output)))
}

pub(crate) fn await_healthy(cluster: &str) {
    eventually(|| {
        let output = plumeria(&["health", cluster]);
        output.status.success().then_some(()).ok_or_else(|| describe(&output))
    });
}

/// The commands in `remedy`, each with the machine that follows it after `on`.
fn commands(remedy: &str) -> Vec<(&str, Option<&str>)> {
    let parts: Vec<&str> = remedy.split('`').skip(1).collect();
    let pairs = parts.as_chunks::<2>().0.iter().map(|pair| {
        let place = pair[1].strip_prefix(" on ");
        (pair[0], place.and_then(|text| text.split([' ', ',', ';', '.']).next()))
    });
    pairs.collect()
}

fn follow<S: Site>(site: &mut S, remedy: &str, steps: &[Step<S>]) {
    let mut commands = commands(remedy).into_iter();
    for step in steps {
        match step {
            Step::Run(text, expected) => {
                let found = commands.find(|(command, _)| command.contains(text));
                let (command, machine) = found.unwrap_or_else(|| panic!("no {text} in {remedy}"));
                let (code, output) = site.execute(command, machine);
                assert_eq!(code, Some(*expected), "{command}: {output}");
            }
            Step::Do(words, action) => {
                assert!(remedy.contains(words), "no {words:?} in {remedy}");
                action(site);
            }
        }
    }
}

/// Runs `rows` in order, on a cluster that has no other fault.
pub(crate) fn run<S: Site>(site: &mut S, rows: &[Row<S>]) {
    for row in rows {
        (row.cause)(site);
        for (code, steps) in row.problems {
            // A remedy can change while the cluster learns of the fault, as when a second server is
            // found to be down.
            let remedy = eventually(|| {
                let problem = problem(&site.cluster(), code)?;
                let remedy = problem["remedy"].as_str().unwrap();
                let mentions =
                    |(Step::Run(text, _) | Step::Do(text, _)): &Step<S>| remedy.contains(text);
                steps
                    .iter()
                    .all(mentions)
                    .then(|| remedy.to_owned())
                    .ok_or_else(|| problem.to_string())
            });
            eprintln!("{code}: {remedy}");
            follow(site, &remedy, steps);
        }
        await_healthy(&site.cluster());
    }
}

/// The codes whose remedies `rows` follow.
pub(crate) fn codes<S>(rows: &[Row<S>]) -> Vec<&'static str> {
    rows.iter().flat_map(|row| row.problems).map(|(code, _)| *code).collect()
}

#[test]
fn every_problem_has_a_row() {
    let tables = [
        crate::members::remedies::codes(),
        crate::nodes::remedies::codes(),
        crate::csi::operation::codes(),
    ];
    let mut tested: BTreeSet<&str> = tables.concat().into_iter().collect();
    // These rows need network namespaces and loop disks.
    let half_failures = include_str!("../../../scripts/scenarios/half-failures/faults.py");
    tested.extend(half_failures.split("code=\"").skip(1).filter_map(|it| it.split('"').next()));
    assert!(tested.remove("mount_silent"), "that one is only advice");
    assert_eq!(tested, monitor::Problem::CODES.iter().copied().collect());
}
