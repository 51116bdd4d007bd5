//! B13: no server drops a copy that its group still lacks.

use std::collections::BTreeMap;

use blockstore::{
    ids::{GroupBits, ServerId},
    map::Map,
};

/// The invariant's name in reports.
pub(crate) const NAME: &str = "B13 no server drops a copy that its group lacks";

/// Follows the copies through each version of the map.
#[derive(Default)]
pub(super) struct OutdatedCopies {
    version: u64,
    bits: u8,
    /// For each group and server that was in its chain, the directory with the blocks.
    directories: BTreeMap<(u32, ServerId), Option<u128>>,
    /// The outcome of the checks that have not been reported.
    pub(super) outcome: Option<Result<(), String>>,
}

impl OutdatedCopies {
    pub(super) fn observe(&mut self, map: &Map) {
        let view = map.view();
        if std::mem::replace(&mut self.version, view.version) == view.version {
            return;
        }
        self.split(view.bits);
        let running = map.active_servers();
        for chain in view.chains {
            for member in &chain.members {
                let directory = map.directory_of(member.server);
                self.directories.insert((chain.group.0, member.server), directory);
            }
            let may_drop = |id: &ServerId| {
                let is_member = chain.members.iter().any(|member| member.server == *id);
                chain.equal && !is_member && !chain.spare.contains(id)
            };
            for id in running.iter().map(|(id, _)| *id).filter(may_drop) {
                if self.directories.remove(&(chain.group.0, id)) != Some(map.directory_of(id)) {
                    continue;
                }
                let outcome = self.outcome.get_or_insert(Ok(()));
                if chain.members.len() < usize::from(view.replication) && outcome.is_ok() {
                    *outcome = Err(format!("server {id} may drop its copy of {chain:?}"));
                }
            }
        }
    }

    fn split(&mut self, bits: GroupBits) {
        for _ in std::mem::replace(&mut self.bits, bits.0)..bits.0 {
            let halves =
                |((group, id), directory)| [0, 1].map(|half| ((2 * group + half, id), directory));
            self.directories =
                std::mem::take(&mut self.directories).into_iter().flat_map(halves).collect();
        }
    }
}
