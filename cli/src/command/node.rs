//! `plumeria node`: lists, removes and revokes the machines of a secured cluster.

mod list;

use std::{cell::Cell, time::Duration};

use client::failure::Outcome;
use indicatif::{HumanDuration, ProgressBar};
use serde_json::json;
use server::{
    drain::{Step, describe_backlog},
    node::removal::Target,
};
use world::World;

use super::default_cluster;
use crate::{
    args::node::{NodeCommand, NodeTarget},
    output::{self, Output},
};

/// The minimum time between two lines of progress, when there is no terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) async fn run(
    world: &World,
    command: &NodeCommand,
    timeout: Duration,
    output: Output,
) -> Outcome {
    match command {
        NodeCommand::Ls { cluster, all } => {
            let (client, _) = default_cluster::connect(world, cluster)?;
            list::run(world, &client, *all, timeout, output).await
        }
        NodeCommand::Remove { target, force } => {
            remove(world, &find(world, target, timeout).await?, *force, output).await
        }
        NodeCommand::Revoke { target, force } => {
            revoke(&find(world, target, timeout).await?, *force, output).await
        }
    }
}

async fn find<'a>(world: &'a World, target: &NodeTarget, timeout: Duration) -> Outcome<Target<'a>> {
    let (client, tls) = default_cluster::connect(world, &target.cluster)?;
    Target::find(world, client, &tls, &target.node, timeout).await
}

async fn remove(world: &World, target: &Target<'_>, force: bool, output: Output) -> Outcome {
    let spinner = if output.json { ProgressBar::hidden() } else { ProgressBar::new_spinner() };
    let print = |text: &str| spinner.suspend(|| output.line(text));
    let print_at = Cell::new(world.clock.now());
    let on_step = |step: Step<'_>| match step {
        Step::Draining { groups, bytes, rate } => {
            let text = describe(groups, bytes, rate);
            if !spinner.is_hidden() {
                spinner.set_message(text);
            } else if world.clock.now() >= print_at.get() {
                output.line(&text);
                print_at.set(world.clock.now() + LINE_INTERVAL);
            }
        }
        Step::Waiting(reason) => print(&format!("waiting: {}", output::printable(reason))),
        Step::RemovedBlockServer(id) => print(&format!("removed block server {id}")),
        Step::RemovedCoordinator(id) => print(&format!("removed coordinator {id}")),
        _ => {}
    };
    target.remove(force, on_step).await?;
    spinner.finish_and_clear();
    let Target { record, title, .. } = target;
    output.json(&json!({ "node": record.node, "name": record.machine.name, "state": "removed" }));
    let key = if record.coordinator().is_some() { ", which holds the CA's key," } else { "" };
    let disks = if record.block_servers().is_empty() { "" } else { " and its disks" };
    output.line(&format!("removed {title}; its node directory{key}{disks} can be deleted"));
    Ok(())
}

fn describe(groups: u32, bytes: u64, rate: u64) -> String {
    let mut text = format!("draining: {}", describe_backlog(groups, bytes));
    if let Some(seconds) = bytes.checked_div(rate).filter(|_| bytes > 0) {
        let left = HumanDuration(Duration::from_secs(seconds));
        text += &format!(" at {}/s, about {left} left", output::bytes(rate));
    }
    text
}

async fn revoke(target: &Target<'_>, force: bool, output: Output) -> Outcome {
    target.revoke(force).await?;
    let Target { record, title, .. } = target;
    let has_servers = record.coordinator().is_some() || !record.block_servers().is_empty();
    output.json(&json!({ "node": record.node, "name": record.machine.name, "state": "revoked" }));
    output.line(&format!("revoked {title}; it is cut off within one lease"));
    if has_servers && !record.removed {
        output.line(&format!("next: plumeria node remove {}", record.node));
    }
    if record.coordinator().is_some() {
        output.line("the machine still has the CA's key: replace the CA if it was stolen");
    }
    Ok(())
}
