//! Moves the replicas off a node's block servers, shows the progress, and removes the servers.

use std::time::Duration;

use blockstore::{
    ids::ServerId,
    map::{Change, ServerInfo, ServerState},
};
use client::{
    config::Client,
    failure::{Failure, Kind, Outcome},
};
use indicatif::{HumanDuration, ProgressBar};
use server::admin::{self, is_up};
use world::World;

use crate::{
    command::server::describe_backlog,
    output::{self, Output},
};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The minimum time between two lines of progress, when there is no terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(2);

/// Drains and removes the servers `ids`. One that is down needs no drain, unless it has the only
/// copy of a group. Fails if nothing moves for `timeout`.
pub(super) async fn remove_block_servers(
    world: &World,
    client: &Client,
    ids: &[u64],
    timeout: Duration,
    output: Output,
) -> Outcome {
    let spinner = if output.json { ProgressBar::hidden() } else { ProgressBar::new_spinner() };
    let (mut last, mut changed_at, mut print_at) = (None, world.clock.now(), world.clock.now());
    let on_wait = |reason: &str| {
        spinner.suspend(|| output.line(&format!("waiting: {}", output::printable(reason))));
    };
    loop {
        let rows = admin::servers(world, client, timeout).await?;
        let all: Vec<ServerInfo> = rows.into_iter().map(|row| row.0).collect();
        let mut groups = None;
        for server in all.iter().filter(|server| ids.contains(&server.server.0)) {
            if step(world, client, (server, timeout), on_wait).await? {
                spinner.suspend(|| output.line(&format!("removed block server {}", server.server)));
            } else {
                *groups.get_or_insert(0) += server.groups;
            }
        }
        let Some(groups) = groups else { break };
        let bytes: u64 = all.iter().map(|server| server.owed).sum();
        let now = world.clock.now();
        if last.replace((groups, bytes)) != Some((groups, bytes)) {
            changed_at = now;
        }
        if now.since(changed_at) > timeout {
            return Err(Failure::new(
                Kind::Failed,
                format!(
                    "the drain made no progress for {} and continues in the background with \
                     {}: see `plumeria server ls`, then repeat this command",
                    humantime::format_duration(timeout),
                    describe_backlog(groups, bytes)
                ),
            ));
        }
        let text = describe(groups, bytes, all.iter().map(|server| server.pace).sum());
        if !spinner.is_hidden() {
            spinner.set_message(text);
        } else if now >= print_at {
            output.line(&text);
            print_at = now + LINE_INTERVAL;
        }
        world.clock.sleep(POLL_INTERVAL).await;
    }
    spinner.finish_and_clear();
    Ok(())
}

/// Takes the next step for one server. Returns whether it is now removed.
async fn step(
    world: &World,
    client: &Client,
    (server, timeout): (&ServerInfo, Duration),
    on_wait: impl FnOnce(&str),
) -> Outcome<bool> {
    let id: ServerId = server.server;
    let is_drained = server.state == ServerState::Draining && server.groups == 0;
    if is_drained || matches!(server.state, ServerState::Down | ServerState::Expected) {
        admin::remove_block_server(world, client, id, timeout, on_wait).await?;
        return Ok(true);
    }
    if is_up(server) && server.state != ServerState::Draining {
        admin::change(world, client, Change::Drain(id), timeout).await?;
    }
    Ok(false)
}

fn describe(groups: u32, bytes: u64, rate: u64) -> String {
    let mut text = format!("draining: {}", describe_backlog(groups, bytes));
    if let Some(seconds) = bytes.checked_div(rate).filter(|_| bytes > 0) {
        let left = HumanDuration(Duration::from_secs(seconds));
        text += &format!(" at {}/s, about {left} left", output::bytes(rate));
    }
    text
}
