//! The problems of machines that run, but whose disks or network paths do not work.

use super::problem::{Problem, degraded};
use crate::{
    cluster::ClusterState,
    conditions::Conditions,
    finding::{DiskFault, Finding, PathFault},
    format,
    report::Role,
};

/// Whether `finding` is the hung disk of a block server that is still in its chains.
pub(super) fn stops_writes(finding: &Finding, cluster: &ClusterState) -> bool {
    let Finding::Disk { role: Role::Block, node, fault: DiskFault::Stalled(_), .. } = finding
    else {
        return false;
    };
    !cluster.slow_servers.contains(node)
        && cluster.servers_of(Role::Block).any(|server| server.node == *node && server.up)
}

pub(super) fn disk(
    (role, node): (Role, u64),
    directory: &str,
    fault: DiskFault,
    conditions: &Conditions,
) -> Problem {
    let machine = conditions.machines.iter().find(|it| it.servers.contains(&(role, node)));
    let place = machine.map(|machine| format!(" on {}", machine.name)).unwrap_or_default();
    let disk = format!("the disk of {role} {node} ({directory}{place})");
    match fault {
        DiskFault::Stalled(seconds) => degraded(
            "disk_stalled",
            format!("{disk} has not completed a write for {}", format::time_span(seconds)),
            format!(
                "look for disk errors in `dmesg`{place}, and for a file system that a backup has \
                 left frozen; the server continues by itself once its disk does"
            ),
        ),
        DiskFault::Filled => degraded(
            "disk_full",
            format!("other programs have filled {disk}, so it is out of its chains"),
            format!(
                "remove other programs' files from that disk, and the server returns by itself; \
                 `plumeria volume ls {}` shows what the cluster's own data takes",
                conditions.cluster()
            ),
        ),
        DiskFault::Unverified => degraded(
            "damage_unrepaired",
            format!("{disk} has lost files or synced writes, so its copies may be damaged"),
            format!(
                "the server repairs them by itself; if this lasts, run `plumeria server scrub {}`",
                conditions.cluster()
            ),
        ),
        DiskFault::NearlyFull(free) => degraded(
            "coordinator_disk_full",
            format!("{disk} has only {} free", format::bytes(free)),
            "remove other programs' files from that disk, or enlarge it; a coordinator stops when \
             its log cannot grow",
        ),
        DiskFault::FewInodes(free) => degraded(
            if role == Role::Coordinator { "coordinator_disk_full" } else { "disk_full" },
            format!("{disk} has {}", format::count(free, "free inode")),
            "remove other programs' files from that disk, which `du --inodes` finds; without inodes \
             the server stops, and cannot start",
        ),
    }
}

pub(super) fn path(from: &str, to: &[String], fault: PathFault) -> Problem {
    const LINK: &str = "check the link, the routes and the firewalls between the two machines";
    let (state, check) = match fault {
        PathFault::Relayed => ("is broken or slow, so another server relays it", LINK),
        PathFault::Stalled => ("is broken or slow, and has no detour", LINK),
        PathFault::LosesLargePackets => {
            ("loses large packets", "give all interfaces and switch ports on the path the same MTU")
        }
    };
    degraded(
        "path_broken",
        format!("the path from {from} to {} {state}", to.join(", ")),
        format!("{check}; the path is used as before once it works"),
    )
}

pub(super) fn wait(client: &str, cause: &str, cluster: &str) -> Problem {
    degraded(
        "mount_waiting",
        format!("{client} is waiting for {cause}"),
        format!(
            "correct the other problems, and it continues by itself; if there are none, check the \
             network of its machine, and see who holds its locks with `plumeria top {cluster}`"
        ),
    )
}
