//! Tests of the verdict.

use super::*;
use crate::{
    checks::{ADVICE, Notice, PROBLEMS, WARNINGS, is_advice},
    cluster::{Server, Session, Storage, Volume},
    conditions::{Machine, MissingDisk},
    finding::Finding,
};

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

/// Machine N runs coordinator N and block server 10 + N.
fn on_machines() -> Conditions {
    let machine = |node| {
        let servers = vec![(Role::Coordinator, node), (Role::Block, 10 + node)];
        Machine::new(node, format!("host{node}"), servers)
    };
    Conditions { machines: (1..=3).map(machine).collect(), ..Conditions::default() }
}

#[test]
fn dead_machine_is_removed_as_a_whole_and_has_nowhere_to_be_copied_to() {
    let mut cluster = cluster();
    (cluster.servers[5].up, volume(&mut cluster).degraded_groups) = (false, 8);
    let problems = Health::with_conditions(&cluster, &on_machines()).problems;
    assert!(problems[0].remedy.ends_with("`plumeria disk replace 13` on host3"), "{problems:?}");
    assert!(problems[1].remedy.starts_with("there is nowhere to copy"), "{problems:?}");
    cluster.servers[2].up = false;
    for problem in &Health::with_conditions(&cluster, &on_machines()).problems[..2] {
        assert!(problem.remedy.ends_with("`plumeria node remove CLUSTER 3`"), "{problem:?}");
    }
}

#[test]
fn maintenance_explains_only_its_own_servers() {
    let mut cluster = cluster();
    let mut conditions = on_machines();
    conditions.findings.push(Finding::Maintenance { machine: 3, until: String::new() });
    [2, 4, 5].into_iter().for_each(|position| cluster.servers[position].up = false);
    let problems = Health::with_conditions(&cluster, &conditions).problems;
    assert_eq!(
        problems.iter().map(|it| it.code).collect::<Vec<_>>(),
        ["maintenance", "server_down"]
    );
    assert!(problems[1].summary.starts_with("block server 12"), "{problems:?}");
}

#[test]
fn empty_coordinators_are_no_network_problem() {
    let cluster = ClusterState { is_leaderless: true, volume: None, ..cluster() };
    let conditions = Conditions { empty_coordinators: [2, 3].into(), ..Conditions::default() };
    let health = Health::with_conditions(&cluster, &conditions);
    assert_eq!(health.summary, "no majority: only 1 of 3 coordinators are up and have their state");
    assert!(health.problems[0].remedy.starts_with("mount the disks"), "{health:?}");
}

#[test]
fn silent_mount_is_no_fault() {
    let (role, state, latest) = (Role::Mount, SessionState::Silent, Default::default());
    let silent = Session { id: 1, role, name: String::new(), state, latest };
    let cluster = ClusterState { sessions: vec![silent], ..cluster() };
    let found = crate::Assessment::of(&cluster, &Conditions::default());
    assert_eq!((found.health.state, found.warnings.len()), (Verdict::Healthy, 0));
    assert_eq!(found.advice[0].code, "mount_silent");
    assert!(crate::tracker::Look::of(&cluster, &Conditions::default(), 0).problems.is_empty());
}

#[test]
fn hung_disk_makes_the_cluster_unavailable_until_it_has_left_its_chains() {
    let (directory, fault) = (String::new(), crate::DiskFault::Stalled(9));
    let findings = vec![Finding::Disk { role: Role::Block, node: 12, directory, fault }];
    let (mut cluster, conditions) = (cluster(), Conditions { findings, ..Conditions::default() });
    assert_eq!(Health::with_conditions(&cluster, &conditions).state, Verdict::Unavailable);
    cluster.slow_servers.push(12);
    assert_eq!(Health::with_conditions(&cluster, &conditions).state, Verdict::Degraded);
}

#[test]
fn coordinator_with_a_stalled_disk_is_no_part_of_a_majority() {
    let (directory, fault) = (String::new(), crate::DiskFault::Stalled(9));
    let findings = vec![Finding::Disk { role: Role::Coordinator, node: 3, directory, fault }];
    let (mut cluster, conditions) = (cluster(), Conditions { findings, ..Conditions::default() });
    assert_eq!(Health::with_conditions(&cluster, &conditions).state, Verdict::Degraded);
    cluster.servers[1].up = false;
    assert_eq!(Health::with_conditions(&cluster, &conditions).problems[0].code, "no_majority");
}

#[test]
#[expect(
    clippy::disallowed_methods,
    reason = "the guide and the rules are files of the repository"
)]
fn every_code_has_a_row_in_the_guide_and_an_alert_rule() {
    let read = |path| String::from_utf8(std::fs::read(format!("../../{path}")).unwrap()).unwrap();
    let (guide, rules) =
        (read("docs/guide/monitoring.md"), read("packaging/prometheus/alerts.yml"));
    let mut explained = Vec::new();
    for check in [PROBLEMS, WARNINGS, ADVICE].concat() {
        let code = check.code;
        let row = guide.lines().find(|line| line.starts_with(&format!("| `{code}` |")));
        let row = row.unwrap_or_else(|| panic!("the guide lacks {code}"));
        let alerts: Vec<_> = row.split('`').filter(|it| it.starts_with("Plumeria")).collect();
        let exists = |alert: &&str| rules.contains(&format!("- alert: {alert}\n"));
        assert!((is_advice(code) || !alerts.is_empty()) && alerts.iter().all(exists), "{row}");
        assert!(!is_advice(code) || check.notice != Notice::Message, "{code}");
        explained.extend(alerts);
    }
    explained.push("PlumeriaNotMonitored");
    for alert in rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")) {
        assert!(explained.contains(&alert), "no check has {alert}");
    }
}

#[test]
fn filling_disk_is_a_warning_and_no_problem() {
    for (free, warnings) in [(151, 0), (150, 1), (31, 1)] {
        let mut cluster = cluster();
        cluster.servers[3].storage.as_mut().unwrap().free_bytes = free;
        let assessment = assessment::Assessment::of(&cluster, &Conditions::default());
        assert_eq!(
            (assessment.health.state, assessment.warnings.len()),
            (Verdict::Healthy, warnings)
        );
    }
}

#[test]
fn server_of_a_distant_release_is_not_called_stopped() {
    let (mut cluster, mut conditions) = (cluster(), on_machines());
    (cluster.is_leaderless, cluster.volume) = (true, None);
    for server in &mut cluster.servers {
        server.up = false;
        conditions.distant_releases.insert((server.role, server.node), "4-8".to_owned());
    }
    let problems = Health::with_conditions(&cluster, &conditions).problems;
    assert!(
        problems.len() > 1 && problems.iter().all(|it| it.remedy.contains("upgrading")),
        "{problems:?}"
    );
}

#[test]
fn wrong_clock_is_named_for_the_whole_machine_and_never_leads_to_a_recovery() {
    let (mut cluster, mut conditions) = (cluster(), on_machines());
    conditions.clock_refusals.insert((Role::Coordinator, 1), "correct the clock".to_owned());
    (cluster.servers[0].up, cluster.servers[3].up) = (false, false);
    let problems = Health::with_conditions(&cluster, &conditions).problems;
    assert_eq!(problems.iter().filter(|it| it.summary.contains("wrong clock")).count(), 2);
    (cluster.servers[1].up, cluster.is_leaderless, cluster.volume) = (false, true, None);
    let outage = Health::with_conditions(&cluster, &conditions).problems.remove(0);
    assert!(
        outage.summary.contains("wrong clock") && !outage.remedy.contains("recover"),
        "{outage:?}"
    );
}

#[test]
fn machines_with_several_disks_can_take_second_copies() {
    let mut cluster = cluster();
    (cluster.servers[5].up, volume(&mut cluster).degraded_groups) = (false, 8);
    cluster.servers[3..5].iter_mut().for_each(|server| server.domain = "host1".to_owned());
    let problems = Health::with_conditions(&cluster, &on_machines()).problems;
    assert!(problems[1].remedy.contains("`plumeria server repair CLUSTER`"), "{problems:?}");
}
