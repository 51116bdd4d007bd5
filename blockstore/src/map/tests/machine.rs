//! Tests of the map's state machine.

use std::collections::BTreeSet;

use super::{format, registration, running, three};
use crate::{
    disk::{CHUNK, Fence},
    ids::{ChainVersion, Group, GroupBits, Incarnation, ServerId},
    map::{
        api::{Change, MapError},
        machine::{Command, MAIN, Map},
    },
    protocol::link::{KnownVersions, Registration, ReplicaState, RestartState},
};

fn members(map: &Map, group: usize) -> Vec<u64> {
    map.rows[group].chain.iter().map(|replica| replica.server.0).collect()
}

/// Reports, as the group's head, that the resync is done and the joiner is ready.
pub(super) fn advance(map: &mut Map, group: u32) {
    let chain = map.chain(group, &map.rows[group as usize]).unwrap();
    let head = &chain.members[0];
    let (server, incarnation) = (head.server, head.incarnation);
    let groups = vec![(Group(group), chain.version)];
    map.handle(Command::Resynced { server, incarnation, groups }).unwrap();
    if let Some(joiner) = chain.joiner {
        let groups = vec![(Group(group), chain.version, joiner.server)];
        map.handle(Command::Ready { server, incarnation, groups }).unwrap();
    }
}

/// Completes resyncs and backfills until the map stops changing.
pub(super) fn finish(map: &mut Map) {
    loop {
        let before = map.version;
        for group in 0..map.rows.len() {
            advance(map, u32::try_from(group).unwrap());
        }
        if map.version == before {
            return;
        }
    }
}

fn equal(map: &Map) -> usize {
    map.rows.iter().filter(|row| row.in_sync).count()
}

fn report(map: &mut Map, server: u64, incarnation: u64) -> Result<u64, MapError> {
    let groups = (0_u32..).zip(&map.rows).map(|(group, row)| (Group(group), row.version));
    let groups = groups.collect();
    let (server, incarnation) = (ServerId(server), Incarnation(incarnation));
    map.handle(Command::Resynced { server, incarnation, groups })
}

#[test]
fn heads_rotate_over_servers() {
    let map = running();
    let heads: Vec<u64> = map.rows.iter().map(|row| row.chain[0].server.0).collect();
    assert_eq!(heads, [1, 2, 3, 1, 2, 3, 1, 2]);
    assert!(map.rows.iter().all(|row| row.chain.len() == 3));
}

#[test]
fn copies_are_limited_to_server_count() {
    let mut map = Map::new();
    let servers = [ServerId(4)].into();
    let format = Command::Format { cluster: 7, servers, replication: 3, bits: GroupBits(0) };
    map.handle(format).unwrap();
    assert_eq!(map.view().replication, 1);
    assert_eq!(members(&map, 0), [4]);
}

#[test]
fn format_is_idempotent_per_cluster() {
    let mut map = running();
    let before = map.clone();
    map.handle(format()).unwrap();
    assert_eq!(map, before);
    let other =
        Command::Format { cluster: 8, servers: three(), replication: 3, bits: GroupBits(3) };
    assert!(matches!(map.handle(other), Err(MapError::Refused(_))));
    assert_eq!(map, before);
}

#[test]
fn unformatted_map_refuses_commands() {
    let mut map = Map::new();
    assert_eq!(map.handle(Command::Fence(Fence(1))), Err(MapError::NotFormatted));
}

#[test]
fn first_registrations_need_no_resync() {
    let map = running();
    assert_eq!(equal(&map), 8);
    assert!(map.rows.iter().all(|row| row.version == ChainVersion(4)));
}

#[test]
fn unclean_restart_needs_a_resync() {
    let mut map = running();
    assert_eq!(map.handle(Command::Register(registration(2, 2, false))), Ok(2));
    assert!(map.rows.iter().all(|row| row.version == ChainVersion(5)));
    assert_eq!(equal(&map), 0);
    report(&mut map, 1, 1).unwrap();
    assert_eq!(equal(&map), 3, "server 1 heads three of eight");
    assert_eq!(report(&mut map, 2, 1), Err(MapError::Superseded(ServerId(2))));
    report(&mut map, 2, 2).unwrap();
    report(&mut map, 3, 1).unwrap();
    assert_eq!(equal(&map), 8);
    assert!(map.rows.iter().all(|row| row.version == ChainVersion(5)));
}

#[test]
fn report_of_old_version_is_ignored() {
    let mut map = running();
    map.handle(Command::Register(registration(2, 2, false))).unwrap();
    let groups = vec![(Group(0), ChainVersion(4)), (Group(99), ChainVersion(5))];
    let (server, incarnation) = (ServerId(1), Incarnation(1));
    map.handle(Command::Resynced { server, incarnation, groups }).unwrap();
    assert_eq!(equal(&map), 0);
}

#[test]
fn clean_restarts_need_a_resync() {
    let mut map = running();
    for server in 1..=3 {
        map.handle(Command::Register(registration(server, 2, true))).unwrap();
        assert_eq!(equal(&map), 0, "the head may have had a write in flight");
    }
    assert!(map.rows.iter().all(|row| row.intact == ChainVersion(0)), "but nothing was lost");
    for server in 1..=3 {
        report(&mut map, server, 2).unwrap();
    }
    assert_eq!(equal(&map), 8);
}

#[test]
fn mixed_restarts_need_a_resync() {
    let mut map = running();
    map.handle(Command::Register(registration(1, 2, true))).unwrap();
    map.handle(Command::Register(registration(2, 2, false))).unwrap();
    map.handle(Command::Register(registration(3, 2, true))).unwrap();
    map.handle(Command::Register(registration(2, 3, true))).unwrap();
    assert_eq!(equal(&map), 0);
}

#[test]
fn registration_is_idempotent() {
    let mut map = running();
    assert_eq!(map.handle(Command::Register(registration(2, 2, false))), Ok(2));
    let before = map.clone();
    assert_eq!(map.handle(Command::Register(registration(2, 2, false))), Ok(2));
    assert_eq!(map, before);
}

#[test]
fn unknown_server_or_directory_is_refused() {
    let mut map = running();
    let before = map.clone();
    let unknown = map.handle(Command::Register(registration(9, 1, true)));
    assert!(matches!(unknown, Err(MapError::Refused(text)) if text.contains("block server 9")));
    let mut other = registration(2, 2, true);
    other.directory += 1;
    assert!(matches!(map.handle(Command::Register(other)), Err(MapError::Refused(_))));
    assert_eq!(map, before);
}

/// Registers server 2 with a new data directory.
fn emptied(restart_state: RestartState) -> Command {
    let mut registration = registration(2, 9, false);
    registration.directory += 1;
    Command::Register(Registration { past: restart_state, ..registration })
}

#[test]
fn replaced_disk_is_backfilled() {
    let mut map = running();
    let early = map.handle(emptied(RestartState::Nothing));
    assert!(
        matches!(early, Err(MapError::NotYet(_))),
        "the previous incarnation may be running: {early:?}"
    );
    let (server, incarnation) = (ServerId(2), Incarnation(1));
    map.handle(Command::Expire(vec![(server, incarnation)])).unwrap();
    let before = map.clone();
    for restart_state in [RestartState::Lost, RestartState::Clean] {
        let other = map.handle(emptied(restart_state));
        assert!(
            matches!(other, Err(MapError::Refused(_))),
            "an unknown directory with data: {other:?}"
        );
    }
    assert_eq!(map, before);
    assert_eq!(map.handle(emptied(RestartState::Nothing)), Ok(2));
    for group in 0..map.rows.len() {
        assert!(!members(&map, group).contains(&2), "group {group} is not backfilled yet");
        assert_eq!(map.rows[group].spare, [ServerId(2)]);
    }
    finish(&mut map);
    for group in 0..map.rows.len() {
        assert_eq!(members(&map, group).len(), 3);
    }
    let back = map.handle(Command::Register(registration(2, 10, false)));
    assert!(
        matches!(back, Err(MapError::Refused(_))),
        "the old directory is no longer registered: {back:?}"
    );
}

#[test]
fn empty_disk_cannot_replace_only_copy() {
    let mut map = running();
    for server in [1, 3, 2] {
        map.handle(Command::Expire(vec![(ServerId(server), Incarnation(1))])).unwrap();
    }
    let refused = map.handle(emptied(RestartState::Nothing));
    assert!(
        matches!(&refused, Err(MapError::Refused(reason)) if reason.contains("only copy")),
        "{refused:?}"
    );
}

#[test]
fn empty_restarted_server_is_stale() {
    let mut map = running();
    let nothing = Registration { past: RestartState::Nothing, ..registration(2, 2, false) };
    map.handle(Command::Register(nothing)).unwrap();
    assert!(
        map.rows.iter().all(|row| row.replica(ServerId(2)).unwrap().state == ReplicaState::Stale)
    );
}

#[test]
fn expired_server_rejoins_at_the_tail() {
    let mut map = running();
    let (server, incarnation) = (ServerId(3), Incarnation(1));
    map.handle(Command::Expire(vec![(server, incarnation)])).unwrap();
    assert!(map.check_incarnation(server, incarnation).is_err());
    assert!(map.rows.iter().all(|row| row.version == ChainVersion(5) && !row.in_sync));
    assert!(map.rows.iter().all(|row| row.replica(server).is_none() && row.spare == [server]));
    let again = map.handle(Command::Register(registration(3, 1, true)));
    assert_eq!(again, Err(MapError::Expired(server)));
    let before = map.clone();
    map.handle(Command::Expire(vec![(server, incarnation)])).unwrap();
    assert_eq!(map, before);
    report(&mut map, 1, 1).unwrap();
    report(&mut map, 2, 1).unwrap();
    assert_eq!(equal(&map), 8, "the survivors continue");
    assert_eq!(map.handle(Command::Register(registration(3, 2, true))), Ok(2));
    assert_eq!(equal(&map), 8, "a spare does not interrupt the chains");
    let chain = map.view().chains[0].clone();
    assert_eq!(chain.joiner.map(|member| member.server), Some(server));
    let groups = vec![(Group(0), ChainVersion(5), server)];
    let (server, incarnation) = (ServerId(1), Incarnation(1));
    map.handle(Command::Ready { server, incarnation, groups }).unwrap();
    assert_eq!(members(&map, 0), [1, 2, 3]);
    assert!(!map.rows[0].in_sync && map.rows[0].version == ChainVersion(6));
    assert_eq!(map.rows[0].chain[2].state, ReplicaState::Syncing);
    report(&mut map, 1, 1).unwrap();
    assert!(map.rows[0].in_sync && map.rows[0].chain[2].state == ReplicaState::Serving);
    assert_eq!(map.rows[0].intact, ChainVersion(0), "nothing was lost");
}

#[test]
fn last_copy_is_never_removed() {
    let mut map = running();
    for server in 1..=3 {
        let incarnation = Incarnation(1);
        map.handle(Command::Expire(vec![(ServerId(server), incarnation)])).unwrap();
    }
    for group in 0..8 {
        assert_eq!(members(&map, group).len(), 1, "the last one stays");
    }
    // The servers that expired first return, but their copies are out of date.
    map.handle(Command::Register(registration(1, 2, false))).unwrap();
    map.handle(Command::Register(registration(2, 2, false))).unwrap();
    assert!(map.rows.iter().all(|row| row.chain.len() == 1 && row.chain[0].server.0 == 3));
    let abandon = Command::Abandon { server: ServerId(3), incarnation: Incarnation(1) };
    map.handle(abandon).unwrap();
    assert!(map.rows.iter().all(|row| row.chain.len() == 1));
    let remove = Command::Change(Change::Remove(ServerId(3)));
    assert!(matches!(map.handle(remove), Err(MapError::Refused(text)) if text.contains("only")));
}

#[test]
fn stale_members_wait_until_abandon() {
    let mut map = running();
    map.handle(Command::Register(registration(1, 2, false))).unwrap();
    map.handle(Command::Register(registration(2, 2, false))).unwrap();
    let (server, incarnation) = (ServerId(3), Incarnation(1));
    map.handle(Command::Expire(vec![(server, incarnation)])).unwrap();
    assert!(
        map.rows.iter().all(|row| row.replica(server).is_some()),
        "the server may have the newest data"
    );
    assert!(map.rows.iter().all(|row| row.intact == ChainVersion(0)));
    map.handle(Command::Abandon { server, incarnation }).unwrap();
    assert!(map.rows.iter().all(|row| row.replica(server).is_none()));
    assert!(map.rows.iter().all(|row| row.intact == row.version), "clients must replay");
}

#[test]
fn drained_server_leaves_after_replacement() {
    let mut map = running();
    let drain = || Command::Change(Change::Drain(ServerId(2)));
    assert!(matches!(map.handle(drain()), Err(MapError::Refused(text)) if text.contains("add")));
    let add = Change::Add { server: ServerId(4), weight: 100, domain: String::new() };
    map.handle(Command::Change(add)).unwrap();
    map.handle(Command::Register(registration(4, 1, true))).unwrap();
    map.handle(drain()).unwrap();
    assert!(map.rows.iter().all(|row| row.replica(ServerId(2)).is_some()));
    finish(&mut map);
    assert!(map.rows.iter().all(|row| row.replica(ServerId(2)).is_none() && row.chain.len() == 3));
    assert!(
        map.update_for(ServerId(2), KnownVersions::default()).chains.len() == 8,
        "the server learns that it has left"
    );
    map.handle(Command::Change(Change::Remove(ServerId(2)))).unwrap();
    assert!(matches!(
        map.handle(Command::Register(registration(2, 9, true))),
        Err(MapError::Refused(text)) if text.contains("server add")
    ));
}

#[test]
fn active_member_cannot_be_removed() {
    let mut map = running();
    let remove = Command::Change(Change::Remove(ServerId(2)));
    assert!(matches!(map.handle(remove), Err(MapError::Refused(text)) if text.contains("drain")));
}

#[test]
fn unregistered_server_can_expire() {
    let mut map = Map::new();
    map.handle(format()).unwrap();
    map.handle(Command::Register(registration(1, 1, true))).unwrap();
    map.handle(Command::Register(registration(2, 1, true))).unwrap();
    assert!(map.view().chains.is_empty());
    let (server, incarnation) = (ServerId(3), Incarnation(0));
    map.handle(Command::Expire(vec![(server, incarnation)])).unwrap();
    assert_eq!(map.view().chains.len(), 8);
    assert!(map.rows.iter().all(|row| row.chain.len() == 2));
}

#[test]
fn fence_is_idempotent() {
    let mut map = running();
    assert_eq!(map.handle(Command::Fence(Fence(50))), Ok(1));
    assert_eq!(map.handle(Command::Fence(Fence(40))), Ok(2));
    assert_eq!(map.handle(Command::Fence(Fence(50))), Ok(1));
    let news = map.update_for(ServerId(1), KnownVersions { map: map.version, fences: 1 });
    assert_eq!(news.fenced, [Fence(40)]);
    assert_eq!(news.known.fences, 2);
    assert!(news.chains.is_empty());
    assert_eq!(
        map.update_for(ServerId(1), KnownVersions::default()).fenced,
        [Fence(50), Fence(40)]
    );
}

#[test]
fn update_has_changed_complete_chains() {
    let mut map = Map::new();
    map.handle(format()).unwrap();
    map.handle(Command::Register(registration(1, 1, true))).unwrap();
    assert!(map.update_for(ServerId(1), KnownVersions::default()).chains.is_empty());
    assert_eq!(map.view().absent, [ServerId(2), ServerId(3)]);
    map.handle(Command::Register(registration(2, 1, true))).unwrap();
    map.handle(Command::Register(registration(3, 1, true))).unwrap();
    let known = map.known();
    assert_eq!(map.update_for(ServerId(1), KnownVersions::default()).chains.len(), 8);
    map.handle(Command::Register(registration(3, 2, false))).unwrap();
    let groups = vec![(Group(1), ChainVersion(5))];
    let after = map.known();
    let (server, incarnation) = (ServerId(2), Incarnation(1));
    map.handle(Command::Resynced { server, incarnation, groups }).unwrap();
    assert_eq!(map.update_for(ServerId(1), known).chains.len(), 8);
    let news = map.update_for(ServerId(1), after);
    assert_eq!(news.chains.len(), 1);
    assert!(news.chains[0].equal && news.chains[0].group == Group(1));
    assert_eq!(news.chains[0].members[2].incarnation, Incarnation(2));
}

#[test]
fn view_has_a_chain_for_every_offset() {
    let view = running().view();
    for chunk in 0..100 {
        let group = view.group_of(MAIN, chunk * CHUNK + 5);
        assert_eq!(view.chain(group).unwrap().group, group);
    }
    assert!(view.chain(Group(8)).is_none());
}

#[test]
fn split_keeps_placement_and_bumps_versions() {
    let mut map = running();
    let before = map.view();
    let newest = before.chains.iter().map(|chain| chain.version).max().unwrap();
    let more = GroupBits(before.bits.0 + 1);
    assert!(map.handle(Command::Split(GroupBits(more.0 + 1))).is_err(), "two steps at once");
    map.handle(Command::Split(more)).unwrap();
    let after = map.view();
    assert_eq!((after.bits, after.chains.len()), (more, 2 * before.chains.len()));
    assert!(after.chains.iter().all(|chain| chain.version > newest && !chain.equal));
    for chunk in 0..100 {
        let keep = |view: &crate::map::MapView| {
            let chain = view.chain(view.group_of(MAIN, chunk * CHUNK)).unwrap();
            chain.members.iter().map(|member| member.server).collect::<BTreeSet<_>>()
        };
        assert_eq!(keep(&before), keep(&after));
    }
    let version = map.version;
    assert_eq!(map.handle(Command::Split(more)), Ok(version), "the split is idempotent");
    let again = map.handle(Command::Split(GroupBits(more.0 + 1)));
    assert!(matches!(again, Err(MapError::NotYet(_))), "the chains are resyncing: {again:?}");
}

#[test]
fn groups_split_until_spread_is_met() {
    let mut map = running();
    assert_eq!(map.next_split(8), None, "three servers with eight groups each");
    while let Some(more) = map.next_split(40) {
        map.handle(Command::Split(more)).unwrap();
        assert_eq!(map.next_split(40), None, "no split during a resync");
        finish(&mut map);
    }
    assert_eq!(map.rows.len(), 64);
}

#[test]
fn highest_server_number_works() {
    let mut map = running();
    let last = ServerId(u64::MAX);
    let add = Change::Add { server: last, weight: 100, domain: String::new() };
    map.handle(Command::Change(add)).unwrap();
    map.handle(Command::Register(registration(last.0, 1, true))).unwrap();
    finish(&mut map);
    assert!(map.rows.iter().any(|row| row.replica(last).is_some()));
}

#[test]
fn former_member_gets_updates_until_empty() {
    let mut map = running();
    let add = Change::Add { server: ServerId(4), weight: 100, domain: String::new() };
    map.handle(Command::Change(add)).unwrap();
    let (server, incarnation) = (ServerId(3), Incarnation(1));
    map.handle(Command::Expire(vec![(server, incarnation)])).unwrap();
    map.handle(Command::Register(registration(4, 1, true))).unwrap();
    map.handle(Command::Replace { server, incarnation }).unwrap();
    finish(&mut map);
    map.handle(Command::Register(registration(3, 2, false))).unwrap();
    let received = |map: &Map| map.update_for(server, KnownVersions::default()).chains;
    assert_eq!(received(&map).len(), 8, "the server may have blocks of every group");
    let before = map.version;
    report(&mut map, 3, 2).unwrap();
    assert_eq!(map.version, before, "the report affects no other server");
    let left = received(&map);
    assert!(!left.is_empty() && left.iter().all(|chain| chain.spare.contains(&server)), "{left:?}");
}

/// Surplus copies that stayed would keep their groups unsettled, which blocks rebalancing.
#[test]
fn surplus_copies_are_dropped_after_outage() {
    let mut map = running();
    map.handle(Command::Expire(three().into_iter().map(|id| (id, Incarnation(1))).collect()))
        .unwrap();
    let add = Change::Add { server: ServerId(4), weight: 100, domain: String::new() };
    map.handle(Command::Change(add)).unwrap();
    map.handle(Command::Register(registration(4, 1, true))).unwrap();
    map.handle(Command::Change(Change::Replicate(1))).unwrap();
    assert!(
        map.rows.iter().all(|row| row.chain.iter().filter(|replica| !replica.leaving).count() == 3)
    );
    for server in 1..=3 {
        map.handle(Command::Register(registration(server, 2, false))).unwrap();
    }
    finish(&mut map);
    assert!(map.rows.iter().all(|row| row.is_settled(1)), "{:?}", map.rows);
}
