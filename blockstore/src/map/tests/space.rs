//! Tests of space grants: their total is bounded, and ended sessions lose them.

use std::time::Duration;

use futures_util::FutureExt;
use proptest::prelude::{any, prop, proptest};
use world::Time;

use super::{registration, running, service};
use crate::{
    disk::{Fence, Space, SpaceRequest},
    ids::{Incarnation, ServerId},
    map::{MapService, ServerState, capacity::safe_headroom, machine::Command, volume_space},
    protocol::link::{FenceWatermark, Heartbeat, KnownVersions, Notice, Verdict},
};

fn request(least: u64, most: u64) -> SpaceRequest {
    SpaceRequest { spent: 0, holds: u64::MAX, least, most }
}

proptest! {
    #[test]
    fn grants_never_exceed_available_space(
        available in 0..10_000_u64,
        asks in prop::collection::vec((1..6_u64, 0..4000_u64, 0..4000_u64, any::<bool>()), 1..60),
    ) {
        let mut map = running();
        for (session, least, more, ends) in asks {
            let session = Fence(session);
            let before = map.grants.get(&session).copied();
            if ends && !map.fences.contains(session) {
                map.handle(Command::Grant { session, request: request(0, 0), available }).unwrap();
                assert_eq!(map.grants.get(&session), None, "an empty request releases the grant");
                continue;
            }
            let request = request(least, least + more);
            let share = map.handle(Command::Grant { session, request, available }).unwrap();
            assert!(share <= request.most);
            if share < least {
                assert_eq!(map.grants.get(&session).copied(), before, "the session keeps what it holds");
            } else {
                assert_eq!(map.grants.get(&session).copied().unwrap_or(0), share);
            }
            let all: u64 = map.grants.values().sum();
            assert!(all <= available, "{all} granted of {available}");
            let others = all - map.grants.get(&session).copied().unwrap_or(0);
            assert_eq!(share < least, least > available - others, "available space is granted");
        }
    }
}

#[test]
fn spent_space_leaves_the_grant() {
    let mut map = running();
    let mut grant = |holds, least, available| {
        let request = SpaceRequest { spent: 0, holds, least, most: least };
        map.handle(Command::Grant { session: Fence(1), request, available })
    };
    assert_eq!(grant(0, 90, 100), Ok(90));
    // The session has written 80, which leaves 20 free.
    assert_eq!(grant(10, 30, 20), Ok(10), "the session keeps only what it holds");
    assert_eq!(grant(10, 30, 20), Ok(10), "a retry gives the same result");
    assert_eq!(grant(10, 20, 20), Ok(20));
}

#[test]
fn fenced_session_loses_its_grant() {
    let mut map = running();
    let grant = |session, least| Command::Grant {
        session: Fence(session),
        request: request(least, least),
        available: 100,
    };
    assert_eq!(map.handle(grant(1, 90)), Ok(90));
    assert_eq!(map.handle(grant(2, 20)), Ok(0), "ten are left");
    map.handle(Command::Fence(Fence(1))).unwrap();
    assert_eq!(map.handle(grant(2, 20)), Ok(20));
    assert_eq!(map.handle(grant(1, 5)), Ok(0));
}

#[tokio::test]
async fn first_full_server_limits_space() {
    const MIB: u64 = 1 << 20;
    let (_, map) = service::solo();
    service::register_three(&map).await;
    for (server, free) in [(1, 500), (2, 400), (3, 900)] {
        let space = Space { total: 0, free: free * MIB };
        let report = service::heartbeat(server, 1, KnownVersions::default(), 0);
        map.heartbeat(Heartbeat { space, ..report }, Time::NEVER).await.unwrap();
    }
    let view = map.chart(0, Time::NEVER).await.unwrap().unwrap();
    let mut servers = map.servers(Time::NEVER).await.unwrap();
    let mut free_with = |groups: [u32; 3], state| {
        servers.iter_mut().zip(groups).for_each(|(server, groups)| server.groups = groups);
        servers[0].state = state;
        volume_space(&servers, &view).free / MIB
    };
    assert_eq!(free_with([8, 8, 8], ServerState::Up), 400, "each has a copy of all");
    assert_eq!(free_with([2, 2, 4], ServerState::Up), 1600, "the second gets a quarter");
    assert_eq!(free_with([4, 2, 2], ServerState::Up), 1000, "the first gets a half");
    assert_eq!(free_with([4, 2, 2], ServerState::Down), 1000, "a server that is down comes back");
    assert_eq!(
        free_with([4, 2, 2], ServerState::Draining),
        1600,
        "a draining server takes nothing"
    );
    assert_eq!(free_with([4, 0, 4], ServerState::Up), 1000, "a server without groups is no limit");
    (servers[0].groups, servers[0].missing, servers[0].state) = (0, 8, ServerState::Down);
    assert_eq!(volume_space(&servers, &view).free / MIB, 1800, "the chains continue without it");

    let reserve = |mib: u64| map.reserve(Fence(1), request(mib * MIB, mib * MIB), Time::NEVER);
    assert_eq!(reserve(401).await, Ok(0));
    assert_eq!(reserve(400).await, Ok(400 * MIB));
    assert_eq!(safe_headroom(100 * MIB, 2, 8), Some(208 * MIB), "the next chunk may go here");
}

#[tokio::test]
async fn unreported_writes_are_not_granted_again() {
    let (clock, map) = service::solo();
    service::register_three(&map).await;
    // Each server reports 50 free, of which 1 is reserved.
    let reserve = |session, spent, least| {
        map.reserve(
            Fence(session),
            SpaceRequest { spent, holds: least, least, most: least },
            Time::NEVER,
        )
    };
    assert_eq!(reserve(1, 0, 40).await, Ok(40));
    assert_eq!(reserve(2, 0, 10).await, Ok(0), "nine are left");
    // Session 1 has written 30, which the servers have not reported yet.
    assert_eq!(reserve(1, 30, 10).await, Ok(10));
    assert_eq!(reserve(2, 0, 10).await, Ok(0), "the thirty are on the disk");
    clock.advance(service::LEASE);
    assert_eq!(reserve(2, 0, 10).await, Ok(10), "the reports would include the writes by now");
}

#[tokio::test]
async fn new_leader_waits_for_space_reports() {
    let (_, map) = service::solo();
    service::register_three(&map).await;
    map.reset_leader_state();
    let request = request(40, 40);
    let mut grant = map.reserve(Fence(1), request, Time::NEVER);
    assert!(grant.as_mut().now_or_never().is_none());
    for server in [1, 2, 3].map(ServerId) {
        let (start, known) = (Incarnation(1), KnownVersions { map: u64::MAX, fences: 0 });
        map.confirm(server, start, 0, Time::NEVER).await.unwrap();
        assert!(map.news(server, start, known, Time::NEVER).now_or_never().is_none());
    }
    assert!(grant.as_mut().now_or_never().is_none(), "no server has reported its space");
    for server in 1..=3 {
        let report = service::heartbeat(server, 1, KnownVersions::default(), 0);
        map.heartbeat(report, Time::NEVER).await.unwrap();
    }
    assert_eq!(grant.await, Ok(40));
}

#[tokio::test]
async fn missing_report_uses_registered_space() {
    let (clock, map) = service::solo();
    service::register_three(&map).await;
    map.reset_leader_state();
    for server in [1, 2, 3].map(ServerId) {
        map.confirm(server, Incarnation(1), 0, Time::NEVER).await.unwrap();
    }
    let all = registration(1, 1, true).space.grantable();
    let mut grant = map.reserve(Fence(1), request(all, all), Time::NEVER);
    assert!(grant.as_mut().now_or_never().is_none());
    clock.advance(service::LEASE);
    assert_eq!(grant.await, Ok(all));
}

#[tokio::test]
async fn unrenewed_grant_expires() {
    let (clock, map) = service::solo();
    service::register_three(&map).await;
    let reserve = |session, least| map.reserve(Fence(session), request(least, least), Time::NEVER);
    assert_eq!(reserve(1, 20).await, Ok(20));
    assert_eq!(reserve(2, 20).await, Ok(20));
    for _ in 0..7 {
        clock.advance(Duration::from_secs(10));
        assert_eq!(reserve(2, 20).await, Ok(20));
        map.run_monitor().await.unwrap();
    }
    assert_eq!(reserve(3, 29).await, Ok(29), "the first grant has expired");
    assert_eq!(reserve(4, 1).await, Ok(0), "the second grant was renewed");
}

#[tokio::test]
async fn huge_spent_values_do_not_overflow() {
    let (_, map) = service::solo();
    service::register_three(&map).await;
    for session in [1, 2] {
        let request = SpaceRequest { spent: u64::MAX, holds: 0, least: 1, most: 1 };
        assert_eq!(map.reserve(Fence(session), request, Time::NEVER).await, Ok(0));
    }
}

#[tokio::test]
async fn refusal_first_refreshes_space_reports() {
    let (clock, map) = service::solo();
    service::register_three(&map).await;
    let known = KnownVersions { map: u64::MAX, fences: 0 };
    let mut polls =
        [1, 2, 3].map(|id| Box::pin(map.news(ServerId(id), Incarnation(1), known, Time::NEVER)));
    assert!(polls.iter_mut().all(|poll| poll.as_mut().now_or_never().is_none()));
    // The last reports say that 50 are free, and a session has written 45 since.
    let mut grant =
        map.reserve(Fence(1), SpaceRequest { spent: 45, ..request(40, 40) }, Time::NEVER);
    assert!(grant.as_mut().now_or_never().is_none());
    clock.advance(Duration::from_millis(1));
    for (server, poll) in (1..).zip(polls) {
        assert!(matches!(poll.now_or_never(), Some(Ok(None))), "the poll ends without an update");
        // The 45 were deleted again, so 50 are still free.
        map.heartbeat(service::heartbeat(server, 1, KnownVersions::default(), 0), Time::NEVER)
            .await
            .unwrap();
    }
    assert_eq!(grant.await, Ok(40));
}

#[test]
fn ended_sessions_lose_their_grants_and_fences() {
    let mut map = running();
    for session in [1, 2, 3].map(Fence) {
        map.handle(Command::Grant { session, request: request(10, 10), available: 30 }).unwrap();
    }
    let ended = FenceWatermark::up_to_except(3, [2].into_iter());
    // The pruning of version 5 leaves grants, and fences that follow it.
    map.handle(Command::PruneFences(ended.clone())).unwrap();
    let fenced = map.handle(Command::Fence(Fence(3))).unwrap();
    map.handle(Command::EndSessions(ended.clone())).unwrap();
    assert_eq!(map.grants.keys().collect::<Vec<_>>(), [&Fence(2)]);
    let update = map.update_for(ServerId(1), KnownVersions { map: 0, fences: fenced });
    assert_eq!((update.bygone, map.fences.listed.len()), (Some(ended), 0));
    let all = Command::Grant { session: Fence(4), request: request(20, 20), available: 30 };
    assert_eq!(map.handle(all), Ok(20));
}

#[tokio::test]
async fn filled_disk_is_excluded_only_if_the_others_still_have_space() {
    const GIB: u64 = 1 << 30;
    for (left, expected) in [(GIB, Verdict::Accepted), (0, Verdict::Declined)] {
        let (clock, map) = service::solo();
        service::register_three(&map).await;
        let report = async |free| {
            clock.advance(Duration::from_millis(1));
            for server in [1, 2] {
                let plain = service::heartbeat(server, 1, KnownVersions::default(), 0);
                let space = Space { total: GIB, free };
                map.heartbeat(Heartbeat { space, ..plain }, Time::NEVER).await.unwrap();
            }
            map.notify((ServerId(3), Incarnation(1)), Notice::DiskFilled, Time::NEVER).await
        };
        assert_eq!(report(GIB).await, Ok(Verdict::Pending), "all may share the disk");
        assert_eq!(report(left).await, Ok(expected));
    }
}
