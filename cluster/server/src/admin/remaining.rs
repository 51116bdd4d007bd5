//! Checks that the remaining servers work, before an operator takes others out of service.
//!
//! A server with a hung disk still counts as up, and one that leaves may relay between two others.

use std::time::Duration;

use client::{
    config::Client,
    coordinators::survey::Survey,
    failure::{Failure, Kind, Outcome},
};
use futures_util::future::join_all;
use metrics::catalog;
use monitor::{DiskFault, Finding, Role, Server};
use nodes::NodeRecord;
use wire::NodeId;
use world::{Address, World};

use super::observer::{Contents, LEADER_TIMEOUT, Observation, Observer};

/// A server that is only busy passes the check within this time.
const BUSY_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Fails if a running server that must do the work of coordinator `id` has a fault.
pub async fn check_without_coordinator(world: &World, client: &Client, id: u64) -> Outcome {
    check_without(world, client, &[(Role::Coordinator, id)], LEADER_TIMEOUT).await
}

/// The same for all servers of a node.
pub(crate) async fn check_without_node(
    world: &World,
    client: &Client,
    node: &NodeRecord,
    timeout: Duration,
) -> Outcome {
    let block_servers = node.block_servers().into_iter().map(|id| (Role::Block, id));
    let servers = block_servers.chain(node.coordinator().map(|id| (Role::Coordinator, id)));
    check_without(world, client, &Vec::from_iter(servers), timeout).await
}

#[world::internal::compile_once]
async fn check_without(
    world: &World,
    client: &Client,
    leaving: &[(Role, u64)],
    timeout: Duration,
) -> Outcome {
    let observer = Observer::new(world, client)?;
    let Observation { state, conditions, contents, survey, .. } = observer.observe(timeout).await;
    if let Ok(contents) = &contents {
        check_maintenance(contents, &survey, leaving)?;
    }
    // The faults of coordinators are known without a leader too.
    let has_block_server = leaving.iter().any(|(role, _)| *role == Role::Block);
    let mut broken_paths = if has_block_server { contents?.map.broken_paths } else { Vec::new() };
    broken_paths.retain(|(to, _)| !leaving.contains(&(Role::Block, to.0)));
    let running = state.servers.iter().filter(|server| server.up);
    let (leaving, mut remaining): (Vec<&Server>, Vec<&Server>) =
        running.partition(|server| leaving.contains(&(server.role, server.node)));
    remaining.retain(|server| leaving.iter().any(|it| it.role == server.role));
    let leaving_hosts: Vec<_> = leaving.iter().map(|server| host(&server.address)).collect();
    let deadline = world.clock.now() + BUSY_TIMEOUT;
    let check = async |server: &Server| {
        let refusal = |fault: &str| {
            let address = &server.address;
            let message =
                format!("{server} ({address}) has a fault: {fault}; see `plumeria health`");
            Err(Failure::new(Kind::Failed, message))
        };
        if let Some(fault) = conditions.findings.iter().find_map(|it| lasting_fault(it, server)) {
            return refusal(fault);
        }
        if server.role == Role::Block && broken_paths.iter().any(|(_, from)| from.0 == server.node)
        {
            return refusal("it cannot reach another block server");
        }
        while let Some(fault) = find_fault(&observer, server, &leaving_hosts).await {
            if world.clock.now() >= deadline {
                return refusal(&fault);
            }
            world.clock.sleep(RETRY_INTERVAL).await;
        }
        Ok(())
    };
    let mut checks = Vec::new();
    for server in remaining {
        checks.push(check(server));
    }
    join_all(checks).await.into_iter().collect()
}

/// Fails if the remaining coordinators need a machine in maintenance, which may go off at any time.
fn check_maintenance(contents: &Contents, survey: &Survey, leaving: &[(Role, u64)]) -> Outcome {
    let (removed, remaining): (Vec<NodeId>, Vec<NodeId>) =
        survey.members().into_iter().partition(|id| leaving.contains(&(Role::Coordinator, id.0)));
    let machine_in_maintenance = |id: &NodeId| {
        let machine = contents.nodes.iter().find(|it| it.coordinator() == Some(id.0))?.node;
        contents.map.maintenance.iter().any(|it| it.machine == machine).then_some(machine)
    };
    let Some(machine) = remaining.iter().find_map(machine_in_maintenance) else { return Ok(()) };
    let stays_up = |id: &&NodeId| survey.has_replied(**id) && machine_in_maintenance(id).is_none();
    if removed.is_empty() || remaining.iter().filter(stays_up).count() > remaining.len() / 2 {
        return Ok(());
    }
    let message = format!(
        "node {machine} is in maintenance, and the others would be no majority; end that first \
         with `plumeria node resume`"
    );
    Err(Failure::new(Kind::Failed, message))
}

fn lasting_fault(finding: &Finding, server: &Server) -> Option<&'static str> {
    let Finding::Disk { role, node, fault, .. } = finding else { return None };
    match fault {
        _ if (*role, *node) != (server.role, server.node) => None,
        DiskFault::NearlyFull(_) => Some("its disk is nearly full"),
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
        Ok(report) => report?.metrics,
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
