//! Tests of the verdict.

use super::*;
use crate::cluster::{Session, Storage};

fn cluster() -> ClusterState {
    let server = |role, node| Server {
        role,
        node,
        address: format!("host:{node}"),
        domain: String::new(),
        up: true,
        state: "up".to_owned(),
        storage: (role == Role::Block).then(|| Storage {
            total_bytes: 1000,
            free_bytes: 500,
            ..Storage::default()
        }),
    };
    let coordinators = (1..=3).map(|node| server(Role::Coordinator, node));
    ClusterState {
        servers: coordinators.chain((11..=13).map(|node| server(Role::Block, node))).collect(),
        volume: Some(Volume { copies: 3, domains: 3, groups: 8, ..Volume::default() }),
        ..ClusterState::default()
    }
}

fn judge(change: impl FnOnce(&mut ClusterState)) -> (Verdict, Vec<&'static str>) {
    let mut cluster = cluster();
    change(&mut cluster);
    let health = Health::of(&cluster);
    (health.state, health.problems.iter().map(|problem| problem.code).collect())
}

fn volume(cluster: &mut ClusterState) -> &mut Volume {
    cluster.volume.as_mut().unwrap()
}

#[test]
fn healthy_cluster_is_summarized() {
    let health = Health::of(&cluster());
    assert_eq!(health.state, Verdict::Healthy);
    assert_eq!(health.summary, "3 coordinators, 3 block servers, 0 workers, 0 mounts");
}

#[test]
fn lost_redundancy_degrades() {
    let degraded = |code| (Verdict::Degraded, vec![code]);
    assert_eq!(judge(|it| it.servers[0].up = false), degraded("server_down"));
    assert_eq!(judge(|it| volume(it).degraded_groups = 1), degraded("under_replicated"));
    assert_eq!(judge(|it| volume(it).domains = 2), degraded("too_few_domains"));
    let fill = |it: &mut ClusterState| it.servers[3].storage.as_mut().unwrap().free_bytes = 29;
    assert_eq!(judge(fill), degraded("disk_full"));
    let (role, state, latest) = (Role::Mount, SessionState::Expired, Default::default());
    let dead = Session { id: 1, role, name: "host:/mnt".to_owned(), state, latest };
    assert_eq!(judge(|it| it.sessions.push(dead)), degraded("session_expired"));
}

#[test]
fn missing_disk_is_reported_with_a_command_only_if_it_can_be_replaced() {
    let mut cluster = cluster();
    (cluster.servers[3].up, cluster.servers[4].up) = (false, false);
    let risk = Some("it has the only copy of 2 groups".to_owned());
    let disk = |node, risk| MissingDisk::new(node, "/disk is empty".to_owned(), risk);
    let missing_disks = vec![disk(11, None), disk(12, risk)];
    let conditions =
        Conditions { cluster_argument: Some("n1".to_owned()), missing_disks, ..Default::default() };
    let [safe, risky] = &Health::with_conditions(&cluster, &conditions).problems[..] else {
        panic!("each server has one problem");
    };
    assert_eq!([safe.code, risky.code], ["disk_missing"; 2]);
    assert!(safe.remedy.ends_with("`plumeria disk replace n1 11`"), "{safe:?}");
    assert!(risky.remedy.ends_with("only copy of 2 groups"), "{risky:?}");
}

#[test]
fn outage_comes_before_its_causes() {
    let leaderless = |down: usize| {
        judge(|it| {
            (it.is_leaderless, it.volume) = (true, None);
            it.servers[..down].iter_mut().for_each(|server| server.up = false);
        })
    };
    let unavailable = |codes: &[&'static str]| (Verdict::Unavailable, codes.to_vec());
    assert_eq!(leaderless(1), unavailable(&["no_leader", "server_down"]));
    assert_eq!(leaderless(2), unavailable(&["no_majority", "server_down", "server_down"]));
    assert_eq!(judge(|it| it.volume = None), unavailable(&["map_suspended"]));
    assert_eq!(judge(|it| volume(it).unavailable_groups = 1), unavailable(&["data_unavailable"]));
}

#[test]
fn repair_has_a_time_once_it_has_a_rate() {
    let mut cluster = cluster();
    let storage = Storage { repairing_groups: 4, backlog_bytes: 300 << 20, ..Storage::default() };
    cluster.servers[3].storage = Some(storage);
    cluster.servers[4].storage = Some(Storage { bytes_per_second: 1 << 20, ..storage });
    (cluster.servers[5].storage, cluster.servers[5].up) = (Some(storage), false);
    let repairs = cluster.repairs();
    assert_eq!(repairs.iter().map(|it| it.seconds_left).collect::<Vec<_>>(), [None, Some(300)]);
    assert!(repairs[1].to_string().ends_with("300.00 MiB left at 1.00 MiB/s, about 5 min"));
}
