//! The state of each lock group on one shard.
//!
//! At most one shard serves a group: the source freezes it before the destination has all of its
//! state. Each step carries an increasing move ID, so a late step of an old move has no effect.

use std::collections::BTreeMap;

use super::queue::Waiter;
use crate::protocol::{
    group::{self, LockGroup, MoveId, Shard},
    message::LockOp,
    name::{Name, Span},
};

/// The state of a group on this shard.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum GroupState {
    /// Served by another shard.
    Away,
    /// Served by this shard.
    Here,
    /// No longer served, but its state is still stored here.
    Frozen,
    /// Being transferred here. All names before `next` have arrived. Waiters are keyed by their
    /// queue position on the source shard.
    Arriving { next: Name, waiters: BTreeMap<u64, Waiter> },
}

/// A group's state and the last move that this shard knows for it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Slot {
    pub(crate) by: MoveId,
    pub(crate) state: GroupState,
}

/// The state of all groups on one shard.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub(crate) struct Slots {
    pub(crate) shard: Shard,
    /// The groups that a move has touched. All others are on the home shard.
    pub(crate) moved: BTreeMap<LockGroup, Slot>,
}

/// A group that this shard does not serve, and the last move known for it.
pub(crate) type Missing = (LockGroup, MoveId);

impl Slots {
    /// Whether this is the home shard and no group has ever moved.
    pub(crate) fn is_unsharded(&self) -> bool {
        self.moved.is_empty() && self.shard == Shard::HOME
    }

    pub(crate) fn get(&self, group: LockGroup) -> Slot {
        self.moved.get(&group).cloned().unwrap_or(Slot {
            by: MoveId(0),
            state: if self.shard == Shard::HOME { GroupState::Here } else { GroupState::Away },
        })
    }

    pub(crate) fn set(&mut self, group: LockGroup, by: MoveId, state: GroupState) {
        self.moved.insert(group, Slot { by, state });
    }

    fn is_here(&self, group: LockGroup) -> bool {
        self.moved
            .get(&group)
            .map_or(self.shard == Shard::HOME, |slot| slot.state == GroupState::Here)
    }

    fn missing_of(&self, group: LockGroup) -> Option<Missing> {
        (!self.is_here(group)).then(|| (group, self.get(group).by))
    }

    /// Whether all of `span` is served here.
    pub(crate) fn serves(&self, span: Span) -> bool {
        self.missing(span).is_none()
    }

    /// A group of `span` that is not served here.
    pub(crate) fn missing(&self, span: Span) -> Option<Missing> {
        if self.is_unsharded() {
            return None;
        }
        match LockGroup::only(span) {
            Some(group) => self.missing_of(group),
            None => LockGroup::touched(span).into_iter().find_map(|group| self.missing_of(group)),
        }
    }

    /// Finds a group in `ops` that is not served here, or whose latest move the sender does not
    /// know.
    pub(crate) fn missing_for(&self, ops: &[LockOp]) -> Option<Missing> {
        if self.is_unsharded() {
            return None;
        }
        let at =
            |op: &LockOp| if let LockOp::At(group, by) = op { Some((*group, *by)) } else { None };
        let known_moves: BTreeMap<LockGroup, MoveId> = ops.iter().filter_map(at).collect();
        let missing = |group: LockGroup| {
            let slot = self.get(group);
            let known = known_moves.get(&group).copied().unwrap_or_default() == slot.by;
            (slot.state != GroupState::Here || !known).then_some((group, slot.by))
        };
        let missing_of = |span: Span| match LockGroup::only(span) {
            Some(group) => missing(group),
            None => LockGroup::touched(span).into_iter().find_map(missing),
        };
        ops.iter().find_map(|op| match op {
            LockOp::Acquire(acquire) => missing_of(acquire.need),
            LockOp::Release(held) | LockOp::Downgrade(held) => missing_of(held.span),
            LockOp::Hint { names, .. } => {
                names.iter().find_map(|name| missing(LockGroup::of(*name)))
            }
            LockOp::Cancel(_)
            | LockOp::Able
            | LockOp::Claim { .. }
            | LockOp::Seen(_)
            | LockOp::At(..) => None,
        })
    }

    /// Limits `wish` to the segments of `need` once any group has moved.
    pub(crate) fn clip(&self, need: Span, wish: Span) -> Span {
        if self.is_unsharded() { wish } else { group::clip(need, wish) }
    }

    /// The groups that are served here, and the moves that brought them.
    pub(crate) fn here(&self) -> Vec<(LockGroup, MoveId)> {
        LockGroup::all()
            .map(|group| (group, self.get(group)))
            .filter(|(_, slot)| slot.state == GroupState::Here)
            .map(|(group, slot)| (group, slot.by))
            .collect()
    }
}
