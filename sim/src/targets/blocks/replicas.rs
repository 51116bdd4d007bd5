//! B1 at rest: nobody writes any more, so all members of a chain have the same.

use blockstore::{map::MAIN, store::Store as _};
use bytes::Bytes;

use super::{
    cluster::{Cluster, Running},
    net::Place,
};

/// Its name.
pub(crate) const NAME: &str = "B1 replicas are equal at rest";

/// A place at which the members of a chain do not have the same `length` bytes. What is damaged is left out.
pub(crate) fn wrong(
    cluster: &Cluster,
    places: impl IntoIterator<Item = u64>,
    length: u32,
) -> Option<String> {
    let chart = cluster.chart()?;
    let running = cluster.running();
    places.into_iter().find_map(|at| {
        let chain = chart.chain(chart.group_of(MAIN, at)).filter(|chain| chain.equal)?;
        let is_member = |id: Place| chain.members.iter().any(|member| member.server.0 == id);
        let members = running.iter().filter(|(id, _)| is_member(*id));
        let body = |one: &Running| {
            let body = one.engine.read(MAIN, at, length).ok()?.body;
            // Zeros may be there, or nothing.
            Some(if body.iter().all(|byte| *byte == 0) { Bytes::new() } else { body })
        };
        let found: Vec<_> = members.filter_map(|(id, one)| Some((*id, body(one)?))).collect();
        let pair = found.windows(2).find(|pair| pair[0].1 != pair[1].1)?;
        let begin =
            |body: &Bytes| body.first_chunk::<8>().map_or(0, |word| u64::from_le_bytes(*word));
        let [(one, here), (other, there)] = [&pair[0], &pair[1]];
        Some(format!(
            "{length} bytes at {at} begin with {} on server {one}, {} on {other}",
            begin(here),
            begin(there)
        ))
    })
}
