//! Who answers for which part of the virtual disk, as the servers themselves would say now. What must hold of it is judged
//! by [`lease`] and [`heads`].

pub(crate) mod heads;
pub(crate) mod lease;

use blockstore::{
    map::Map,
    place::{ChainVersion, Incarnation, ServerId},
};

use super::{cluster::Cluster, net::Place};

/// A server answers for a part of the disk.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Claim {
    /// Of the hashes: servers may count the groups differently while these are split.
    part: u64,
    server: Place,
    version: ChainVersion,
    head: bool,
}

/// Servers that answer for anything, with the start that does.
type Starts = Vec<(Place, (ServerId, Incarnation))>;

/// All claims, by part.
fn claims(cluster: &Cluster) -> (Starts, Vec<Claim>) {
    let (mut starts, mut served) = (Vec::new(), Vec::new());
    for (server, one) in cluster.running() {
        let serves = one.server.serves();
        if !serves.is_empty() {
            starts.push((server, (one.server.id(), one.server.incarnation())));
        }
        served.extend(serves.into_iter().map(|group| (server, group)));
    }
    // A hash without so many bits says in which part it is, of the finest division that anybody has.
    let widths = served.iter().map(|(_, (hashes, ..))| (hashes.last - hashes.first).count_ones());
    let finest = widths.fold(u64::BITS - 1, u32::min);
    let mut claims = Vec::with_capacity(served.len());
    for (server, (hashes, version, head)) in served {
        let parts = hashes.first >> finest..=hashes.last >> finest;
        claims.extend(parts.map(|part| Claim { part, server, version, head }));
    }
    claims.sort_unstable();
    (starts, claims)
}

/// Which of the two had something to judge, or which is violated, and how.
pub(crate) fn judge(
    cluster: &Cluster,
) -> Result<[Option<&'static str>; 2], (&'static str, String)> {
    let (starts, claims) = claims(cluster);
    let wrong = lease::wrong(&starts, &cluster.maps.look(Map::acting), &claims);
    wrong.map_or(Ok(()), |what| Err((lease::NAME, what)))?;
    heads::wrong(&claims).map_or(Ok(()), |what| Err((heads::NAME, what)))?;
    let heads = claims.iter().any(|claim| claim.head);
    Ok([(!claims.is_empty()).then_some(lease::NAME), heads.then_some(heads::NAME)])
}
