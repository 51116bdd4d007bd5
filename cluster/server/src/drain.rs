//! Moves the replicas off block servers, and removes the servers.

pub(crate) mod disks;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use blockstore::{
    ids::ServerId,
    map::{Change, ServerInfo, ServerState},
};
use client::{
    Connector,
    failure::{Failure, Kind, Outcome},
};
use world::World;

use self::disks::groups_left;
use crate::admin::{self, Connect, is_up};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The pause before a refused drain is requested again, or the journals are listed again.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The progress of a removal.
#[derive(Clone, Copy, Debug)]
pub enum Step<'a> {
    /// The replicas are still being moved.
    Draining {
        /// The groups that remain on the servers.
        groups: u32,
        /// The bytes that remain to be copied.
        bytes: u64,
        /// The bytes that are copied per second.
        rate: u64,
    },
    /// An empty server cannot be removed yet, for this reason.
    Waiting(&'a str),
    /// This block server has left the volume map.
    RemovedBlockServer(ServerId),
    /// This coordinator has left all Raft groups.
    RemovedCoordinator(u64),
}

/// Drains and removes the servers `ids`. One that is down from the start needs no drain, unless it has
/// the only copy of a group. Fails if nothing moves for `timeout`.
pub async fn remove_block_servers(
    world: &World,
    cluster: &dyn Connect,
    ids: &[u64],
    timeout: Duration,
    on_step: &impl Fn(Step<'_>),
) -> Outcome {
    remove_unless_restarting(world, cluster, (ids, BTreeSet::new()), timeout, on_step).await
}

/// As [`remove_block_servers`]. A server that was `running`, or has since renewed its lease, is never
/// taken for a dead one.
pub(crate) async fn remove_unless_restarting(
    world: &World,
    cluster: &dyn Connect,
    (ids, mut running): (&[u64], BTreeSet<ServerId>),
    timeout: Duration,
    on_step: &impl Fn(Step<'_>),
) -> Outcome {
    let (mut last, mut last_absent) = (None, None);
    let (mut changed_at, mut leases) = (world.clock.now(), BTreeMap::new());
    let on_wait = |reason: &str| on_step(Step::Waiting(reason));
    loop {
        let rows = admin::servers(world, cluster, timeout).await?;
        let all: Vec<ServerInfo> = rows.into_iter().map(|row| row.0).collect();
        for ServerInfo { server, lease_left, .. } in &all {
            if leases.insert(*server, *lease_left).is_some_and(|before| before < *lease_left) {
                running.insert(*server);
            }
        }
        let (mut groups, mut absent) = (None, None);
        for server in all.iter().filter(|server| ids.contains(&server.server.0)) {
            if groups_left(server).is_none() && running.contains(&server.server) {
                absent = Some(server.server);
                groups.get_or_insert(0);
            } else if step(world, cluster, server, timeout, on_wait).await? {
                on_step(Step::RemovedBlockServer(server.server));
            } else {
                *groups.get_or_insert(0) += groups_left(server).unwrap_or(0);
            }
        }
        let Some(groups) = groups else { break };
        if let Some(server) = absent {
            let now = world.clock.now();
            let reason = format!("block server {server} has stopped during its drain");
            let since = *last_absent.get_or_insert_with(|| {
                on_wait(&reason);
                now
            });
            if now.since(since) > timeout {
                let remedy = "start it again, and repeat this command. If it is lost for good, \
                              repeating the command now gives up its copies";
                return Err(Failure::new(Kind::Failed, format!("{reason}: {remedy}")));
            }
            changed_at = now;
            world.clock.sleep(POLL_INTERVAL).await;
            continue;
        }
        last_absent = None;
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
                     {}: `plumeria health` says if a server is down or lacks room. Then repeat this \
                     command, or cancel the drain with `plumeria server undrain`",
                    humantime::format_duration(timeout),
                    describe_backlog(groups, bytes)
                ),
            ));
        }
        on_step(Step::Draining { groups, bytes, rate: all.iter().map(|server| server.pace).sum() });
        world.clock.sleep(POLL_INTERVAL).await;
    }

    Ok(())
}

/// Takes the next step for one server. Returns whether it is now removed.
async fn step(
    world: &World,
    cluster: &dyn Connect,
    server: &ServerInfo,
    timeout: Duration,
    on_wait: impl FnOnce(&str),
) -> Outcome<bool> {
    let id: ServerId = server.server;
    let is_drained = server.state == ServerState::Draining && groups_left(server) == Some(0);
    if is_drained || groups_left(server).is_none() {
        admin::remove_block_server(world, cluster, id, timeout, on_wait).await?;
        return Ok(true);
    }
    if is_up(server) && server.state != ServerState::Draining {
        admin::change(world, cluster, Change::Drain(id), timeout).await?;
    }
    Ok(false)
}

/// Requests the drain. Retries a refusal while a newly added server, which could take the replicas,
/// has yet to register, and passes that server to `on_wait`.
pub async fn start(
    world: &World,
    cluster: &dyn Connect,
    server: u64,
    timeout: Duration,
    on_wait: impl Fn(ServerId),
) -> Outcome {
    let (deadline, mut announced) = (world.clock.now() + timeout, false);
    loop {
        // Listed first, because the new server may register just after the refusal.
        let servers = admin::servers(world, cluster, timeout).await?;
        let result = admin::change(world, cluster, Change::Drain(ServerId(server)), timeout).await;
        let Err(refusal) = result else { return Ok(()) };
        if refusal.kind != Kind::Failed || world.clock.now() >= deadline {
            return Err(refusal);
        }
        let exists = servers.iter().any(|row| row.0.server.0 == server);
        let expected = servers.iter().find(|row| row.0.state == ServerState::Expected);
        let Some(expected) = expected.filter(|_| exists) else { return Err(refusal) };
        if !std::mem::replace(&mut announced, true) {
            on_wait(expected.0.server);
        }
        world.clock.sleep(RETRY_INTERVAL).await;
    }
}

/// Waits until no journal has a replica on a server that has left its chains. Returns the number of
/// those that remain, which is zero unless `no_wait` is set.
pub async fn wait_for_journals(
    world: &World,
    connector: &Connector,
    server: u64,
    no_wait: bool,
    timeout: Duration,
    on_wait: impl Fn(&client::ActiveJournal),
) -> Outcome<u64> {
    let (deadline, mut shown) = (world.clock.now() + timeout, None);
    loop {
        let journals = match connector.evict_journals_from(ServerId(server)).await {
            // A chain may be stalled until a server's lease ends.
            Err(_) if !no_wait && world.clock.now() < deadline => {
                world.clock.sleep(RETRY_INTERVAL).await;
                continue;
            }
            journals => journals?,
        };
        let Some(journal) = journals.first().filter(|_| !no_wait) else {
            return Ok(journals.len() as u64);
        };
        if world.clock.now() >= deadline {
            let message = format!(
                "block server {} is not empty yet, because {journal}; see `plumeria health`, and \
                 try again",
                server
            );
            return Err(Failure::new(Kind::Failed, message));
        }
        if shown.replace(journal.clone()).as_ref() != Some(journal) {
            on_wait(journal);
        }
        world.clock.sleep(RETRY_INTERVAL).await;
    }
}

/// Describes the remaining work. Servers report no bytes for a group until its copy has begun.
pub fn describe_backlog(groups: u32, bytes: u64) -> String {
    let left = format!("{groups} placement group{}", if groups == 1 { "" } else { "s" });
    match bytes {
        0 => format!("{left} left"),
        bytes => format!("{left} left, {} to copy", monitor::format::bytes(bytes)),
    }
}
