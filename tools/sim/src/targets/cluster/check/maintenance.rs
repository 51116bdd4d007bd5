//! B11: the replicas of a server in maintenance are not reassigned while it is off.

use blockstore::map::ServerInfo;

/// The invariant's name in reports.
pub(in crate::targets::cluster) const NAME: &str = "B11 maintenance holds off re-replication";

/// Compares two listings of a server that was down, and in maintenance, from the first to the second.
pub(in crate::targets::cluster) fn violation(
    before: &ServerInfo,
    after: &ServerInfo,
) -> Option<String> {
    let (had, has) = (before.groups + before.missing, after.groups + after.missing);
    (has < had).then(|| format!("server {} had {had} replicas, and has {has}", after.server))
}
