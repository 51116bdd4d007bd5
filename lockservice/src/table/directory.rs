//! The assignment of lock groups to shards, stored on the home shard.
//!
//! The directory only records moves. `server::groups` executes them.

use std::collections::BTreeMap;

use crate::protocol::{
    group::{LockGroup, MoveId, Shard},
    message::{Assignment, GroupReply, GroupRow},
};

/// A group's shard, the move that put it there, and any move in progress.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct Placement {
    pub(crate) shard: Shard,
    pub(crate) by: MoveId,
    pub(crate) moving: Option<(Shard, MoveId)>,
}

/// The placement of every group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Directory {
    pub(crate) shards: u32,
    pub(crate) newest: MoveId,
    /// The groups that have ever moved. All others are on the home shard.
    pub(crate) placements: BTreeMap<LockGroup, Placement>,
}

impl Default for Directory {
    fn default() -> Self {
        Self { shards: 1, newest: MoveId(0), placements: BTreeMap::new() }
    }
}

impl Directory {
    /// Sets the shard count. An increase spreads the groups over all shards.
    pub(crate) fn grow(&mut self, shards: u32) -> GroupReply {
        if shards < self.shards || shards > Shard::MAX_COUNT {
            return GroupReply::Refused;
        }
        if shards > self.shards {
            self.shards = shards;
            for group in LockGroup::all() {
                // A group that is already moving keeps its destination.
                self.begin_move(group, Shard(u32::from(group.number()) % shards));
            }
        }
        GroupReply::Done
    }

    /// Starts moving `group` to `to`.
    pub(crate) fn begin_move(&mut self, group: LockGroup, to: Shard) -> GroupReply {
        let placement = self.placements.get(&group).copied().unwrap_or_default();
        match placement.moving {
            Some((current, _)) if current == to => GroupReply::Done,
            None if placement.shard == to => GroupReply::Done,
            None if to.0 < self.shards => {
                self.newest.0 += 1;
                let moving = Some((to, self.newest));
                self.placements.insert(group, Placement { moving, ..placement });
                GroupReply::Done
            }
            Some(_) | None => GroupReply::Refused,
        }
    }

    /// Records that move `by` is complete.
    pub(crate) fn complete_move(&mut self, group: LockGroup, by: MoveId) -> GroupReply {
        match self.placements.get(&group).copied() {
            Some(Placement { moving: Some((to, current)), .. }) if current == by => {
                self.placements.insert(group, Placement { shard: to, by, moving: None });
                GroupReply::Done
            }
            Some(placement) if placement.by >= by => GroupReply::Done,
            Some(_) | None => GroupReply::Refused,
        }
    }

    /// Lists the placement of every group.
    pub(crate) fn rows(&self) -> Assignment {
        let row = |group| {
            let placement = self.placements.get(&group).copied().unwrap_or_default();
            GroupRow { group, shard: placement.shard, by: placement.by, moving: placement.moving }
        };
        let groups = LockGroup::all().map(row).collect();
        Assignment { shards: self.shards, newest: self.newest, groups }
    }
}
