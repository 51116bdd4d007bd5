//! Counts the copies that are left, and the machines that may still fail.

use std::collections::BTreeMap;

use blockstore::{
    map::MapView,
    protocol::link::{Chain, ReplicaState},
};
use client::coordinators::survey::Survey;
use monitor::{ClusterState, Conditions, DiskFault, Finding, Role, Server, internal::Margin};
use world::Address;

/// The name of the machine of `server`. Without nodes, that is the host in its address.
pub(super) fn machine_of(server: &Server, conditions: &Conditions) -> String {
    if let Some(machine) = conditions.machines.iter().find(|machine| machine.has(server)) {
        return machine.name.clone();
    }
    match (server.address.parse(), server.address.rsplit_once(':')) {
        (Ok(Address::Unix(_)), _) | (_, None) => "localhost".to_owned(),
        (_, Some((host, _))) => host.to_owned(),
    }
}

pub(super) fn of(
    view: &MapView,
    survey: &Survey,
    state: &ClusterState,
    conditions: &Conditions,
) -> Margin {
    let is_out = |server: &Server| {
        let id = (server.role, server.node);
        conditions.findings.iter().any(|finding| match finding {
            Finding::Disk { role, node, fault: DiskFault::Stalled(_), .. } => id == (*role, *node),
            Finding::CoordinatorLagging { node, .. } => id == (Role::Coordinator, *node),
            _ => false,
        })
    };
    // A new leader suspects all block servers until they have called it.
    let working = state.servers.iter().filter(|it| (it.up || it.state == "suspect") && !is_out(it));
    let machines: BTreeMap<_, _> =
        working.map(|it| ((it.role, it.node), machine_of(it, conditions))).collect();
    let copies = |chain: &Chain| -> Vec<&String> {
        // After a restart of all members, none serves until they have compared their blocks.
        let best =
            chain.members.iter().map(|it| it.standing).min().unwrap_or(ReplicaState::Serving);
        let current = chain.members.iter().filter(|it| it.standing == best);
        current.filter_map(|it| machines.get(&(Role::Block, it.server.0))).collect()
    };
    let mut copies: Vec<_> = view.chains.iter().map(copies).collect();
    copies.resize(view.bits.groups() as usize, Vec::new());

    // The end of a broken path depends on a third machine.
    let calls_in_vain = |server: &&Server| {
        let names = [machine_of(server, conditions), server.to_string()];
        let is_from =
            |it: &Finding| matches!(it, Finding::Path { from, .. } if names.contains(from));
        conditions.findings.iter().any(is_from)
    };
    let cut: Vec<String> =
        state.servers.iter().filter(calls_in_vain).map(|it| machine_of(it, conditions)).collect();
    let has_path = |machine: &&String| !cut.contains(machine);
    let statuses = survey.replies().flat_map(|(_, _, reply)| &reply.groups).map(|it| &it.status);
    let groups = statuses.filter(|it| it.role.is_ready_leader()).map(|leader| {
        let voters = leader.voters.iter().filter_map(|it| machines.get(&(Role::Coordinator, it.0)));
        spare_machines(voters.filter(has_path), leader.voters.len() / 2 + 1)
    });
    // Rather than leave data with one copy, the map takes a filled server back, and writes then fail.
    let is_filled = |it: &Finding| matches!(it, Finding::Disk { fault: DiskFault::Filled, .. });
    let needed = 1 + usize::from(conditions.findings.iter().any(is_filled));
    let of_data =
        copies.iter().map(|it| spare_machines(it.iter().copied().filter(has_path), needed));
    Margin {
        fewest_copies: copies.iter().map(Vec::len).min().unwrap_or(0) as u32,
        tolerated_failures: of_data.min().min(groups.min()).unwrap_or(0),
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
