//! Selects the results in a heartbeat that the map has yet to record.

use crate::{
    ids::{ChainVersion, Group, ServerId},
    map::machine::Map,
    protocol::link::Heartbeat,
};

/// The heartbeat's resynced chains and dropped groups that the map has not recorded yet.
pub(super) fn unrecorded_resyncs(map: &Map, heartbeat: &Heartbeat) -> Vec<(Group, ChainVersion)> {
    let is_unrecorded = |group: Group, version: ChainVersion| {
        let row = map.rows.get(group.0 as usize).filter(|row| row.version == version);
        row.is_some_and(|row| !row.in_sync || row.former.contains(&heartbeat.server))
    };
    heartbeat.equal.iter().copied().filter(|(g, v)| is_unrecorded(*g, *v)).collect()
}

/// The ready joiners that the map has not recorded yet.
pub(super) fn unrecorded_joiners(
    map: &Map,
    ready: &[(Group, ChainVersion, ServerId)],
) -> Vec<(Group, ChainVersion, ServerId)> {
    let is_unrecorded = |(group, version, joiner): (Group, ChainVersion, ServerId)| {
        map.rows
            .get(group.0 as usize)
            .is_some_and(|row| row.version == version && row.in_sync && row.spare.contains(&joiner))
    };
    ready.iter().copied().filter(|row| is_unrecorded(*row)).collect()
}
