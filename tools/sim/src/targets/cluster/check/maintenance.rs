//! B11: the replicas of a server in maintenance are not reassigned while it is off.

use blockstore::map::{MapView, ServerInfo};

/// The invariant's name in reports.
pub(in crate::targets::cluster) const NAME: &str = "B11 maintenance holds off re-replication";

/// What the map lists for a server that is down and in maintenance.
pub(in crate::targets::cluster) struct Listing {
    pub(in crate::targets::cluster) server: ServerInfo,
    /// The cluster's replicas beyond its replication factor.
    pub(in crate::targets::cluster) surplus: u32,
}

/// The replicas that already have a successor, which is a move's target or a recalled copy (B13).
pub(in crate::targets::cluster) fn surplus(view: &MapView, servers: &[ServerInfo]) -> u32 {
    let wanted = view.bits.groups() * u32::from(view.replication);
    servers.iter().map(replicas).sum::<u32>().saturating_sub(wanted)
}

const fn replicas(server: &ServerInfo) -> u32 {
    server.groups + server.missing
}

/// Compares two listings of a server that was down, and in maintenance, from the first to the second.
pub(in crate::targets::cluster) fn violation(before: &Listing, after: &Listing) -> Option<String> {
    let had = replicas(&before.server);
    let has = replicas(&after.server);
    (has + before.surplus < had)
        .then(|| format!("server {} had {had} replicas, and has {has}", after.server.server))
}
