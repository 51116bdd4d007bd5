//! The verdict on a cluster, and its problems with their remedies.

pub(crate) mod assessment;
mod backups;
mod copies;
mod findings;
mod half_failures;
mod losses;
mod outage;
mod problem;
mod servers;
mod subjects;
mod survey;
#[cfg(test)]
mod tests;

use metrics::{Snapshot, catalog};
use serde::Serialize;

use self::problem::degraded;
pub use self::problem::{Problem, Verdict};
use crate::{
    cluster::{ClusterState, Session, SessionState},
    conditions::Conditions,
    format,
    report::{Report, Role},
};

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
        let problems: Vec<Problem> =
            problems_by_subject(cluster, conditions).into_iter().map(|(_, it)| it).collect();
        let summary = match &problems[..] {
            [] => inventory(cluster),
            [only] => only.summary.clone(),
            [first, _] => format!("{}, and 1 more problem", first.summary),
            [first, rest @ ..] => format!("{}, and {} more problems", first.summary, rest.len()),
        };
        let state = problems.first().map_or(Verdict::Healthy, |worst| worst.severity);
        Self { state, summary, problems }
    }

    pub(crate) fn collect_metrics(&self, into: &mut Snapshot) {
        for verdict in Verdict::ALL {
            let is_current = verdict == self.state;
            into.set_labeled(&catalog::CLUSTER_HEALTH, &verdict.to_string(), is_current.into());
        }
        for code in Problem::CODES {
            let count = self.problems.iter().filter(|problem| problem.code == *code).count();
            into.set_labeled(&catalog::HEALTH_PROBLEMS, code, count as u64);
        }
    }
}

/// The problems, worst first. Each has a subject, which tells it from others with its code.
fn problems_by_subject(cluster: &ClusterState, conditions: &Conditions) -> Vec<(String, Problem)> {
    let of_cluster = |problem| (String::new(), problem);
    let mut problems = Vec::from_iter(outage::problem(cluster, conditions).map(of_cluster));
    let sessions = conditions.journal_losses.iter().map(|it| format!("session {}", it.session));
    problems.extend(sessions.zip(losses::problems(cluster, conditions)));
    problems.extend(conditions.findings.iter().map(|finding| {
        let problem = findings::problem(finding, conditions);
        let blocks = half_failures::stops_writes(finding, cluster);
        let severity = if blocks { Verdict::Unavailable } else { problem.severity };
        (findings::subject(finding), Problem { severity, ..problem })
    }));
    problems.extend(servers::problems(cluster, conditions));
    problems.extend(copies::problem(cluster, conditions).map(of_cluster));
    for reason in &cluster.refusals {
        let remedy = "start the coordinators on their current directories; if they have those, see \"A \
                      refused volume map\" in the troubleshooting guide";
        problems.push(of_cluster(degraded("map_refused", reason.clone(), remedy)));
    }
    for session in cluster.sessions.iter().filter(|it| it.state == SessionState::Expired) {
        let problem = degraded(
            "session_expired",
            format!("the {} {} is dead and still has its locks", session.role, session.name),
            "the recovery is automatic; if it does not end, search the logs of the coordinators \
             and mounts for \"recovery failed\"",
        );
        problems.push((session.name.clone(), problem));
    }
    // A wait is a symptom, so its causes come first.
    problems.sort_by_key(|(_, it)| (std::cmp::Reverse(it.severity), it.code == "mount_waiting"));
    problems
}

/// For example, `1 coordinator, 3 block servers, 2 workers, 2 mounts`.
fn inventory(cluster: &ClusterState) -> String {
    let servers =
        |role: Role| format::count(cluster.servers_of(role).count() as u64, &role.to_string());
    let clients = |sessions: &[&Session], noun: &str| format::count(sessions.len() as u64, noun);
    let all = cluster.sessions.iter().filter(|session| session.role == Role::Mount);
    let (gateways, mounts): (Vec<_>, Vec<_>) =
        all.partition(|it| it.latest.report.as_ref().is_some_and(Report::is_of_s3_gateway));
    let mut parts = Vec::from([Role::Coordinator, Role::Block, Role::Worker].map(servers));
    parts.push(clients(&mounts, "mount"));
    parts.extend((!gateways.is_empty()).then(|| clients(&gateways, "S3 gateway")));
    parts.join(", ")
}
