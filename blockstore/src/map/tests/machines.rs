//! Tests of clones, maintenance, rates and the supervisors' reports, on a manual clock.

use std::time::Duration;

use futures_util::FutureExt as _;
use world::Time;

use super::{
    registration,
    service::{LEASE, heartbeat, register_three, solo},
};
use crate::{
    ids::{Incarnation, ServerId},
    map::{
        Change, MachineReport, MapConfig, MapError, MapServer, MapService, ServerFailure,
        ServerState, Setting,
    },
    protocol::link::{KnownVersions, Notice, Registration, RestartState},
};

/// No poll with these versions ends by an update.
const NEWEST: KnownVersions = KnownVersions { map: u64::MAX, fences: 0 };

async fn renew(map: &MapServer, servers: &[u64]) {
    for server in servers {
        map.heartbeat(heartbeat(*server, 1, KnownVersions::default(), 0), Time::NEVER)
            .await
            .unwrap();
    }
}

fn is_delayed<T>(result: &Result<T, MapError>) -> bool {
    matches!(result, Err(MapError::NotYet(_)))
}

fn begin(server: u64, duration: Duration) -> Setting {
    Setting::BeginMaintenance { machine: server, servers: vec![ServerId(server)], duration }
}

/// The registration of a process whose lease has ended.
fn again(server: u64) -> Registration {
    Registration { past: RestartState::Unbroken, ..registration(server, 2, true) }
}

#[tokio::test]
async fn clone_with_the_same_address_is_refused_and_named() {
    let (clock, map) = solo();
    clock.advance(LEASE);
    register_three(&map).await;
    let mut poll = Box::pin(map.news(ServerId(1), Incarnation(1), NEWEST, Time::NEVER));
    assert!(poll.as_mut().now_or_never().is_none());
    let clone = || map.register(registration(1, 2, false), Time::NEVER);
    assert!(is_delayed(&clone().await));
    assert_eq!(poll.await, Ok(None), "the original is asked for a heartbeat");
    for _ in 0..2 {
        clock.advance(LEASE / 2);
        assert!(map.status(Time::NEVER).await.unwrap().clones.is_empty());
        renew(&map, &[1]).await;
    }
    assert!(clone().await.unwrap_err().to_string().contains("this is a clone of it"));
    assert_eq!(map.status(Time::NEVER).await.unwrap().clones[0].server, ServerId(1));

    let failure = |server: Option<u64>| ServerFailure {
        server: server.map(ServerId),
        is_restarted: server.is_none(),
        ..ServerFailure::default()
    };
    for (process, failures) in
        [(1, vec![failure(Some(1)), failure(None)]), (2, vec![failure(None)])]
    {
        let address = format!("copy {process}");
        let report = MachineReport { process, address, failures, ..MachineReport::default() };
        map.report_machine(report, Time::NEVER).await.unwrap();
    }
    let status = map.status(Time::NEVER).await.unwrap();
    assert_eq!((status.clones.len(), &*status.clones[0].address), (1, "copy 1"));
    assert_eq!(status.failures.len(), 1);
    clock.advance(Duration::from_secs(6));
    let status = map.status(Time::NEVER).await.unwrap();
    assert!(status.clones.is_empty() && status.failures.is_empty());
}

#[tokio::test]
async fn restart_waits_only_while_its_predecessor_may_answer() {
    let (clock, map) = solo();
    clock.advance(LEASE);
    register_three(&map).await;
    let mut polls =
        [1, 2].map(|id| Box::pin(map.news(ServerId(id), Incarnation(1), NEWEST, Time::NEVER)));
    assert!(polls.iter_mut().all(|poll| poll.as_mut().now_or_never().is_none()));
    let [closed, _silent] = polls;
    drop(closed);
    let restart = |server| map.register(registration(server, 2, false), Time::NEVER);
    assert_eq!(restart(1).await, Ok(Incarnation(2)));
    assert!(is_delayed(&restart(2).await));
    clock.advance(LEASE / 2);
    assert_eq!(restart(2).await, Ok(Incarnation(2)));
}

#[tokio::test]
async fn maintenance_takes_one_machine_out_until_it_ends_or_is_needed() {
    let hour = Duration::from_secs(3600);
    for is_needed in [false, true] {
        let (clock, map) = solo();
        register_three(&map).await;
        map.configure(begin(3, hour), Time::NEVER).await.unwrap();
        let refused = map.heartbeat(heartbeat(3, 1, NEWEST, 0), Time::NEVER).await;
        assert_eq!(refused.unwrap_err(), MapError::Expired(ServerId(3)));
        assert!(is_delayed(&map.register(again(3), Time::NEVER).await));
        let servers = map.servers(Time::NEVER).await.unwrap();
        assert_eq!((servers[2].state, servers[2].groups), (ServerState::Down, 0));
        let second = map.configure(begin(2, hour), Time::NEVER).await.unwrap_err();
        assert!(second.to_string().contains("1 of its 3 copies"), "{second}");
        assert_eq!(map.status(Time::NEVER).await.unwrap().maintenance.len(), 1);
        if is_needed {
            clock.advance(LEASE);
            renew(&map, &[1]).await;
            map.run_monitor().await.unwrap();
        } else {
            map.configure(Setting::EndMaintenance(3), Time::NEVER).await.unwrap();
        }
        assert_eq!(map.register(again(3), Time::NEVER).await, Ok(Incarnation(2)));
    }
}

#[tokio::test]
async fn maintenance_ends_for_a_chain_with_a_stalled_member() {
    let member = ServerId(2);
    for (notice, is_needed) in [
        (Notice::SlowPeer(member), false),
        (Notice::StalledPeer(member), true),
        (Notice::UnreachablePeer(member), true),
    ] {
        let (_, map) = solo();
        register_three(&map).await;
        map.configure(begin(3, Duration::from_secs(3600)), Time::NEVER).await.unwrap();
        assert!(is_delayed(&map.register(again(3), Time::NEVER).await));
        map.notify((ServerId(1), Incarnation(1)), notice, Time::NEVER).await.unwrap();
        assert_eq!(map.register(again(3), Time::NEVER).await.is_ok(), is_needed);
    }
}

#[tokio::test]
async fn replicas_are_reassigned_only_a_full_delay_after_the_maintenance() {
    let (clock, map) = solo();
    register_three(&map).await;
    map.configure(begin(3, MapConfig::REPLACE * 2), Time::NEVER).await.unwrap();
    assert!(is_delayed(&map.register(again(3), Time::NEVER).await));
    let add = Change::Add { server: ServerId(4), weight: 1, domain: String::new() };
    map.change(add, Time::NEVER).await.unwrap();
    map.register(registration(4, 1, true), Time::NEVER).await.unwrap();
    let mut states = Vec::new();
    for _ in 0..8 {
        renew(&map, &[1, 2, 4]).await;
        map.run_monitor().await.unwrap();
        let in_maintenance = !map.status(Time::NEVER).await.unwrap().maintenance.is_empty();
        states.push((in_maintenance, map.servers(Time::NEVER).await.unwrap()[2].missing));
        clock.advance(MapConfig::REPLACE / 2);
    }
    assert_eq!(states[3..7], [(true, 8), (false, 8), (false, 8), (false, 0)]);
}

#[tokio::test]
async fn rates_reach_the_servers() {
    let (_, map) = solo();
    register_three(&map).await;
    for rate in [Some(5), None] {
        map.configure(Setting::RepairRate(rate), Time::NEVER).await.unwrap();
        map.configure(Setting::ScrubRate(rate.map(|it| it + 1)), Time::NEVER).await.unwrap();
        let granted = map.heartbeat(heartbeat(1, 1, NEWEST, 0), Time::NEVER).await.unwrap();
        let rates = map.report_usage((ServerId(1), Incarnation(1)), 0, Time::NEVER).await.unwrap();
        assert_eq!((granted.rate, rates.scrub), (rate.unwrap_or(0), rate.map(|_| 6)));
    }
    assert!(map.status(Time::NEVER).await.unwrap().weighs_by_size, "the map is new");
}

#[tokio::test]
async fn only_the_registered_directory_of_a_stopped_server_is_adopted() {
    let (clock, map) = solo();
    clock.advance(LEASE);
    register_three(&map).await;
    let adopt = |directory| map.check_adoption(ServerId(1), directory, Time::NEVER);
    let own = registration(1, 1, true).directory;
    assert!(is_delayed(&adopt(own).await));
    clock.advance(LEASE);
    assert_eq!(adopt(own).await, Ok(()));
    assert!(matches!(adopt(own + 1).await, Err(MapError::Refused(_))));
}
