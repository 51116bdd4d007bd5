//! S3: when the cluster is quiet, no block server keeps state for a session that has ended.

use std::collections::BTreeSet;

use lockservice::SessionId;

use crate::targets::blocks::cluster::Cluster as Servers;

/// The invariant's name in reports.
pub(in crate::targets::cluster) const NAME: &str = "S3 no state of ended sessions";

/// Describes a deduplication record, fence or journal replica of a session that is not `open`.
pub(in crate::targets::cluster) fn violation(
    servers: &Servers,
    open: &BTreeSet<SessionId>,
) -> Option<String> {
    servers.running().into_iter().find_map(|(id, running)| {
        let mut ended = running.server.sessions_with_state();
        ended.retain(|session| !open.contains(&SessionId(session.0)));
        (!ended.is_empty()).then(|| format!("server {id} has state of {ended:?}"))
    })
}
