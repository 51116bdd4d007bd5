//! The numbers and names of the Raft groups that coordinators host.

use lockservice::Shard;
use replica::GroupId;

/// The Raft group of the lock service's home shard.
pub(crate) const LOCKS: GroupId = GroupId(1);
/// The Raft group of the volume map.
pub(crate) const MAP: GroupId = GroupId(2);

/// All Raft groups of a cluster with `lock_shards` shards, with the names that `--group` accepts.
pub fn groups(lock_shards: u32) -> Vec<(GroupId, String)> {
    let other_shards = (1..lock_shards).map(|shard| group_of(Shard(shard)));
    [LOCKS, MAP].into_iter().chain(other_shards).map(|group| (group, name(group))).collect()
}

/// The name by which operators know a group.
pub(crate) fn name(group: GroupId) -> String {
    match group {
        LOCKS => "locks".to_owned(),
        MAP => "map".to_owned(),
        GroupId(number) => format!("locks-{}", number.saturating_sub(MAP.0)),
    }
}

/// The Raft group of a lock shard.
pub(crate) fn group_of(shard: Shard) -> GroupId {
    if shard == Shard::HOME { LOCKS } else { GroupId(MAP.0 + u64::from(shard.0)) }
}
