//! `plumeria events`: prints the cluster's history.

use std::time::Duration;

use client::{
    config::Client,
    failure::{Failure, Outcome},
};
use monitor::Event;
use nodes::EventRing;
use server::{admin, read_events};
use world::World;

use super::default_cluster;
use crate::{
    args::monitor::Events,
    local_time,
    output::{self, Output},
};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) async fn run(
    world: &World,
    request: &Events,
    timeout: Duration,
    output: Output,
) -> Outcome {
    let parse = |text| local_time::parse_past(text, world.clock.wall().seconds);
    let since = request.since.as_deref().map(parse).transpose();
    let since = since.map_err(|problem| Failure::usage(format!("--since: {problem}")))?;
    let client = Client::find(default_cluster::locate(request.cluster.cluster.as_deref())?)?;
    let ring = EventRing(admin::catalog(world, &client, timeout)?);

    let (mut seen, mut events) = read_events(&ring, 0, usize::MAX).await?;
    if let Some((2.., oldest)) =
        events.first().filter(|(_, it)| since.is_some_and(|since| since < it.time))
    {
        output::notice(&format!(
            "note: the history reaches back only to {}",
            local_time::format(oldest.time)
        ));
    }
    events.retain(|(_, event)| since.is_none_or(|since| event.time >= since));
    if events.is_empty() && !request.follow {
        output.line("no event is recorded for that time");
    }
    print(&events, output);
    let mut was_reachable = true;
    while request.follow && !output::is_closed() {
        world.clock.sleep(POLL_INTERVAL).await;
        let read = read_events(&ring, seen, usize::MAX).await;
        let is_reachable = read.is_ok();
        match read {
            Ok((last, events)) => {
                print(&events, output);
                // The history begins again after a disaster recovery.
                seen = if last < seen { 0 } else { last };
            }
            Err(nodes::Error::Unreachable(_)) if was_reachable => {
                output::notice("warning: the cluster is unreachable; waiting for it");
            }
            Err(nodes::Error::Unreachable(_)) => {}
            Err(error) => return Err(error.into()),
        }
        was_reachable = is_reachable;
    }
    Ok(())
}

fn print(events: &[(u64, Event)], output: Output) {
    for (number, event) in events {
        output.json(&event.to_json(Some(*number)));
        output.line(&format!(
            "{}  {:12}  {}",
            local_time::format(event.time),
            event.label(),
            event.text()
        ));
    }
}
