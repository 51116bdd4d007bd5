//! The problems that make a whole cluster unavailable.

use super::problem::{Problem, Verdict};
use crate::{
    cluster::{ClusterState, Volume},
    conditions::Conditions,
    report::Role,
};

pub(super) const NO_LEADER_REMEDY: &str = "if this lasts more than a few seconds, start any coordinator that is down, because it may have \
     entries that the others lack; otherwise check the network between them, and their logs";

pub(super) fn problem(cluster: &ClusterState, conditions: &Conditions) -> Option<Problem> {
    let (code, summary, remedy) = match cluster.volume {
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

fn leaderless(cluster: &ClusterState, conditions: &Conditions) -> (&'static str, String, String) {
    let all = cluster.servers_of(Role::Coordinator).count();
    let running = || cluster.servers_of(Role::Coordinator).filter(|server| server.up);
    let up = running().count();
    let empty = running().filter(|it| conditions.empty_coordinators.contains(&it.node)).count();
    let with_state = up - empty;
    let lacks_disks = empty > 0 || !conditions.waiting_coordinators.is_empty();
    let recover = "if they are lost for good, see `plumeria recover --help`";
    if with_state * 2 > all {
        ("no_leader", "the coordinators have no leader".to_owned(), NO_LEADER_REMEDY.to_owned())
    } else if lacks_disks {
        let summary = format!(
            "no majority: only {with_state} of {all} coordinators are up and have their state"
        );
        let remedy = "mount the disks of the others, and start them on their own directories";
        ("no_majority", summary, format!("{remedy}; {recover}"))
    } else if up == 0 {
        let remedy = format!(
            "start the coordinators, or find the cause with `plumeria doctor {}`",
            conditions.cluster()
        );
        ("no_majority", "no coordinator answers".to_owned(), remedy)
    } else {
        let summary = format!("no majority: only {up} of {all} coordinators are up");
        ("no_majority", summary, format!("start the other coordinators; {recover}"))
    }
}
