//! Explains why a cluster is unreachable.
//!
//! The clients of the services retry until a deadline, and then know only that it has passed. This
//! module asks each coordinator directly, and reports what happened.

mod verdict;

use std::{collections::BTreeMap, io::ErrorKind, time::Duration};

use futures_util::future::join_all;
use replica::GroupReport;
use wire::{Identity, Role};
use world::{Address, Time, World};

use self::verdict::{Cause, Probe, Vote};
use crate::{
    config::Client,
    coordinators::members_file::known_coordinators,
    failure::{Failure, Kind, Outcome},
    remote::Remote,
};

/// The time that one coordinator has to answer.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The time for the second connection, which finds out why the first has failed.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a command waits before it reports that no coordinator accepts it.
const WARNING_DELAY: Duration = Duration::from_secs(2);

/// Runs a command. If it fails because the cluster is unreachable, replaces its error with the
/// cause.
pub async fn explain_failure<T>(
    world: &World,
    client: &Client,
    command: impl Future<Output = Outcome<T>>,
) -> Outcome<T> {
    let result = warn_if_rejected(world, client, command).await;
    let Err(failure @ Failure { kind: Kind::Unreachable, .. }) = result else { return result };
    match verdict::explain(&probe_cluster(world, client).await) {
        Some(cause) => {
            Err(Failure::new(Kind::Unreachable, format!("the cluster is unreachable: {cause}")))
        }
        None => Err(failure),
    }
}

/// Runs a command, and logs a warning if it is waiting although no coordinator accepts it.
pub async fn warn_if_rejected<T>(
    world: &World,
    client: &Client,
    command: impl Future<Output = T>,
) -> T {
    let warn = async {
        world.clock.sleep(WARNING_DELAY).await;
        let probes = probe_cluster(world, client).await;
        if verdict::is_rejected(&probes)
            && let Some(cause) = verdict::explain(&probes)
        {
            tracing::warn!("waiting until --timeout: {cause}");
        }
        std::future::pending().await
    };
    tokio::select! {
        biased;
        result = Box::pin(command) => result,
        result = Box::pin(warn) => result,
    }
}

/// Probes the known coordinators, and then the other members that they report.
async fn probe_cluster(world: &World, client: &Client) -> Vec<Probe> {
    let Ok(Remote { me, .. }) = Remote::new(world, client, Role::Tool, 0) else {
        return Vec::new();
    };
    // Reversed, so that a stored address overrides the seed of the same node.
    let seeds =
        known_coordinators(world, client).into_iter().rev().map(|peer| (peer.node, peer.address));
    let (mut probes, mut members) = probe_all(world, me, seeds.collect()).await;
    members
        .retain(|node, _| !probes.iter().any(|probe| probe.node == *node && probe.reply.is_ok()));
    members.retain(|_, address| !probes.iter().any(|probe| probe.address == address.to_string()));
    probes.extend(probe_all(world, me, members).await.0);
    probes
}

/// Also returns the addresses of the members that the coordinators report.
async fn probe_all(
    world: &World,
    me: Identity,
    nodes: BTreeMap<u64, Address>,
) -> (Vec<Probe>, BTreeMap<u64, Address>) {
    let deadline = world.clock.now() + PROBE_TIMEOUT;
    let replies = join_all(nodes.values().map(|address| ask(world, me, address, deadline))).await;
    let book = replies.iter().flatten().flatten().flat_map(|report| &report.book);
    let members =
        book.filter_map(|(node, address)| Some((node.0, address.parse().ok()?))).collect();
    let probe = |((node, address), reply): ((u64, Address), Result<Vec<GroupReport>, Cause>)| {
        let first = reply.iter().flatten().next();
        Probe {
            node: first.map_or(node, |report| report.status.me.0),
            address: address.to_string(),
            reply: reply.map(|reports| reports.iter().map(vote).collect()),
        }
    };
    (nodes.into_iter().zip(replies).map(probe).collect(), members)
}

fn vote(GroupReport { status, .. }: &GroupReport) -> Vote {
    Vote {
        group: status.group.0,
        is_leader: matches!(status.role, replica::Role::Leader { .. }),
        voters: status.voters.iter().map(|node| node.0).collect(),
        rebuilding: status.rebuilding,
        stopped: status.stopped.clone(),
    }
}

async fn ask(
    world: &World,
    me: Identity,
    address: &Address,
    deadline: Time,
) -> Result<Vec<GroupReport>, Cause> {
    // The call's own deadline is later, because gRPC reports its expiry as a cancellation.
    let call = replica::fetch_status(world, me, address, deadline + PROBE_TIMEOUT);
    let status = world.until(deadline, call).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
    let cause = match status {
        Ok(reports) => return Ok(reports),
        Err(wire::Error::Refused { reason, .. }) => return Err(Cause::Rejected(reason)),
        Err(wire::Error::Unreachable { reason, .. }) => Cause::Handshake(reason),
        Err(wire::Error::Deadline { .. }) => Cause::NoReply,
        Err(other) => Cause::Protocol(other.to_string()),
    };
    Err(connect(world, address).await.err().unwrap_or(cause))
}

/// Connects without a protocol, which yields the operating system's error code.
async fn connect(world: &World, address: &Address) -> Result<(), Cause> {
    let resolved = world.until(world.clock.now() + CONNECT_TIMEOUT, world::resolve(address)).await;
    resolved.map_err(|_| Cause::LookupTimeout)?.map_err(|it| Cause::Unresolved(it.to_string()))?;
    let connected = world.until(world.clock.now() + CONNECT_TIMEOUT, world.net.connect(address));
    let Err(error) = connected.await.map_err(|_| Cause::ConnectTimeout)? else { return Ok(()) };
    Err(match error.kind() {
        ErrorKind::ConnectionRefused => Cause::ConnectionRefused,
        ErrorKind::NotFound if matches!(address, Address::Unix(_)) => Cause::NoSocket,
        ErrorKind::PermissionDenied if matches!(address, Address::Unix(_)) => Cause::SocketDenied,
        ErrorKind::TimedOut => Cause::ConnectTimeout,
        _ => Cause::Network(error.to_string()),
    })
}
