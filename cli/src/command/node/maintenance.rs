//! `plumeria node maintain` and `plumeria node resume`.

use std::{cell::Cell, time::Duration};

use client::failure::Outcome;
use serde_json::json;
use server::node::maintenance::Target;
use world::World;
use world::shell::quoted;

use crate::{
    args::node::NodeTarget,
    command::{cert::timestamp, default_cluster},
    output::{self, Output},
};

/// The minimum time between two lines of progress.
const LINE_INTERVAL: Duration = Duration::from_secs(2);

async fn find<'a>(world: &'a World, target: &NodeTarget, timeout: Duration) -> Outcome<Target<'a>> {
    let (client, _) = default_cluster::connect(world, &target.cluster)?;
    Target::find(world, client, &target.node, timeout).await
}

/// Prints why a command waits, unless it has just done so.
fn waiting(world: &World, output: Output) -> impl Fn(&str) {
    let print_at = Cell::new(world.clock.now());
    move |reason| {
        if world.clock.now() >= print_at.get() {
            output.line(&format!("waiting: {}", output::printable(reason)));
            print_at.set(world.clock.now() + LINE_INTERVAL);
        }
    }
}

pub(super) async fn begin(
    world: &World,
    arguments: &NodeTarget,
    duration: Duration,
    timeout: Duration,
    output: Output,
) -> Outcome {
    let target = find(world, arguments, timeout).await?;
    let maintenance = target.begin(duration, waiting(world, output)).await?;
    let (Target { record, title, .. }, until) = (&target, timestamp(maintenance.until));
    output.json(&json!({
        "node": record.node,
        "name": record.machine.name,
        "state": "maintenance",
        "until": until,
    }));
    output.line(&format!(
        "{title} is safe to switch off; its data is not copied elsewhere until {until}"
    ));
    let cluster = arguments.cluster.cluster.as_deref().map(|path| quoted(path) + " ");
    output.line(&format!(
        "afterwards: plumeria node resume {}{}",
        cluster.unwrap_or_default(),
        record.node
    ));
    Ok(())
}

pub(super) async fn end(
    world: &World,
    arguments: &NodeTarget,
    no_wait: bool,
    timeout: Duration,
    output: Output,
) -> Outcome {
    let target = find(world, arguments, timeout).await?;
    target.end().await?;
    if !no_wait {
        target.wait_until_back(waiting(world, output)).await?;
    }
    let Target { record, title, .. } = &target;
    output.json(&json!({
        "node": record.node,
        "name": record.machine.name,
        "state": if no_wait { "resuming" } else { "up" },
    }));
    output.line(&match no_wait {
        true => format!(
            "the maintenance of {title} has ended; `plumeria health` says when it has caught up"
        ),
        false => format!("{title} is back, and has caught up"),
    });
    Ok(())
}
