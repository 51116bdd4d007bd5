//! The problems of journals that have lost their read quorum.

use super::problem::{Problem, Verdict, degraded};
use crate::{
    cluster::{ClusterState, SessionState},
    conditions::{Conditions, JournalLoss},
};

/// One problem for each blocked recovery and each accepted loss.
pub(super) fn problems(cluster: &ClusterState, conditions: &Conditions) -> Vec<Problem> {
    let problem = |loss: &JournalLoss| {
        let JournalLoss { session, volume, servers, accepted_at } = loss;
        let servers = servers.iter().map(u64::to_string).collect::<Vec<_>>().join(", ");
        let command =
            |verb| format!("`plumeria recover {verb}-loss {} {session}`", conditions.cluster());
        if let Some(time) = accepted_at {
            return degraded(
                "syncs_lost",
                format!(
                    "the last syncs of session {session} on volume {volume} may be lost with block \
                     servers {servers}; that was accepted at {time}"
                ),
                format!("check the files that it wrote last, then run {}", command("acknowledge")),
            );
        }
        let mut dead = cluster.sessions.iter().filter(|it| it.state == SessionState::Expired);
        let client =
            dead.find(|it| it.id == *session).map(|it| format!(" ({} {})", it.role, it.name));
        Problem {
            code: "recovery_blocked",
            severity: Verdict::Unavailable,
            summary: format!(
                "the dead session {session}{} on volume {volume} keeps its locks, because its last \
                 syncs may be only on block servers {servers}",
                client.unwrap_or_default()
            ),
            remedy: format!(
                "start those servers on their own disks; if the disks are lost for good, give up \
                 the syncs with {}",
                command("accept")
            ),
        }
    };
    conditions.journal_losses.iter().map(problem).collect()
}
