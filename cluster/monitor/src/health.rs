//! The verdict on a cluster, and its problems with their remedies.

mod losses;
#[cfg(test)]
mod tests;

use std::fmt;

use serde::Serialize;

use crate::{
    cluster::{ClusterState, Server, SessionState, Volume},
    conditions::{Conditions, MissingDisk},
    format,
    report::Role,
};

/// A block server with less than this share of its space free is nearly full.
const MIN_FREE_SHARE: f64 = 0.03;

/// How well a cluster serves. Later variants are worse.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// There is no problem.
    Healthy,
    /// The cluster serves, but tolerates fewer failures than it should, or needs attention.
    Degraded,
    /// Some or all files cannot be read or written.
    Unavailable,
}

impl Verdict {
    pub(crate) const ALL: [Self; 3] = [Self::Healthy, Self::Degraded, Self::Unavailable];
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Healthy => "healthy",
            Self::Degraded => "degraded",
            Self::Unavailable => "unavailable",
        })
    }
}

/// One reason why a cluster is not healthy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Problem {
    /// A stable name for scripts, such as `server_down`.
    pub code: &'static str,
    /// The verdict that this problem alone causes.
    pub severity: Verdict,
    /// What is wrong.
    pub summary: String,
    /// What to do about it.
    pub remedy: String,
}

/// The health of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Health {
    /// The verdict.
    pub state: Verdict,
    /// One line, without the verdict.
    pub summary: String,
    /// The problems, worst first.
    pub problems: Vec<Problem>,
}

impl Health {
    /// Judges `cluster` without its [`Conditions`].
    #[must_use]
    pub fn of(cluster: &ClusterState) -> Self {
        Self::with_conditions(cluster, &Conditions::default())
    }

    /// Judges `cluster` and its `conditions`.
    #[must_use]
    pub fn with_conditions(cluster: &ClusterState, conditions: &Conditions) -> Self {
        let mut problems = Vec::from_iter(outage(cluster));
        problems.extend(losses::problems(cluster, conditions));
        problems.sort_by_key(|problem| std::cmp::Reverse(problem.severity));
        for server in &cluster.servers {
            let problem = missing_disk_problem(server, conditions);
            problems.extend(problem.or_else(|| server_problem(cluster, server)));
        }
        problems.extend(cluster.volume.and_then(redundancy_problem));
        for server in &cluster.slow_servers {
            let summary =
                format!("block server {server} is persistently slow and out of its chains");
            let remedy = "check its disk, processor and network, then restart it";
            problems.push(degraded("server_slow", summary, remedy));
        }
        for reason in &cluster.refusals {
            let remedy = "see \"A refused volume map\" in the troubleshooting guide";
            problems.push(degraded("map_refused", reason.clone(), remedy));
        }
        for session in cluster.sessions.iter().filter(|it| it.state == SessionState::Expired) {
            problems.push(degraded(
                "session_expired",
                format!("the {} {} is dead and still has its locks", session.role, session.name),
                "the recovery is automatic; if it does not end, search the logs of the coordinators \
                 and mounts for \"recovery failed\"",
            ));
        }
        let summary = match &problems[..] {
            [] => inventory(cluster),
            [only] => only.summary.clone(),
            [first, _] => format!("{}, and 1 more problem", first.summary),
            [first, rest @ ..] => format!("{}, and {} more problems", first.summary, rest.len()),
        };
        let state = problems.first().map_or(Verdict::Healthy, |worst| worst.severity);
        Self { state, summary, problems }
    }
}

fn degraded(code: &'static str, summary: String, remedy: impl Into<String>) -> Problem {
    Problem { code, severity: Verdict::Degraded, summary, remedy: remedy.into() }
}

/// For example, `1 coordinator, 3 block servers, 2 workers, 1 mount`.
fn inventory(cluster: &ClusterState) -> String {
    let count = |role| {
        let count = match role {
            Role::Mount => cluster.sessions.iter().filter(|it| it.role == role).count(),
            _ => cluster.servers_of(role).count(),
        };
        format!("{count} {role}{}", if count == 1 { "" } else { "s" })
    };
    [Role::Coordinator, Role::Block, Role::Worker, Role::Mount].map(count).join(", ")
}

/// The problem that makes the cluster unavailable.
fn outage(cluster: &ClusterState) -> Option<Problem> {
    let all = cluster.servers_of(Role::Coordinator).count();
    let up = cluster.servers_of(Role::Coordinator).filter(|server| server.up).count();
    let (code, summary, remedy) = match cluster.volume {
        None if cluster.is_leaderless && up == 0 => (
            "no_majority",
            "no coordinator answers".to_owned(),
            "start the coordinators, or find the cause with `plumeria doctor`",
        ),
        None if cluster.is_leaderless && up * 2 <= all => (
            "no_majority",
            format!("no majority: only {up} of {all} coordinators are up"),
            "start the other coordinators; if they are lost for good, see `plumeria recover --help`",
        ),
        None if cluster.is_leaderless => (
            "no_leader",
            "the coordinators have no leader".to_owned(),
            "if this lasts more than a few seconds, check the network between them, and their logs",
        ),
        None => (
            "map_suspended",
            "the volume map is suspended, so all reads and writes are blocked".to_owned(),
            "start the coordinators on their current directories; do not empty a block server",
        ),
        Some(Volume { unavailable_groups: 0, .. }) => return None,
        Some(Volume { unavailable_groups, groups, .. }) => (
            "data_unavailable",
            format!(
                "{unavailable_groups} of {groups} placement groups have no copy on a running server"
            ),
            "start the block servers that are down, on their own directories",
        ),
    };
    Some(Problem { code, severity: Verdict::Unavailable, summary, remedy: remedy.to_owned() })
}

fn missing_disk_problem(server: &Server, conditions: &Conditions) -> Option<Problem> {
    match server.role {
        Role::Block => {
            Some(disk_problem(conditions.missing_disk(server.node)?, conditions.cluster()))
        }
        Role::Coordinator => {
            let remedy = conditions.waiting_coordinators.get(&server.node)?;
            Some(degraded("disk_missing", format!("{server} waits for its disk"), remedy))
        }
        Role::Worker | Role::Mount => None,
    }
}

fn disk_problem(disk: &MissingDisk, cluster: &str) -> Problem {
    let MissingDisk { node, found, risk } = disk;
    let otherwise = match risk {
        Some(risk) => format!("It cannot be replaced now, because {risk}"),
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

fn server_problem(cluster: &ClusterState, server: &Server) -> Option<Problem> {
    let node = server.node;
    if server.up {
        let storage = server.storage?;
        let is_full = (storage.free_bytes as f64) < storage.total_bytes as f64 * MIN_FREE_SHARE;
        let summary = format!("{server} has only {} free", format::bytes(storage.free_bytes));
        return is_full
            .then(|| degraded("disk_full", summary, "delete files, or add a block server"));
    }
    let summary = match server.address.as_str() {
        "" if server.role == Role::Block => format!("{server} has never started"),
        "" => format!("{server} is down"),
        address => format!("{server} ({address}) is down"),
    };
    let remedy = match server.role {
        _ if cluster.is_leaderless => "start it, or check the network".to_owned(),
        Role::Coordinator => format!(
            "start it; if it is lost for good, add another and run `plumeria raft remove CLUSTER {node}`"
        ),
        Role::Block => format!(
            "start it, on an empty disk if its own has failed; if the server will not return, run \
             `plumeria server remove CLUSTER {node}`"
        ),
        Role::Worker | Role::Mount => "start it; meanwhile jobs use the other workers".to_owned(),
    };
    Some(degraded("server_down", summary, remedy))
}

fn redundancy_problem(volume: Volume) -> Option<Problem> {
    let Volume { copies, domains, degraded_groups, groups, .. } = volume;
    if domains < copies {
        return Some(degraded(
            "too_few_domains",
            format!("{copies} copies need {copies} failure domains, and the cluster has {domains}"),
            "add block servers in other domains, or lower the number with `plumeria volume replicas`",
        ));
    }
    (degraded_groups > 0).then(|| {
        degraded(
            "under_replicated",
            format!(
                "{degraded_groups} of {groups} placement groups lack {copies} copies in separate \
                 failure domains"
            ),
            "the repair is automatic; the data of a server that stays down is copied after ten minutes",
        )
    })
}
