//! B1 at rest: when nothing is being written, all members of a chain hold the same data.

use blockstore::map::MAIN;
use bytes::Bytes;

use super::{
    cluster::{Cluster, Running},
    net::NodeAddr,
};

/// The invariant's name in reports.
pub(crate) const NAME: &str = "B1 replicas are equal at rest";

/// Describes an offset at which the members of a chain differ within `length` bytes. Damaged copies
/// are skipped.
pub(crate) fn violation(
    cluster: &Cluster,
    offsets: impl IntoIterator<Item = u64>,
    length: u32,
) -> Option<String> {
    let map_view = cluster.map_view()?;
    let running = cluster.running();
    offsets.into_iter().find_map(|at| {
        let chain = map_view.chain(map_view.group_of(MAIN, at)).filter(|chain| chain.equal)?;
        let is_member = |id: NodeAddr| chain.members.iter().any(|member| member.server.0 == id);
        let members = running.iter().filter(|(id, _)| is_member(*id));
        let body = |one: &Running| {
            let body = one.server.read_stored(MAIN, at, length).ok()?.body;
            // An unwritten range equals a range of zeros.
            Some(if body.iter().all(|byte| *byte == 0) { Bytes::new() } else { body })
        };
        let found: Vec<_> = members.filter_map(|(id, one)| Some((*id, body(one)?))).collect();
        let pair = found.windows(2).find(|pair| pair[0].1 != pair[1].1)?;
        let first_word =
            |body: &Bytes| body.first_chunk::<8>().map_or(0, |word| u64::from_le_bytes(*word));
        let [(one, here), (other, remote)] = [&pair[0], &pair[1]];
        Some(format!(
            "{length} bytes at {at} begin with {} on server {one}, {} on {other}",
            first_word(here),
            first_word(remote)
        ))
    })
}
