//! `plumeria server scrub`: starts scrubs on the block servers, and follows their progress.

mod report;

use std::time::Duration;

use blockstore::{
    BLOCK,
    map::ServerState,
    scrub::{Command, Status, rpc},
};
use client::{
    config::Client,
    failure::{Failure, Kind, Outcome},
    remote::Remote,
};
use futures_util::future::join_all;
use runtime::signals;
use server::admin::{self, rows::ServerRow};
use wire::bulk;
use world::World;

use self::report::Row;
use crate::{
    args::check::Scrub,
    output::{self, Output},
};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The timeout of one request to a block server.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// A server gives up on a group after a minute, so a longer time without progress is a failure.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);

/// A server that stops this often at the same place in its pass cannot read its disk.
const MAX_STOPS: u32 = 3;

/// A block server that the command is about.
struct Target {
    node: u64,
    /// `None` if the server is down.
    connection: Option<bulk::Client>,
}

impl Target {
    async fn call(&self, world: &World, command: Command) -> Result<Status, String> {
        let connection = self.connection.as_ref().ok_or("the server is down")?;
        let reply = rpc::call(connection, command, world.clock.now() + REQUEST_TIMEOUT).await;
        let status = reply.map_err(|error| error.to_string())?;
        status.ok_or_else(|| "the server runs a release without scrubbing".to_owned())
    }

    /// Polls until the pass of `started` has ended. A server that restarts resumes its pass, so it
    /// may be silent for `timeout`.
    async fn follow(
        &self,
        world: &World,
        started: Status,
        (timeout, bar): (Duration, &indicatif::ProgressBar),
    ) -> Result<Status, String> {
        let (number, mut status) = (started.passes, started);
        let (mut answered, mut progressed, mut shown) = (world.clock.now(), world.clock.now(), 0);
        let (mut furthest, mut stops, mut was_silent) = (0, 0, false);
        bar.inc_length(status.stored_blocks.saturating_mul(BLOCK));
        while let Some(pass) = status.running.as_ref().filter(|pass| pass.number == number) {
            let done = pass.blocks.saturating_mul(BLOCK);
            bar.inc(done.saturating_sub(std::mem::replace(&mut shown, done)));
            world.clock.sleep(POLL_INTERVAL).await;
            let (reply, now) = (self.call(world, Command::Status).await, world.clock.now());
            if pass.cursor > furthest {
                (furthest, stops) = (pass.cursor, 0);
            }
            stops += u32::from(reply.is_err() && !was_silent);
            was_silent = reply.is_err();
            match reply {
                Err(_) if stops >= MAX_STOPS => {
                    return Err("the server keeps stopping: see `plumeria health`".to_owned());
                }
                Ok(current) if current.running != status.running => {
                    (status, answered, progressed) = (current, now, now);
                }
                Ok(_) if now.since(progressed) > STALL_TIMEOUT.max(timeout) => {
                    return Err("the scrub makes no progress: see `plumeria status`".to_owned());
                }
                Ok(_) => answered = now,
                Err(error) if now.since(answered) > timeout => return Err(error),
                Err(_) => {}
            }
        }
        let is_finished = status.last.as_ref().is_some_and(|pass| pass.number == number);
        if is_finished { Ok(status) } else { Err("the scrub was cancelled".to_owned()) }
    }
}

pub(crate) async fn run(world: &World, args: &Scrub, timeout: Duration, output: Output) -> Outcome {
    let client = Client::find(&args.cluster)?;
    let targets = targets(world, &client, &args.server, timeout).await?;
    let command = match args {
        Scrub { status: true, .. } => Command::Status,
        Scrub { cancel: true, .. } => Command::Cancel,
        _ => Command::Start,
    };
    let waits = command == Command::Start && !args.no_wait;
    let bar = output::bytes_bar(0, waits && !output.json);
    let scrub = async |target: &Target| {
        let status = match target.call(world, command).await {
            Ok(started) if waits => target.follow(world, started, (timeout, &bar)).await,
            status => status,
        };
        Row { node: target.node, status }
    };
    let rows = tokio::select! {
        biased;
        _ = signals::interrupted() => {
            let message = "the scrub continues: --status shows it, and --cancel ends it";
            return Err(Failure::new(Kind::Interrupted, message));
        }
        rows = join_all(targets.iter().map(scrub)) => rows,
    };
    bar.finish_and_clear();
    let files = if waits || args.status {
        Some(report::damaged_files(world, &client, &rows, timeout).await)
    } else {
        None
    };
    report::print(world, &rows, files, output)
}

async fn targets(
    world: &World,
    client: &Client,
    wanted: &[u64],
    timeout: Duration,
) -> Outcome<Vec<Target>> {
    let me = Remote::new(world, client, wire::Role::Tool, 0)?.me;
    let mut servers = admin::servers(world, client, timeout).await?;
    if let Some(node) = wanted.iter().find(|node| servers.iter().all(|it| it.0.server.0 != **node))
    {
        let message = format!("there is no block server {node}: see `plumeria server ls`");
        return Err(Failure::usage(message));
    }
    servers.retain(|row| wanted.is_empty() || wanted.contains(&row.0.server.0));
    let target = |row: ServerRow| {
        let info = row.0;
        let may_be_up = !matches!(info.state, ServerState::Down | ServerState::Expected);
        let address = info.address.filter(|_| may_be_up);
        let connection = address.map(|address| bulk::Client::new(world, me, address));
        Target { node: info.server.0, connection }
    };
    Ok(servers.into_iter().map(target).collect())
}
