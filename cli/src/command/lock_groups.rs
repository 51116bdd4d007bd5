//! `plumeria locks groups` and `plumeria locks move`: show and change the assignment of lock groups
//! to shards. Also dispatches plain `plumeria locks`.

use std::time::Duration;

use client::failure::{Failure, Kind, OrFail as _, Outcome};
use lockservice::{
    LockGroup, Shard,
    message::{GroupCommand, GroupReply, GroupRow, LoadRow},
    shards,
};
use serde_json::{Value, json};
use world::World;

use super::locks::{self, UNREACHABLE, service};
use crate::{
    args::{Cluster, LockGroups, Locks, MoveGroup},
    output::{self, Output},
};

/// How often a move in progress is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(crate) async fn run(world: &World, args: Locks, timeout: Duration, output: Output) -> Outcome {
    match (args.command, args.cluster) {
        (Some(LockGroups::Groups(cluster)), _) => show(world, &cluster, timeout, output).await,
        (Some(LockGroups::Move(request)), _) => start_move(world, &request, timeout, output).await,
        (None, Some(cluster)) => {
            locks::locks(world, &Cluster { cluster: cluster.into() }, args.ranges, timeout, output)
                .await
        }
        (None, None) => Err(Failure::usage("the CLUSTER argument is required")),
    }
}

async fn show(world: &World, cluster: &Cluster, timeout: Duration, output: Output) -> Outcome {
    let service = service(world, cluster)?;
    let (count, rows) = shards::groups(service, world.clock.now() + timeout)
        .await
        .or_fail(Kind::Unreachable, || UNREACHABLE.into())?;
    let groups: Vec<Value> = rows.iter().map(row_json).collect();
    output.json(&json!({ "shards": count, "groups": groups }));
    output.heading(&format!("{} lock groups on {}", rows.len(), output::count(count, "shard")));
    let header = ["group", "shard", "last move", "ranges held", "waiters", "requests", "moving to"];
    output.table(&header, rows.iter().map(cells).collect());
    Ok(())
}

async fn start_move(
    world: &World,
    request: &MoveGroup,
    timeout: Duration,
    output: Output,
) -> Outcome {
    let service = service(world, &request.cluster)?;
    let Some(group) = LockGroup::new(request.group) else {
        let last = LockGroup::COUNT - 1;
        return Err(Failure::usage(format!("no such lock group: valid groups are 0 to {last}")));
    };
    let (deadline, to) = (world.clock.now() + timeout, Shard(request.shard));
    let reply = service
        .direct(GroupCommand::Move { group, to }, deadline)
        .await
        .or_fail(Kind::Unreachable, || UNREACHABLE.into())?;
    if reply != GroupReply::Done {
        let assignment = service.groups(deadline).await;
        let count = assignment.map_or(0, |assignment| assignment.shards);
        return Err(Failure::new(
            Kind::Failed,
            format!(
                "cannot move group {} to shard {}: the cluster has {} (0 to \
                 {}), and an earlier move of the group must finish first (see `plumeria locks \
                 groups`)",
                request.group,
                request.shard,
                output::count(count, "shard"),
                count.saturating_sub(1)
            ),
        ));
    }
    while world.clock.now() < deadline {
        let assignment =
            service.groups(deadline).await.or_fail(Kind::Unreachable, || UNREACHABLE.into())?;
        let has_arrived = |row: &&GroupRow| row.group == group && row.moving.is_none();
        if let Some(row) = assignment.groups.iter().find(has_arrived) {
            output.json(&json!({ "group": request.group, "shard": row.shard.0, "move": row.by.0 }));
            output.line(&format!("group {} is served by shard {}", request.group, row.shard.0));
            return Ok(());
        }
        world.clock.sleep(POLL_INTERVAL).await;
    }
    Err(Failure::new(
        Kind::Unreachable,
        "timed out waiting for the move, which continues in the background: see `plumeria \
         locks groups`",
    ))
}

fn cells((row, load): &(GroupRow, LoadRow)) -> Vec<String> {
    vec![
        row.group.number().to_string(),
        row.shard.0.to_string(),
        row.by.0.to_string(),
        load.spans.to_string(),
        load.waiters.to_string(),
        load.asked.to_string(),
        row.moving.map_or_else(|| "-".to_owned(), |(to, _)| to.0.to_string()),
    ]
}

fn row_json((row, load): &(GroupRow, LoadRow)) -> Value {
    json!({
        "group": row.group.number(),
        "shard": row.shard.0,
        "move": row.by.0,
        "moving_to": row.moving.map(|(to, _)| to.0),
        "spans": load.spans,
        "waiting": load.waiters,
        "asked": load.asked,
    })
}
