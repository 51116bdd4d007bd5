//! The problems that make a whole cluster unavailable.

use super::problem::{Problem, Verdict};
use crate::{
    cluster::{ClusterState, Volume},
    conditions::Conditions,
    finding::{DiskFault, Finding},
    report::Role,
};

pub(super) const DISTANT_RELEASE_REMEDY: &str = "see \"From an older release\" in the guide to \
    upgrading; the servers may be serving the machines of their own release meanwhile";
pub(super) const NO_LEADER_REMEDY: &str = "if this lasts more than a few seconds, start any coordinator that is down, because it may have \
     entries that the others lack; otherwise check the network between them, and their logs";

pub(super) fn problem(cluster: &ClusterState, conditions: &Conditions) -> Option<Problem> {
    let (code, summary, remedy) = match cluster.volume {
        _ if needs_stalled_disk(cluster, conditions) => (
            "no_majority",
            "no majority: too few coordinators are up and can write to their disks".to_owned(),
            "correct the other problems; the cluster then continues by itself".to_owned(),
        ),
        None if cluster.is_leaderless => leaderless(cluster, conditions),
        None => (
            "map_suspended",
            "the volume map is suspended, so all reads and writes are blocked".to_owned(),
            "start the coordinators on their current directories; do not empty a block server"
                .to_owned(),
        ),
        Some(Volume { unavailable_groups: 0, .. }) => return None,
        Some(Volume { unavailable_groups, groups, .. }) => (
            "data_unavailable",
            format!(
                "{unavailable_groups} of {groups} placement groups have no copy on a running server"
            ),
            "start the block servers that are down, on their own directories".to_owned(),
        ),
    };
    Some(Problem { code, severity: Verdict::Unavailable, summary, remedy })
}

/// Whether the coordinators have a majority only with one whose disk hangs. They may still have a
/// leader, but it commits nothing.
fn needs_stalled_disk(cluster: &ClusterState, conditions: &Conditions) -> bool {
    let is_stalled = |it: &&Finding| {
        matches!(it, Finding::Disk { role: Role::Coordinator, fault: DiskFault::Stalled(_), .. })
    };
    let stalled = conditions.findings.iter().filter(is_stalled).count();
    let majority = cluster.servers_of(Role::Coordinator).count() / 2 + 1;
    let up = cluster.servers_of(Role::Coordinator).filter(|server| server.up).count();
    (majority..majority + stalled).contains(&up)
}

fn leaderless(cluster: &ClusterState, conditions: &Conditions) -> (&'static str, String, String) {
    let all = cluster.servers_of(Role::Coordinator).count();
    let running = || cluster.servers_of(Role::Coordinator).filter(|server| server.up);
    let up = running().count();
    let empty = running().filter(|it| conditions.empty_coordinators.contains(&it.node)).count();
    let with_state = up - empty;
    let lacks_disks = empty > 0 || !conditions.waiting_coordinators.is_empty();
    let recover = "if they are lost for good, see `plumeria recover --help`";
    let moved = "if they have new addresses, see `plumeria node set --help`";
    if with_state * 2 > all {
        ("no_leader", "the coordinators have no leader".to_owned(), NO_LEADER_REMEDY.to_owned())
    } else if let Some(reason) =
        cluster.servers_of(Role::Coordinator).find_map(|it| conditions.clock_refusal(it))
    {
        let summary = format!(
            "a wrong clock or an expired certificate cuts this machine off from coordinators: {reason}"
        );
        let remedy = "compare `date` here and on the coordinators' machines, and correct the wrong \
                      clock; the cluster may be serving other machines meanwhile";
        ("no_majority", summary, remedy.to_owned())
    } else if let Some(reason) = cluster
        .servers_of(Role::Coordinator)
        .find_map(|it| conditions.distant_releases.get(&(it.role, it.node)))
    {
        let summary = format!("the coordinators run a release that refuses this one: {reason}");
        ("no_majority", summary, DISTANT_RELEASE_REMEDY.to_owned())
    } else if lacks_disks {
        let summary = format!(
            "no majority: only {with_state} of {all} coordinators are up and have their state"
        );
        let remedy = "mount the disks of the others, and start them on their own directories";
        ("no_majority", summary, format!("{remedy}; {recover}"))
    } else if up == 0 {
        let remedy = format!(
            "start the coordinators, or find the cause with `plumeria doctor {}`; {moved}",
            conditions.cluster()
        );
        ("no_majority", "no coordinator answers".to_owned(), remedy)
    } else {
        let summary = format!("no majority: only {up} of {all} coordinators are up");
        ("no_majority", summary, format!("start the other coordinators; {moved}; {recover}"))
    }
}
