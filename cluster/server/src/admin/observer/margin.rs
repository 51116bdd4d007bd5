//! Counts the copies that are left, and the machines that may still fail.
//!
//! The margin may be too low, but never too high: operators decide by it whether to take a machine away.

use std::collections::{BTreeMap, BTreeSet};

use blockstore::{
    map::{MapView, ServerInfo},
    protocol::{
        identity::MapStatus,
        link::{Chain, ReplicaState},
    },
};
use monitor::{
    ClusterState, Conditions, DiskFault, Finding, Machine, Margin, Role, Server, SessionState,
};

use replica::NodeReport;

use super::model;
use crate::admin::rows::ServerRow;

/// The servers that can be relied on.
struct Working {
    /// The machine of each.
    machines: BTreeMap<(Role, u64), String>,
    /// The machines at the end of a broken path, which depend on a third one.
    relayed: Vec<String>,
}

impl Working {
    fn of(state: &ClusterState, conditions: &Conditions) -> Self {
        let has_fault = |id: (Role, u64)| {
            conditions.unanswered.contains(&id)
                || conditions.findings.iter().any(|finding| match finding {
                    Finding::Disk { role, node, .. } => id == (*role, *node),
                    Finding::CoordinatorLagging { node, .. } => id == (Role::Coordinator, *node),
                    Finding::UnrepairedReads { node } => id == (Role::Block, *node),
                    _ => false,
                })
        };
        // A new leader suspects all block servers until they have called it.
        let running = state.servers.iter().filter(|it| it.up || it.state == "suspect");
        let machines = running.map(|it| ((it.role, it.node), conditions.place_of(it)));
        let is_caller = |server: &Server, from: &String| {
            [conditions.place_of(server), server.to_string()].contains(from)
        };
        let is_relayed = |server: &&Server| {
            conditions.findings.iter().any(|finding| {
                let Finding::Path { from, to, .. } = finding else { return false };
                let is_of_client = !state.servers.iter().any(|it| is_caller(it, from));
                is_caller(server, from) || is_of_client && to.contains(&server.address)
            })
        };
        Self {
            machines: machines.filter(|(id, _)| !has_fault(*id)).collect(),
            relayed: state
                .servers
                .iter()
                .filter(is_relayed)
                .map(|it| conditions.place_of(it))
                .collect(),
        }
    }

    fn spare<'a>(&self, machines: impl Iterator<Item = &'a String>, needed: usize) -> u32 {
        spare_machines(machines.filter(|it| !self.relayed.contains(it)), needed)
    }
}

pub(super) fn of<'a>(
    map: (&MapView, &MapStatus),
    coordinators: impl Iterator<Item = &'a NodeReport>,
    state: &ClusterState,
    conditions: &Conditions,
) -> Margin {
    let working = Working::of(state, conditions);
    let statuses = coordinators.flat_map(|reply| &reply.groups).map(|it| &it.status);
    let groups = statuses.filter(|it| it.role.is_ready_leader()).map(|leader| {
        let voters =
            leader.voters.iter().filter_map(|it| working.machines.get(&(Role::Coordinator, it.0)));
        working.spare(voters, leader.voters.len() / 2 + 1)
    });
    let margin = of_data(map, &working, state, conditions);
    Margin {
        tolerated_failures: margin.tolerated_failures.min(groups.min().unwrap_or(0)),
        ..margin
    }
}

/// The margin as far as the volume map and the running `coordinators` know it. `machines` must have
/// all their servers.
#[must_use]
pub fn margin_of_map(
    map: (&MapView, &MapStatus),
    servers: Vec<ServerInfo>,
    coordinators: &[NodeReport],
    machines: Vec<Machine>,
) -> Margin {
    let blocks = servers.into_iter().map(|info| model::block_server(&ServerRow(info)));
    let running = coordinators.iter().filter_map(|it| it.groups.first());
    let running =
        running.map(|it| model::server(Role::Coordinator, it.status.me.0, String::new(), true));
    let state =
        ClusterState { servers: blocks.chain(running).collect(), ..ClusterState::default() };
    let conditions = Conditions { machines, ..Conditions::default() };
    of(map, coordinators.iter(), &state, &conditions)
}

fn of_data(
    (view, status): (&MapView, &MapStatus),
    working: &Working,
    state: &ClusterState,
    conditions: &Conditions,
) -> Margin {
    let has = |test: fn(&Finding) -> bool| conditions.findings.iter().any(test);
    if has(|it| matches!(it, Finding::BlocksLost { .. })) {
        return Margin { fewest_copies: 0, tolerated_failures: 0 };
    }
    let copies = |chain: &Chain| -> Vec<&String> {
        // After a restart of all members, none serves until they have compared their blocks.
        let best =
            chain.members.iter().map(|it| it.standing).min().unwrap_or(ReplicaState::Serving);
        let current = chain.members.iter().filter(|it| it.standing == best);
        let running = current.filter_map(|it| {
            let machine = working.machines.get(&(Role::Block, it.server.0))?;
            Some((machine, conditions.fast_devices.get(&it.server.0)))
        });
        // Servers that share an SSD fail together, so they have one copy between them.
        let mut shared = BTreeSet::new();
        running.filter(|it| it.1.is_none() || shared.insert(*it)).map(|it| it.0).collect()
    };
    let mut copies: Vec<_> = view.chains.iter().map(copies).collect();
    copies.resize(view.bits.groups() as usize, Vec::new());
    let fewest_copies = copies.iter().map(Vec::len).min().unwrap_or(0);

    // Rather than leave a chain with less than half of its copies, the map takes a hung, slow or
    // filled server back. Writes then wait or fail.
    let has_faulty_server = !status.slow.is_empty()
        || !status.filled.is_empty()
        || has(|it| {
            matches!(it, Finding::Disk { role: Role::Block, fault: DiskFault::Stalled(_), .. })
        });
    // A client that does not run cannot move its journal, whose recovery needs a majority too.
    let has_absent_client = state.sessions.iter().any(|it| it.state != SessionState::Live);
    let replication = usize::from(view.replication);
    let needed = if has_faulty_server || has_absent_client { replication.div_ceil(2) } else { 1 };
    let of_blocks = copies.iter().map(|it| working.spare(it.iter().copied(), needed)).min();
    // A small sync is on a majority of the copies, and its client may fail together with them.
    let of_journals = if conditions.journal_losses.iter().any(|it| it.accepted_at.is_none()) {
        0
    } else {
        replication / 2
    };
    Margin {
        fewest_copies: fewest_copies as u32,
        tolerated_failures: of_blocks.unwrap_or(0).min(of_journals as u32),
    }
}

/// How many machines may fail, whichever they are, while `needed` of the servers on `machines` remain.
fn spare_machines<'a>(machines: impl Iterator<Item = &'a String>, needed: usize) -> u32 {
    let mut counts = BTreeMap::<_, usize>::new();
    machines.for_each(|machine| *counts.entry(machine).or_default() += 1);
    let mut counts: Vec<usize> = counts.into_values().collect();
    counts.sort_unstable();
    let mut spare = 0;
    while counts.pop().is_some() && counts.iter().sum::<usize>() >= needed {
        spare += 1;
    }
    spare
}

#[cfg(test)]
mod tests {
    use super::spare_machines;

    #[test]
    fn worst_machines_fail_first() {
        for (machines, needed, spare) in [
            ("", 1, 0),
            ("aaa", 1, 0),
            ("aab", 1, 1),
            ("abc", 1, 2),
            ("abc", 2, 1),
            ("aab", 2, 0),
            ("aabcd", 3, 1),
        ] {
            let names: Vec<String> = machines.chars().map(String::from).collect();
            assert_eq!(spare_machines(names.iter(), needed), spare, "{machines} {needed}");
        }
    }
}
