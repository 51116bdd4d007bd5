//! The problems of single servers: they are down, wait for their disks, are full or are slow.

use super::problem::{Problem, degraded};
use crate::{
    cluster::{ClusterState, Server},
    conditions::{Conditions, Machine, MissingDisk},
    finding::Finding,
    format,
    report::Role,
};

/// A block server with less than this share of its space free is nearly full.
const MIN_FREE_SHARE: f64 = 0.03;

/// At most one problem for each server, and none if a finding says why it is down.
pub(super) fn problems(cluster: &ClusterState, conditions: &Conditions) -> Vec<(String, Problem)> {
    let problem = |server: &Server| {
        if let Some(problem) = missing_disk(server, conditions) {
            Some(problem)
        } else if server.role == Role::Block && cluster.slow_servers.contains(&server.node) {
            (!is_explained(server, conditions)).then(|| slow(server, conditions))
        } else if server.up {
            full(server, conditions)
        } else {
            (!is_explained(server, conditions)).then(|| down(server, cluster, conditions))
        }
    };
    cluster.servers.iter().filter_map(|it| Some((it.to_string(), problem(it)?))).collect()
}

fn is_explained(server: &Server, conditions: &Conditions) -> bool {
    let own_machine = conditions.machine_of(server).map(|machine| machine.node);
    let own_name = format!("{} {}", server.role.key(), server.node);
    conditions.findings.iter().any(|finding| match finding {
        Finding::Maintenance { machine, .. } => own_machine == Some(*machine),
        Finding::Restarting { name, .. } => *name == own_name,
        Finding::RolledBack { node, .. } => (server.role, server.node) == (Role::Block, *node),
        Finding::Disk { role, node, .. } => (server.role, server.node) == (*role, *node),
        _ => false,
    })
}

fn missing_disk(server: &Server, conditions: &Conditions) -> Option<Problem> {
    match server.role {
        Role::Block => {
            Some(missing_block_disk(conditions.missing_disk(server.node)?, conditions.cluster()))
        }
        Role::Coordinator => {
            let remedy = conditions.waiting_coordinators.get(&server.node)?;
            Some(degraded("disk_missing", format!("{server} waits for its disk"), remedy))
        }
        Role::Worker | Role::Mount => None,
    }
}

fn missing_block_disk(disk: &MissingDisk, cluster: &str) -> Problem {
    let MissingDisk { node, found, risk } = disk;
    let otherwise = match risk {
        Some(risk) => format!(
            "If it is lost for good, `plumeria health {cluster}` shows how to replace it once that is \
             safe. It cannot be replaced now, because {risk}"
        ),
        None => format!(
            "If it is lost for good, mount an empty one and run `plumeria disk replace {cluster} {node}`"
        ),
    };
    degraded(
        "disk_missing",
        format!("block server {node} waits for its disk: {found}"),
        format!("mount the disk, and the server starts by itself. {otherwise}"),
    )
}

fn slow(server: &Server, conditions: &Conditions) -> Problem {
    let restart = conditions.machine_of(server).map_or_else(
        || "restart it".to_owned(),
        |machine| format!("run `systemctl restart plumeria` on {}", machine.name),
    );
    degraded(
        "server_slow",
        format!("{server} ({}) is persistently slow and out of its chains", server.address),
        format!("check its disk, processor and network, then {restart}"),
    )
}

fn full(server: &Server, conditions: &Conditions) -> Option<Problem> {
    let storage = server.storage?;
    if storage.free_bytes as f64 >= storage.total_bytes as f64 * MIN_FREE_SHARE {
        return None;
    }
    let summary = format!("{server} has only {} free", format::bytes(storage.free_bytes));
    Some(degraded("disk_full", summary, space_remedy(server.node, conditions)))
}

pub(super) fn paused_repair_remedy(node: u64, draining: &[u64], conditions: &Conditions) -> String {
    let cluster = conditions.cluster();
    let undrain = |id: &u64| format!("`plumeria server undrain {cluster} {id}`");
    let cancel = match &draining.iter().map(undrain).collect::<Vec<_>>()[..] {
        [] => String::new(),
        commands => format!(". Or cancel the drain with {}", commands.join(" and ")),
    };
    format!("{}; it then continues by itself{cancel}", space_remedy(node, conditions))
}

/// How to make room on block server `node`.
pub(super) fn space_remedy(node: u64, conditions: &Conditions) -> String {
    let cluster = conditions.cluster();
    let machine = conditions.machines.iter().find(|it| it.servers.contains(&(Role::Block, node)));
    let grow = machine.map_or_else(
        || "add a block server".to_owned(),
        |machine| format!("add a disk with `plumeria disk add PATH` on {}", machine.name),
    );
    let disk = match conditions.fast_devices.contains_key(&node) {
        true => "that disk or its SSD (`plumeria disk ls` shows which is full)",
        false => "that disk",
    };
    let mut remedy = format!(
        "remove other programs' files from {disk}, delete files or snapshots (`plumeria volume \
         ls {cluster}` shows who uses the space), or {grow}"
    );
    if conditions.reweighting_helps {
        remedy = format!(
            "fill the disks in proportion to their sizes with `plumeria server reweight {cluster}`; \
             or {remedy}"
        );
    }
    remedy
}

fn down(server: &Server, cluster: &ClusterState, conditions: &Conditions) -> Problem {
    if let Some(reason) = conditions.distant_releases.get(&(server.role, server.node)) {
        let summary = format!("{server} runs a release that refuses this one: {reason}");
        return degraded("server_down", summary, super::outage::DISTANT_RELEASE_REMEDY);
    }
    if let Some(reason) = conditions.clock_refusal(server) {
        let machine = conditions.machine_of(server).map_or("its machine", |it| &it.name);
        return degraded(
            "server_down",
            format!("{server} is cut off by a wrong clock or an expired certificate: {reason}"),
            format!(
                "compare `date` here and on {machine}, and correct the wrong clock; if both are right, \
                 renew that machine's certificate"
            ),
        );
    }
    let summary = match server.address.as_str() {
        "" if server.role == Role::Block => format!("{server} has never started"),
        "" => format!("{server} is down"),
        address => format!("{server} ({address}) is down"),
    };
    let (node, name) = (server.node, conditions.cluster());
    let remedy = match (conditions.machine_of(server), server.role) {
        _ if cluster.is_leaderless => "start it, or check the network".to_owned(),
        (Some(machine), _) => remedy_on_machine(server, machine, cluster, name),
        (None, Role::Coordinator) => format!(
            "start it; if it is lost for good, add another and run `plumeria raft remove {name} {node}`"
        ),
        (None, Role::Block) => format!(
            "start it, on an empty disk if its own has failed; if the server will not return, run \
             `plumeria server remove {name} {node}`"
        ),
        (None, Role::Worker | Role::Mount) => {
            "start it; meanwhile jobs use the other workers".to_owned()
        }
    };
    degraded("server_down", summary, remedy)
}

/// Only `node remove` also revokes a lost machine's certificate.
pub(super) fn dead_machine_remedy(Machine { node, name, .. }: &Machine, cluster: &str) -> String {
    format!(
        "switch the machine on and check its network and its clock, or run `systemctl restart plumeria` on \
         {name}; if it is lost for good, join another in its place and run `plumeria node remove \
         {cluster} {node}`"
    )
}

fn remedy_on_machine(
    server: &Server,
    machine: &Machine,
    cluster: &ClusterState,
    cluster_argument: &str,
) -> String {
    let name = &machine.name;
    // A worker counts as up until its session ends, which may be long after its machine has died.
    let is_running = |other: &Server| other.up && other.role != Role::Worker && machine.has(other);
    if !cluster.servers.iter().any(is_running) {
        return dead_machine_remedy(machine, cluster_argument);
    }
    let restart = format!(
        "`journalctl -u plumeria` on {name} has the cause; if the server does not return by \
         itself, run `systemctl restart plumeria` on {name}"
    );
    match server.role {
        Role::Block => format!(
            "{restart}. If the node directory was restored without this disk, run `plumeria disk \
             add PATH` on {name}. {}",
            failed_disk_remedy(server.node, name)
        ),
        Role::Coordinator | Role::Worker | Role::Mount => restart,
    }
}

pub(super) fn failed_disk_remedy(block_server: u64, machine: &str) -> String {
    format!(
        "If its disk has failed, mount an empty one in its place and run `plumeria disk replace \
         {block_server}` on {machine}"
    )
}
