//! Shows the background tasks and the limitations of a cluster's processes.

use std::collections::BTreeMap;

use monitor::{Limitation, Server, TaskState, Tasks};
use serde_json::{Value, json};
use server::doctor::check::Check;

use crate::output::{self, Output};

/// The roles of a process, and its tasks.
pub(super) type Process = (Vec<String>, Tasks);

fn each(processes: &[Process]) -> impl Iterator<Item = (String, &String, &TaskState)> {
    processes.iter().flat_map(|(roles, tasks)| {
        tasks.by_name.iter().map(move |(name, state)| (roles.join(", "), name, state))
    })
}

fn describe(state: &TaskState) -> String {
    match (state.failing_seconds, &state.last_error) {
        (_, None) => "running".to_owned(),
        (None, Some((age, cause))) => format!("running; failed {age} s ago: {cause}"),
        (Some(seconds), Some((_, cause))) => format!("failing for {seconds} s: {cause}"),
    }
}

pub(super) fn checks(processes: &[Process], servers: &[Server]) -> Vec<Check> {
    let failing = each(processes).filter(|(_, _, state)| state.failing_seconds.is_some());
    let warn = |(roles, name, state)| {
        Check::ok("tasks", format!("`{name}` of {roles} has been {}", describe(state)))
            .warning("correct the cause, and the task retries by itself")
    };
    let mut checks: Vec<Check> = failing.map(warn).collect();
    let names = servers.iter().map(Server::to_string);
    let silent: Vec<String> =
        names.filter(|name| !processes.iter().any(|(roles, _)| roles.contains(name))).collect();
    if !silent.is_empty() {
        let check = Check::ok("tasks", format!("no list from {}", silent.join(", ")));
        checks.push(check.warning("see the other findings"));
    }
    if checks.is_empty() && !processes.is_empty() {
        let count = each(processes).count();
        checks.push(Check::ok("tasks", format!("none of {count} reports a failure")));
    }
    checks.extend(limitations(processes));
    checks
}

/// One check for each limitation, with all processes that have it.
fn limitations(processes: &[Process]) -> impl Iterator<Item = Check> {
    let mut affected = BTreeMap::<&Limitation, Vec<String>>::new();
    for (roles, tasks) in processes {
        tasks
            .limitations
            .iter()
            .for_each(|it| affected.entry(it).or_default().extend_from_slice(roles));
    }
    affected.into_iter().map(|(Limitation { detail, remedy }, roles)| {
        let check = Check::ok("limitations", format!("{}: {detail}", roles.join(", ")));
        remedy.iter().fold(check, Check::warning)
    })
}

pub(super) fn print(processes: &[Process], output: Output) {
    for (roles, tasks) in processes {
        output.heading(&format!("tasks of {}", output::printable(&roles.join(", "))));
        for (name, state) in &tasks.by_name {
            output.line(&output::printable(&format!("  {name:31} {}", describe(state))));
        }
    }
}

pub(super) fn to_json(processes: &[Process]) -> Value {
    let row = |(process, name, state): (String, &String, &TaskState)| {
        let (age, cause) = state.last_error.clone().unzip();
        json!({
            "process": process,
            "name": name,
            "failing_seconds": state.failing_seconds,
            "last_error": cause,
            "last_error_seconds_ago": age,
        })
    };
    each(processes).map(row).collect()
}
