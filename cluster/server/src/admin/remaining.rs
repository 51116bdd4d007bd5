//! Collects the facts about the remaining servers, before an operator takes others out of service.
//!
//! A server with a hung disk still counts as up, and one that leaves may relay between two others.

use std::{collections::BTreeSet, time::Duration};

use blockstore::{RoomOfServer, ids::ServerId, protocol::identity::MapStatus};
use client::{
    config::Client,
    failure::{Failure, Kind, Outcome},
};
use futures_util::future::join_all;
use metrics::catalog;
use monitor::{DiskFault, Finding, Role, Server};
use nodes::NodeRecord;
use world::{Address, World};

use super::{
    cluster_state::ClusterState,
    leaving::{Departure, Facts, Leaving, Member},
    map_status,
    observer::{Contents, LEADER_TIMEOUT, Observation, Observer},
};

/// A server that is only busy passes the check within this time.
const BUSY_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Fails unless coordinator `id` may be removed.
pub async fn check_without_coordinator(world: &World, client: &Client, id: u64) -> Outcome {
    let leaving = Leaving { coordinator: Some(id), block_servers: Vec::new() };
    check_without(world, client, (&leaving, Departure::Removal), LEADER_TIMEOUT).await.map(drop)
}

/// Fails unless block server `id` may be drained and removed. A fault of another server only delays
/// the drain, and must not keep a failing disk in the cluster. Returns the server if it serves.
pub(crate) async fn check_without_disk(
    world: &World,
    client: &Client,
    id: u64,
    timeout: Duration,
) -> Outcome<BTreeSet<ServerId>> {
    let leaving = Leaving { coordinator: None, block_servers: vec![id] };
    let map = map_status(world, client, timeout).await?;
    let facts = collect(world, client, (&leaving, &map), timeout).await?;
    decide(&facts, &leaving, Departure::Removal)
}

/// As [`check_without_disk`], as if another disk that holds `capacity` bytes had been added beside it.
pub(crate) async fn check_with_other_disk(
    world: &World,
    client: &Client,
    id: u64,
    capacity: u64,
    timeout: Duration,
) -> Outcome {
    let leaving = Leaving { coordinator: None, block_servers: vec![id] };
    let map = map_status(world, client, timeout).await?;
    let mut facts = collect(world, client, (&leaving, &map), timeout).await?;
    let unused = facts.block_servers.keys().last().map_or(0, |last| last.saturating_add(1));
    facts.block_servers.insert(unused, Member { is_up: true, ..Member::default() });
    if let Some(old) = facts.room.servers.get(&ServerId(id)) {
        let new = RoomOfServer { domain: old.domain.clone(), capacity };
        facts.room.servers.insert(ServerId(unused), new);
    }
    decide(&facts, &leaving, Departure::Removal).map(drop)
}

/// Fails unless all servers of a node may leave. Returns those of its block servers that serve.
pub(crate) async fn check_without_node(
    world: &World,
    client: &Client,
    (node, departure): (&NodeRecord, Departure),
    timeout: Duration,
) -> Outcome<BTreeSet<ServerId>> {
    let leaving = Leaving { coordinator: node.coordinator(), block_servers: node.block_servers() };
    check_without(world, client, (&leaving, departure), timeout).await
}

#[world::compile_once]
async fn check_without(
    world: &World,
    client: &Client,
    (leaving, departure): (&Leaving, Departure),
    timeout: Duration,
) -> Outcome<BTreeSet<ServerId>> {
    let observer = Observer::new(world, client)?;
    let Observation { state, conditions, contents, .. } = observer.observe(timeout).await;
    let contents = contents?;
    let is_leaving = |server: &Server| match server.role {
        Role::Coordinator => leaving.coordinator == Some(server.node),
        Role::Block => leaving.block_servers.contains(&server.node),
        Role::Worker | Role::Mount => false,
    };
    let running = state.servers.iter().filter(|server| server.up);
    let (own, mut remaining): (Vec<&Server>, Vec<&Server>) = running.partition(|it| is_leaving(it));
    remaining.retain(|server| own.iter().any(|it| it.role == server.role));
    let leaving_hosts: Vec<_> = own.iter().map(|server| host(&server.address)).collect();
    let deadline = world.clock.now() + BUSY_TIMEOUT;
    let fault_of = async |server: &Server| {
        if let Some(fault) = conditions.findings.iter().find_map(|it| lasting_fault(it, server)) {
            return Some(fault.to_owned());
        }
        let mut broken_paths = contents.map.broken_paths.iter();
        if server.role == Role::Block
            && broken_paths
                .any(|(to, from)| from.0 == server.node && !leaving.block_servers.contains(&to.0))
        {
            return Some("it cannot reach another block server".to_owned());
        }
        loop {
            let fault = find_fault(&observer, server, &leaving_hosts).await?;
            if world.clock.now() >= deadline {
                return Some(fault);
            }
            world.clock.sleep(RETRY_INTERVAL).await;
        }
    };
    let mut searches = Vec::new();
    for server in &remaining {
        searches.push(fault_of(server));
    }
    let faults = join_all(searches).await;

    // Last, because the search can take seconds.
    let mut facts = collect(world, client, (leaving, &contents.map), timeout).await?;
    note_maintenance(&mut facts, &contents);
    for (server, fault) in remaining.into_iter().zip(faults) {
        let Facts { coordinators, block_servers, .. } = &mut facts;
        let members = if server.role == Role::Block { block_servers } else { coordinators };
        let describe = |fault| {
            format!("{server} ({}) has a fault: {fault}; see `plumeria health`", server.address)
        };
        members.entry(server.node).and_modify(|member| member.fault = fault.map(describe));
    }
    decide(&facts, leaving, departure)
}

fn decide(facts: &Facts, leaving: &Leaving, departure: Departure) -> Outcome<BTreeSet<ServerId>> {
    facts.decide(leaving, departure).map_err(|reason| Failure::new(Kind::Failed, reason))?;
    let serving = facts.block_servers.iter().filter(|(_, it)| it.is_up && it.answers);
    Ok(serving.map(|(id, _)| ServerId(*id)).collect())
}

/// Reads the facts that need no search for faults. The map cannot tell whether a server runs: it may
/// have died with a lease, or wait outside its chains.
async fn collect(
    world: &World,
    client: &Client,
    (leaving, map): (&Leaving, &MapStatus),
    timeout: Duration,
) -> Outcome<Facts> {
    let (state, observer) =
        (ClusterState::read(world, client, timeout).await?, Observer::new(world, client)?);
    let mut facts = Facts { room: map.room.clone(), ..state.facts() };
    for server in &state.servers {
        let Some(member) = facts.block_servers.get_mut(&server.server.0) else { continue };
        let mut maintenances = map.maintenance.iter();
        member.maintenance =
            maintenances.find(|it| it.servers.contains(&server.server)).map(|it| it.machine);
        member.is_excluded = map.slow.contains(&server.server);
        if let Some(address) = &server.address
            && leaving.block_servers.contains(&server.server.0)
            && (member.is_up || member.maintenance.is_some())
        {
            member.answers = observer.fetch_report(Role::Block, &address.to_string()).await.is_ok();
        }
    }
    Ok(facts)
}

fn note_maintenance(facts: &mut Facts, contents: &Contents) {
    let is_in_maintenance =
        |node: &&NodeRecord| contents.map.maintenance.iter().any(|it| it.machine == node.node);
    for node in contents.nodes.iter().filter(is_in_maintenance) {
        if let Some(member) = node.coordinator().and_then(|id| facts.coordinators.get_mut(&id)) {
            member.maintenance = Some(node.node);
        }
    }
}

fn lasting_fault(finding: &Finding, server: &Server) -> Option<&'static str> {
    let Finding::Disk { role, node, fault, .. } = finding else { return None };
    match fault {
        _ if (*role, *node) != (server.role, server.node) => None,
        DiskFault::NearlyFull(_) => Some("its disk is nearly full"),
        DiskFault::FewInodes(_) => Some("its disk has too few free inodes"),
        DiskFault::Unverified => Some("its copies may be damaged"),
        _ => None,
    }
}

/// Asks the server itself, because `health` reports a stall only after some seconds.
async fn find_fault(
    observer: &Observer,
    server: &Server,
    leaving_hosts: &[Option<String>],
) -> Option<String> {
    let metrics = match observer.fetch_report(server.role, &server.address).await {
        Ok(report) => report.metrics,
        Err(error) => return Some(error),
    };
    if metrics.numbers(&catalog::DISK_STALL).any(|(_, seconds)| seconds >= 1.0) {
        return Some("its disk completes no write".to_owned());
    }
    let mut relayed = metrics.numbers(&catalog::PATH_RELAYED);
    let (to, _) = relayed.find(|(to, _)| !leaving_hosts.contains(&host(to)))?;
    Some(format!("it reaches {to} only through another server"))
}

fn host(address: &str) -> Option<String> {
    Some(address.parse::<Address>().ok()?.host().to_ascii_lowercase())
}
