//! `plumeria doctor`: checks this machine and a cluster, and writes a support bundle.

mod cluster;
mod tasks;

use std::time::Duration;

use client::failure::{Kind, Outcome};
use serde_json::json;
use server::doctor::{
    bundle,
    check::{Check, Level},
    machine,
};
use world::World;

use super::default_cluster;
use crate::{
    args::monitor::Doctor,
    exit,
    output::{self, Output},
};

pub(crate) async fn run(
    world: &World,
    doctor: &Doctor,
    timeout: Duration,
    output: Output,
) -> Outcome {
    let mut checks = machine::checks();
    print("this machine", &checks, output);
    let name = default_cluster::locate(doctor.cluster.cluster.as_deref()).ok();
    let (mut evidence, mut processes) = (Vec::new(), Vec::new());
    if let Some(name) = &name {
        let examined = cluster::examine(world, name, timeout).await;
        print("the cluster", &examined.checks, output);
        checks.extend(examined.checks);
        (evidence, processes) = (examined.evidence, examined.processes);
    } else {
        output.line("no cluster was checked: pass CLUSTER, or set PLUMERIA_CLUSTER");
    }
    if doctor.tasks {
        tasks::print(&processes, output);
    }
    let mut json = json!({ "checks": checks, "tasks": tasks::to_json(&processes) });
    if let Some(file) = &doctor.bundle {
        evidence.push(("doctor.json".to_owned(), format!("{json:#}")));
        let entries = bundle::write(file, name.as_deref(), evidence)?;
        output.line(&format!(
            "wrote {} with {}; it has host names, addresses and paths, but no keys, tokens or file contents",
            file.display(),
            output::count(entries.len() as u64, "file"),
        ));
        json["bundle"] = json!({ "path": file.to_string_lossy(), "files": entries });
    }
    output.json(&json);
    let count = |level| checks.iter().filter(|check| check.level == level).count() as u64;
    let (errors, warnings) = (count(Level::Error), count(Level::Warning));
    output.heading(&format!(
        "{}, {}",
        output::count(errors, "error"),
        output::count(warnings, "warning")
    ));
    if errors == 0 { Ok(()) } else { Err(exit::reported(Kind::Failed)) }
}

fn print(title: &str, checks: &[Check], output: Output) {
    output.heading(title);
    for check in checks {
        let level = match check.level {
            Level::Ok => "ok",
            Level::Warning => "warning",
            _ => "error",
        };
        output.line(&format!("  {level:8} {}: {}", check.name, output::printable(&check.detail)));
        if let Some(remedy) = &check.remedy {
            output.line(&format!("  {:8} remedy: {}", "", output::printable(remedy)));
        }
    }
}
