//! Tests of the leader's leases, updates and fences, on a manual clock and over gRPC.

use std::{sync::Arc, time::Duration};

use futures_util::FutureExt;
use world::{
    Time, World,
    testing::FakeClock,
    testing::{DEADLINE, test_world, virtual_time},
};

use super::{registration, three};
use crate::protocol::{
    identity::Claim,
    link::{Answer, Call},
};
use crate::{
    disk::{Fence, Space, SpaceRequest},
    ids::{GroupBits, Incarnation, ServerId},
    map::{
        MapClient, MapConfig, MapError, MapRpc, MapServer, MapService, RemoteMap, ServerState,
        api::{Change, MapView},
    },
    protocol::link::{
        Heartbeat, KnownVersions, MapLink, Notice, Registration, RestartState, Verdict,
    },
    testing::SoloLog,
};

pub(super) const LEASE: Duration = Duration::from_secs(2);

pub(super) fn config() -> MapConfig {
    MapConfig {
        cluster: 7,
        servers: three(),
        replication: 3,
        bits: GroupBits(3),
        spread: 0,
        lease: LEASE,
        replace: MapConfig::REPLACE,
        rate: 0,
    }
}

pub(super) fn solo() -> (Arc<FakeClock>, Arc<MapServer>) {
    let clock = FakeClock::manual(Time::ZERO);
    let world = World { clock: clock.clone(), ..test_world() };
    // No monitor task runs; tests call `run_monitor` themselves.
    (clock, MapServer::new(&world, Arc::new(SoloLog::new()), config()))
}

pub(super) fn heartbeat(
    server: u64,
    incarnation: u64,
    known: KnownVersions,
    confirmed: u64,
) -> Heartbeat {
    let (server, incarnation) = (ServerId(server), Incarnation(incarnation));
    let space = Space { total: 100, free: 50 };
    Heartbeat { server, incarnation, known, confirmed, space, ..Heartbeat::default() }
}

pub(super) async fn register_three(map: &MapServer) {
    for server in 1..=3 {
        map.register(registration(server, 1, true), Time::NEVER).await.unwrap();
    }
    for server in 1..=3 {
        let report = heartbeat(server, 1, KnownVersions::default(), 0);
        let granted = map.heartbeat(report, Time::NEVER).await.unwrap();
        assert_eq!(granted.lease, LEASE);
        assert_eq!(granted.news.chains.len(), 8);
    }
}

#[tokio::test]
async fn server_list_shows_leases_and_space() {
    let (clock, map) = solo();
    let before = map.servers(Time::NEVER).await.unwrap();
    assert!(before.iter().all(|server| server.state == ServerState::Expected));
    register_three(&map).await;
    clock.advance(LEASE / 2);
    map.heartbeat(heartbeat(1, 1, KnownVersions::default(), 0), Time::NEVER).await.unwrap();
    clock.advance(LEASE / 2);
    let servers = map.servers(Time::NEVER).await.unwrap();
    let states: Vec<ServerState> = servers.iter().map(|server| server.state).collect();
    assert_eq!(states, [ServerState::Up, ServerState::Suspect, ServerState::Suspect]);
    map.run_monitor().await.unwrap();
    let servers = map.servers(Time::NEVER).await.unwrap();
    assert_eq!(servers[1].state, ServerState::Down);
    assert_eq!(servers[0].lease_left, LEASE / 2);
    assert_eq!(servers[0].space.free, 50);
    assert_eq!(servers[0].groups, 8);
}

#[tokio::test]
async fn fence_waits_for_all_confirmations() {
    let (_, map) = solo();
    register_three(&map).await;
    let mut fence = map.fence(Fence(9), Time::NEVER);
    assert!(fence.as_mut().now_or_never().is_none());
    let known = KnownVersions { map: 1, fences: 0 };
    let news = map.news(ServerId(1), Incarnation(1), known, Time::NEVER).await.unwrap().unwrap();
    assert_eq!(news.fenced, [Fence(9)]);
    for server in [1, 2] {
        map.heartbeat(heartbeat(server, 1, news.known, 0), Time::NEVER).await.unwrap();
        map.confirm(ServerId(server), Incarnation(1), 1, Time::NEVER).await.unwrap();
    }
    assert!(fence.as_mut().now_or_never().is_none());
    map.heartbeat(heartbeat(3, 1, news.known, 1), Time::NEVER).await.unwrap();
    assert_eq!(fence.await, Ok(()));
    assert_eq!(
        map.fence(Fence(9), Time::NEVER).await,
        Ok(()),
        "a repeated fence returns immediately"
    );
}

#[tokio::test]
async fn fence_expires_a_silent_server() {
    let (clock, map) = solo();
    register_three(&map).await;
    let mut fence = map.fence(Fence(9), Time::NEVER);
    assert!(fence.as_mut().now_or_never().is_none());
    let known = KnownVersions { map: 4, fences: 1 };
    for server in [1, 2] {
        map.heartbeat(heartbeat(server, 1, known, 1), Time::NEVER).await.unwrap();
    }
    clock.advance(LEASE - Duration::from_millis(1));
    assert!(fence.as_mut().now_or_never().is_none());
    for server in [1, 2] {
        map.heartbeat(heartbeat(server, 1, known, 1), Time::NEVER).await.unwrap();
    }
    clock.advance(Duration::from_millis(1));
    assert!(fence.as_mut().now_or_never().is_none(), "the survivors know the old versions only");
    let late = map.heartbeat(heartbeat(3, 1, known, 1), Time::NEVER).await;
    assert_eq!(late.unwrap_err(), MapError::Expired(ServerId(3)));
    for server in [1, 2] {
        let granted = map.heartbeat(heartbeat(server, 1, known, 1), Time::NEVER).await.unwrap();
        assert!(granted.news.chains.iter().all(|chain| !chain.equal));
        map.heartbeat(heartbeat(server, 1, granted.news.known, 1), Time::NEVER).await.unwrap();
    }
    assert_eq!(fence.await, Ok(()));
    let incarnation = map.register(registration(3, 2, true), Time::NEVER).await.unwrap();
    assert_eq!(incarnation, Incarnation(2));
    let granted =
        map.heartbeat(heartbeat(3, 2, KnownVersions::default(), 0), Time::NEVER).await.unwrap();
    assert_eq!(granted.news.fenced, [Fence(9)], "no lease without the fences");
}

#[tokio::test]
async fn fence_waits_for_new_chain_versions() {
    let (clock, map) = solo();
    register_three(&map).await;
    let known = KnownVersions { map: 4, fences: 1 };
    clock.advance(LEASE / 2);
    for server in [1, 2] {
        map.heartbeat(heartbeat(server, 1, known, 0), Time::NEVER).await.unwrap();
    }
    let mut fence = map.fence(Fence(9), Time::NEVER);
    assert!(fence.as_mut().now_or_never().is_none());
    // Server 3 may have forwarded the session's write to server 2 only. The monitor expires server
    // 3, not the fence.
    clock.advance(LEASE / 2);
    map.run_monitor().await.unwrap();
    for server in [1, 2] {
        map.heartbeat(heartbeat(server, 1, known, 1), Time::NEVER).await.unwrap();
    }
    assert!(fence.as_mut().now_or_never().is_none(), "server 1 could still serve the old version");
    for server in [1, 2] {
        map.heartbeat(heartbeat(server, 1, KnownVersions { map: 5, fences: 1 }, 1), Time::NEVER)
            .await
            .unwrap();
    }
    assert_eq!(fence.await, Ok(()));
}

#[tokio::test]
async fn servers_failing_together_expire_together() {
    let (clock, map) = solo();
    register_three(&map).await;
    let moment = Duration::from_millis(100);
    for server in 1..=3 {
        clock.advance(moment);
        map.heartbeat(heartbeat(server, 1, KnownVersions::default(), 0), Time::NEVER)
            .await
            .unwrap();
    }
    let states = async || {
        map.run_monitor().await.unwrap();
        let servers = map.servers(Time::NEVER).await.unwrap();
        servers.iter().filter(|server| server.state == ServerState::Down).count()
    };
    clock.advance(LEASE - moment * 2);
    assert_eq!(states().await, 0, "the first lease has ended, and the others are about to");
    clock.advance(moment * 2);
    assert_eq!(states().await, 3);
    // Two servers return after a crash; the third has lost its disk.
    for server in [1, 2] {
        map.register(registration(server, 2, false), Time::NEVER).await.unwrap();
    }
    let members = |view: MapView| view.chains.iter().map(|chain| chain.members.len()).max();
    assert_eq!(members(map.chart(0, Time::NEVER).await.unwrap().unwrap()), Some(3));
    map.run_monitor().await.unwrap();
    clock.advance(LEASE * 4);
    for server in [1, 2] {
        map.heartbeat(heartbeat(server, 2, KnownVersions::default(), 0), Time::NEVER)
            .await
            .unwrap();
    }
    map.run_monitor().await.unwrap();
    let view = map.chart(0, Time::NEVER).await.unwrap().unwrap();
    assert_eq!(members(view), Some(2), "the chains continue without the third server");
}

#[tokio::test]
async fn first_to_return_waits_for_the_others() {
    let (clock, map) = solo();
    register_three(&map).await;
    clock.advance(LEASE * 2);
    map.run_monitor().await.unwrap();
    let members = async || {
        map.run_monitor().await.unwrap();
        let view = map.chart(0, Time::NEVER).await.unwrap().unwrap();
        view.chains.iter().map(|chain| chain.members.len()).collect::<Vec<_>>()
    };
    map.register(registration(1, 2, true), Time::NEVER).await.unwrap();
    assert_eq!(members().await, [3; 8], "continuing alone would invalidate the other copies");
    clock.advance(LEASE / 4);
    map.register(registration(2, 2, true), Time::NEVER).await.unwrap();
    assert_eq!(members().await, [3; 8]);
    clock.advance(LEASE / 4);
    assert_eq!(members().await, [2; 8], "the third server is skipped");
}

#[tokio::test]
async fn restart_during_fence_gets_a_new_lease() {
    let (clock, map) = solo();
    register_three(&map).await;
    let mut fence = map.fence(Fence(9), Time::NEVER);
    assert!(fence.as_mut().now_or_never().is_none());
    let known = KnownVersions { map: 4, fences: 1 };
    for server in [1, 2] {
        map.heartbeat(heartbeat(server, 1, known, 1), Time::NEVER).await.unwrap();
    }
    // Server 3 restarts just before the fence would expire its previous incarnation.
    clock.advance(LEASE - Duration::from_millis(1));
    assert_eq!(map.register(registration(3, 2, false), Time::NEVER).await, Ok(Incarnation(2)));
    for server in [1, 2] {
        map.heartbeat(heartbeat(server, 1, known, 1), Time::NEVER).await.unwrap();
    }
    clock.advance(Duration::from_millis(1));
    assert!(fence.as_mut().now_or_never().is_none());
    let granted =
        map.heartbeat(heartbeat(3, 2, KnownVersions::default(), 0), Time::NEVER).await.unwrap();
    for (server, start) in [(1, 1), (2, 1), (3, 2)] {
        let report = heartbeat(server, start, granted.news.known, 1);
        map.heartbeat(report, Time::NEVER).await.unwrap();
    }
    assert_eq!(fence.await, Ok(()));
}

#[tokio::test]
async fn unconfirmed_fence_times_out() {
    let (clock, map) = solo();
    register_three(&map).await;
    let mut fence = map.fence(Fence(9), Time::ZERO + LEASE / 2);
    assert!(fence.as_mut().now_or_never().is_none());
    clock.advance(LEASE / 2);
    assert_eq!(fence.await, Err(MapError::Deadline));
}

#[tokio::test]
async fn long_poll_ends_on_change_or_deadline() {
    let (clock, map) = solo();
    register_three(&map).await;
    let known = KnownVersions { map: 4, fences: 0 };
    let deadline = Time::ZERO + Duration::from_secs(1);
    let mut news = Box::pin(map.news(ServerId(1), Incarnation(1), known, deadline));
    assert!(news.as_mut().now_or_never().is_none());
    clock.advance(Duration::from_secs(1));
    assert_eq!(news.await, Ok(None));
    let mut view = map.chart(4, Time::NEVER);
    assert!(view.as_mut().now_or_never().is_none());
    map.register(registration(3, 2, false), Time::NEVER).await.unwrap();
    assert_eq!(view.await.unwrap().unwrap().version, 5);
}

#[virtual_time]
#[test]
async fn grpc_client_reaches_the_leader() {
    let world = test_world();
    let lease = 10 * DEADLINE;
    let map = MapServer::solo(&world, MapConfig { lease, ..config() });
    let directory = tempfile::tempdir().unwrap();
    let address = world::Address::Unix(directory.path().join("map"));
    let cluster = wire::ClusterId(7);
    let me = wire::Identity::new(cluster, wire::NodeId(1), wire::Role::Coordinator);
    let server = wire::Server::new(&world, me).service(MapRpc::serve(
        &world,
        map.clone(),
        Arc::new(|_| None),
    ));
    let serving = server.serve(&address).await.unwrap();
    let other = wire::Identity::new(cluster, wire::NodeId(3), wire::Role::Block);
    let nowhere = world::Address::Unix(directory.path().join("nobody"));
    let peers: Vec<(u64, Arc<dyn MapService>)> = vec![
        (2, Arc::new(RemoteMap::new(&world, other, &nowhere))),
        (1, Arc::new(RemoteMap::new(&world, other, &address))),
    ];
    let client = MapClient::new(&world, peers);
    let deadline = || world.clock.now() + DEADLINE;
    let call = async |call: Call| {
        let directory = registration(call.server().0, 1, true).directory;
        let claim = Claim { directory, ..Claim::default() };
        client.checked(claim, call, deadline()).await.unwrap().answer
    };
    for server in 1..=3 {
        let new = Registration { past: RestartState::Nothing, ..registration(server, 1, true) };
        assert_eq!(call(Call::Register(new)).await, Answer::Registered(Incarnation(1)));
    }
    let answer = call(Call::Heartbeat(heartbeat(1, 1, KnownVersions::default(), 0))).await;
    let Answer::Granted(granted) = answer else { panic!("{answer:?}") };
    assert_eq!(granted.lease, lease);
    assert_eq!(
        granted.news,
        map.heartbeat(heartbeat(1, 1, KnownVersions::default(), 0), deadline()).await.unwrap().news
    );
    let view = client.view(0, deadline()).await.unwrap().unwrap();
    assert_eq!(Some(view), map.chart(0, deadline()).await.unwrap());
    for server in 1..=3 {
        let known = KnownVersions { map: 4, fences: 1 };
        call(Call::Heartbeat(heartbeat(server, 1, known, 0))).await;
        let (server, incarnation) = (ServerId(server), Incarnation(1));
        client.confirm_fences(server, incarnation, 1, deadline()).await.unwrap();
    }
    client.fence(Fence(9), deadline()).await.unwrap();
    let ask = SpaceRequest { spent: 1, holds: 0, least: 2, most: 3 };
    assert_eq!(client.reserve(Fence(10), ask, deadline()).await, Ok(3));
    assert_eq!(client.reserve(Fence(9), ask, deadline()).await, Ok(0), "the session is fenced");
    let servers = client.servers(deadline()).await.unwrap();
    assert_eq!(servers.len(), 3);
    assert_eq!(servers[2].state, ServerState::Up);
    let known = KnownVersions { map: 4, fences: 1 };
    assert_eq!(call(Call::News(ServerId(1), Incarnation(1), known)).await, Answer::News(None));
    drop(serving);
}

#[tokio::test]
async fn silent_servers_expire_then_are_abandoned() {
    let (clock, map) = solo();
    register_three(&map).await;
    let members = |view: MapView| -> Vec<u64> {
        view.chains[0].members.iter().map(|member| member.server.0).collect()
    };
    let view = || map.chart(0, Time::NEVER);
    clock.advance(LEASE - Duration::from_millis(1));
    map.run_monitor().await.unwrap();
    assert_eq!(members(view().await.unwrap().unwrap()), [1, 2, 3], "the lease has not ended");
    for server in [1, 2] {
        map.heartbeat(heartbeat(server, 1, KnownVersions::default(), 0), Time::NEVER)
            .await
            .unwrap();
    }
    clock.advance(Duration::from_millis(1));
    map.run_monitor().await.unwrap();
    assert_eq!(members(view().await.unwrap().unwrap()), [1, 2]);
    let late = map.heartbeat(heartbeat(3, 1, KnownVersions::default(), 0), Time::NEVER).await;
    assert_eq!(late.unwrap_err(), MapError::Expired(ServerId(3)));
    // The other two restart. One of them fails immediately, and is abandoned only after the grace
    // period.
    for server in [1, 2] {
        map.register(registration(server, 2, false), Time::NEVER).await.unwrap();
    }
    clock.advance(LEASE * 2);
    map.heartbeat(heartbeat(1, 2, KnownVersions::default(), 0), Time::NEVER).await.unwrap();
    map.run_monitor().await.unwrap();
    assert_eq!(
        members(view().await.unwrap().unwrap()),
        [1, 2],
        "server 2 may have the newest data"
    );
    // The grace period of four leases starts when the monitor sees the server down.
    map.run_monitor().await.unwrap();
    clock.advance(LEASE * 4);
    map.heartbeat(heartbeat(1, 2, KnownVersions::default(), 0), Time::NEVER).await.unwrap();
    map.run_monitor().await.unwrap();
    let view = view().await.unwrap().unwrap();
    assert!(view.chains.iter().all(|chain| chain.members.len() == 1));
    assert!(view.chains.iter().all(|chain| chain.intact == chain.version));
}

#[tokio::test]
async fn removed_server_number_is_not_reused() {
    let (_, map) = solo();
    register_three(&map).await;
    let add = || Change::Add { server: ServerId(4), weight: 100, domain: String::new() };
    map.change(add(), Time::NEVER).await.unwrap();
    // A server that never registered has left nothing behind.
    map.change(Change::Remove(ServerId(4)), Time::NEVER).await.unwrap();
    map.change(add(), Time::NEVER).await.unwrap();
    map.register(registration(4, 1, false), Time::NEVER).await.unwrap();
    map.change(Change::Remove(ServerId(4)), Time::NEVER).await.unwrap();
    let refusal = map.change(add(), Time::NEVER).await.unwrap_err();
    assert!(refusal.to_string().contains("was removed"), "{refusal}");
    assert_eq!(map.register(registration(4, 2, false), Time::NEVER).await, Err(refusal));
}

#[tokio::test]
async fn left_groups_are_sent_until_dropped() {
    let (_, map) = solo();
    register_three(&map).await;
    let add = Change::Add { server: ServerId(4), weight: 100, domain: String::new() };
    map.change(add, Time::NEVER).await.unwrap();
    map.register(registration(4, 1, true), Time::NEVER).await.unwrap();
    map.change(Change::Drain(ServerId(4)), Time::NEVER).await.unwrap();
    let report = || heartbeat(4, 1, KnownVersions::default(), 0);
    let chains = map.heartbeat(report(), Time::NEVER).await.unwrap().news.chains;
    assert!(!chains.is_empty(), "the server may have received blocks");
    let equal = chains.iter().map(|chain| (chain.group, chain.version)).collect();
    let granted = map.heartbeat(Heartbeat { equal, ..report() }, Time::NEVER).await.unwrap();
    assert_eq!(granted.news.chains, []);
}

#[tokio::test]
async fn copy_of_a_running_server_is_refused() {
    let (clock, map) = solo();
    clock.advance(LEASE);
    register_three(&map).await;
    let moved = |server| {
        let address = world::Address::Unix("/elsewhere".into());
        Registration { address, ..registration(server, 2, true) }
    };
    for _ in 0..3 {
        let waits = map.register(moved(1), Time::NEVER).await;
        assert!(matches!(waits, Err(MapError::NotYet(_))), "{waits:?}");
        clock.advance(LEASE * 2 / 5);
        map.heartbeat(heartbeat(1, 1, KnownVersions::default(), 0), Time::NEVER).await.unwrap();
    }
    let refusal = map.register(moved(1), Time::NEVER).await.unwrap_err();
    assert!(refusal.to_string().contains("already running at unix:/run/1"), "{refusal}");
    // Server 2 has stopped renewing, so it has really moved.
    assert_eq!(map.register(moved(2), Time::NEVER).await, Ok(Incarnation(2)));
}

#[tokio::test]
async fn server_that_two_peers_miss_leaves_while_another_catches_up() {
    for (reporters, expected) in [(&[2, 3][..], Verdict::Accepted), (&[2], Verdict::Declined)] {
        let (clock, map) = solo();
        register_three(&map).await;
        map.register(registration(3, 2, false), Time::NEVER).await.unwrap();
        let sender = |server| (ServerId(server), Incarnation(1 + server / 3));
        let mut verdict = Verdict::Pending;
        for _ in 0..10 {
            clock.advance(LEASE / 2);
            for (server, Incarnation(incarnation)) in [1, 2, 3].map(sender) {
                let report = heartbeat(server.0, incarnation, KnownVersions::default(), 0);
                let _ = map.heartbeat(report, Time::NEVER).await;
            }
            for reporter in reporters {
                let notice = Notice::UnreachablePeer(ServerId(1));
                verdict = map.notify(sender(*reporter), notice, Time::NEVER).await.unwrap();
            }
        }
        assert_eq!(verdict, expected);
        let again = Registration { past: RestartState::Unbroken, ..registration(1, 2, true) };
        let is_delayed = matches!(map.register(again, Time::NEVER).await, Err(MapError::NotYet(_)));
        assert_eq!(is_delayed, expected == Verdict::Accepted);
    }
}
